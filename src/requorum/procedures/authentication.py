"""Decide from a survey whether a cluster has authentication enabled, and which db holds its users."""

from dataclasses import dataclass

from requorum.evidence.model import Survey
from requorum.messages.reasons import Reason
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
    dbs = [
        (holder.host, holder.sound_db)
        for holders in (survey.members, survey.snapshots if source else ())
        for holder in holders
        if holder.sound_db
        if source is None or (holder.host, holder.sound_db.path) == (source.host, source.db)
    ]
    host, db = max(dbs, key=lambda pair: pair[1].applied_index) if dbs else ("", None)
    index = source.from_index if source and source.pieces else db.applied_index if db else 0
    replays = source is None or source.to_index > source.from_index
    wals = [member.wal for member in survey.members if replays and member.wal]
    suppliers = {wal_slice.member for wal_slice in source.pieces} if source else set()
    wals += [copy.wal for copy in survey.wal_copies if copy.name in suppliers]
    # A merged WAL may reach further back than the entries that the survey has classified.
    merged = source is not None and source.kind == "merged log"
    enabled = (
        (db is not None and db.auth_enabled)
        or bool(source and source.salvage and source.salvage.auth_enabled)
        or any(wal.auth_enabled_at > index for wal in wals)
        or any(archive.auth_enabled_at > index for archive in survey.stores.archives if archive.path in suppliers)
        or bool(source and source.enables_auth)
        or (merged and any(other.readable_db and other.readable_db.auth_enabled for other in survey.members))
        or (source is None and any(other.status and other.status.denied for other in survey.members))
    )
    final = db is not None and not merged and all(wal.users_changed_at <= index for wal in wals)
    return UserStore(enabled=enabled, host=host, path=db.path if db else "", final=final)
