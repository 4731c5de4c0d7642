"""Decide from a survey whether a cluster has authentication enabled, and which db holds its users."""

from dataclasses import dataclass, replace

from requorum.base.messages.reasons import Reason
from requorum.survey.evidence.model import DbEvidence, LogEvidence, Survey
from requorum.verdict.model import Source

RESTART_CLIENTS = Reason(
    code="restart-clients",
    text="authentication is enabled; once the restored cluster is serving, restart every client that logs in "
    "with a password, because requests with an old token can hang",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class UserStore:
    """The db from which the cluster will get its etcd user accounts when it starts.

    - ``host``: the host that has the db, or empty for the operator's machine.
    - ``path``: the path of the db, or empty if there is none.
    - ``final``: True if replaying the unapplied WAL entries would not change any user account.
    """

    enabled: bool
    host: str = ""
    path: str = ""
    final: bool = False


def user_store(survey: Survey, source: Source | None = None) -> UserStore:
    """Locate the db that holds the etcd user accounts that the cluster will start with.

    This is the db of the recovery source ``source``. If ``source`` is None, it is the most up-to-date intact db among
    the members.
    """
    if source is None:
        return _store_of_members(survey)
    return _store_of_source(survey, source)


def _store_of_members(survey: Survey) -> UserStore:
    """Return the user store of a cluster that starts from its members' own disks."""
    host, db = _most_applied(_member_dbs(survey))
    wals = _member_wals(survey)
    store = _store_after_replay(host, db, wals, db.applied_index if db else 0)
    # A member that denies a request has authentication enabled, even if no disk shows it.
    if any(member.known_live and member.known_live.denied for member in survey.members):
        return replace(store, enabled=True)
    return store


def _store_of_source(survey: Survey, source: Source) -> UserStore:
    """Return the user store of a cluster that is rebuilt from ``source``."""
    host, db = _source_db(survey, source)
    index = db.applied_index if db else 0
    if source.pieces:
        index = source.from_index
    surveyed = {member.name for member in survey.members} | {copy.name for copy in survey.wal_copies}
    if source.pieces and surveyed.isdisjoint(_wal_suppliers(source)):
        # A restore takes these entries from the WAL archive. The members' later changes are discarded.
        store = _store_after_replay(host, db, [], index)
        return replace(store, enabled=store.enabled or _enabled_by_other_input(survey, source, index), final=False)
    store = _store_after_replay(host, db, _replayed_wals(survey, source), index)
    if _enabled_by_other_input(survey, source, index):
        store = replace(store, enabled=True)
    # A merged WAL may reach further back than the entries that the survey has classified.
    if source.kind == "merged log":
        on_any_member = any(member.readable_db and member.readable_db.auth_enabled for member in survey.members)
        store = replace(store, enabled=store.enabled or on_any_member, final=False)
    return store


def _store_after_replay(host: str, db: DbEvidence | None, wals: list[LogEvidence], index: int) -> UserStore:
    """Return the user store that results from ``db`` and the entries of ``wals`` after ``index``."""
    # The cluster may have died before the db recorded a change to authentication.
    enabled_later = any(wal.auth_enabled_at > index for wal in wals)
    if db is None:
        return UserStore(enabled=enabled_later)
    final = all(wal.users_changed_at <= index for wal in wals)
    return UserStore(enabled=db.auth_enabled or enabled_later, host=host, path=db.path, final=final)


def _enabled_by_other_input(survey: Survey, source: Source, index: int) -> bool:
    """Return whether ``source`` itself, its salvaged db or its WAL archive after ``index`` enables authentication."""
    if source.enables_auth:
        return True
    if source.salvage and source.salvage.auth_enabled:
        return True
    suppliers = _wal_suppliers(source)
    return any(archive.auth_enabled_at > index for archive in survey.stores.archives if archive.path in suppliers)


def _source_db(survey: Survey, source: Source) -> tuple[str, DbEvidence | None]:
    """Return the host and db of ``source``, if the survey found that db intact."""
    dbs = _member_dbs(survey)
    dbs += [(snapshot.host, snapshot.sound_db) for snapshot in survey.snapshots if snapshot.sound_db]
    return _most_applied([(host, db) for host, db in dbs if (host, db.path) == (source.host, source.db)])


def _member_dbs(survey: Survey) -> list[tuple[str, DbEvidence]]:
    return [(member.host, member.sound_db) for member in survey.members if member.sound_db]


def _most_applied(dbs: list[tuple[str, DbEvidence]]) -> tuple[str, DbEvidence | None]:
    if not dbs:
        return "", None
    host, db = max(dbs, key=lambda pair: pair[1].applied_index)
    return host, db


def _replayed_wals(survey: Survey, source: Source) -> list[LogEvidence]:
    """Return the WALs whose entries may be replayed on the db of ``source``."""
    suppliers = _wal_suppliers(source)
    wals = [copy.wal for copy in survey.wal_copies if copy.name in suppliers]
    if source.to_index > source.from_index:
        wals += _member_wals(survey)
    return wals


def _member_wals(survey: Survey) -> list[LogEvidence]:
    return [member.known_log for member in survey.members if member.known_log]


def _wal_suppliers(source: Source) -> set[str]:
    return {wal_slice.member for wal_slice in source.pieces}
