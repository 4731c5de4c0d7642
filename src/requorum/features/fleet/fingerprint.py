"""Record the state of the disks that a plan was made for, and detect changes to it.

File hashes would not work: an etcd that keeps restarting appends elections to its WAL and applies entries to its db.
Neither changes the data that a recovery keeps or discards.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from requorum.plans.model import Plan
from requorum.survey.evidence.model import DbEvidence, IndexRange, LogEvidence, MemberEvidence, Survey


@dataclass(frozen=True, slots=True, kw_only=True)
class WalState:
    """The owner, extent and damage of a WAL."""

    cluster_id: int
    member_id: int
    first_index: int
    last_index: int
    last_term: int
    end_is_read: bool
    unreadable: tuple[IndexRange, ...]
    refusals: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DbState:
    """The position and damage of a db. ``hash`` is empty if the db was in use, or was not read in full."""

    index: int
    revision: int
    faults: int
    hash: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Disk:
    """One member's files. ``wal`` and ``db`` are None if they are missing or unreadable."""

    location: tuple[str, ...]
    wal: WalState | None
    db: DbState | None
    replayed_revision: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Fingerprint:
    """The disks by member name, and the backup that the plan restores, if any."""

    disks: dict[str, Disk]
    backup: DbState | None


def take(survey: Survey, plan: Plan) -> Fingerprint:
    """Return the fingerprint of a full survey."""
    source = plan.source and (plan.source.host, plan.source.db)
    backup = next((file.readable_db for file in survey.snapshots if (file.host, file.path) == source), None)
    return Fingerprint(
        disks={member.name: _disk(member) for member in survey.members},
        backup=_db_state(backup, in_use=False) if backup else None,
    )


def changes(before: Fingerprint, survey: Survey, plan: Plan, skipped_hosts: Collection[str] = ()) -> Iterator[str]:
    """Describe each difference between the fingerprint of ``plan`` and a later full survey."""
    yield from disk_changes(before, survey, skipped_hosts)
    if not _same_db(before.backup, take(survey, plan).backup):
        yield "the backup to restore has changed"


def disk_changes(before: Fingerprint, survey: Survey, skipped_hosts: Collection[str]) -> Iterator[str]:
    """Describe each member whose files in a later full survey differ from the fingerprint."""
    for member in survey.members:
        if member.host in skipped_hosts:
            continue
        old, new = before.disks.get(member.name), _disk(member)
        if old is None or old.location != new.location:
            yield f"{member.name}'s directories or peer URLs have changed"
        elif not _same_writes(old.wal, member.known_log):
            yield f"{member.name}'s WAL has changed"
        elif not (_same_db(old.db, new.db) or _applied_own_wal(old, new)):
            yield f"{member.name}'s db has changed"


def _disk(member: MemberEvidence) -> Disk:
    in_use = bool(member.known_process and member.known_process.running)
    return Disk(
        location=(member.data_dir, member.wal_dir, *(member.known_config.peer_urls if member.known_config else ())),
        wal=_wal_state(member.known_log) if member.known_log else None,
        db=_db_state(member.readable_db, in_use=in_use) if member.readable_db else None,
        replayed_revision=member.known_tail.revision if member.known_tail else 0,
    )


def _wal_state(wal: LogEvidence) -> WalState:
    return WalState(
        cluster_id=wal.cluster_id,
        member_id=wal.member_id,
        first_index=wal.runs[0].first if wal.runs else 0,
        last_index=wal.last_index,
        last_term=wal.last_term,
        end_is_read=wal.end_is_read,
        unreadable=wal.unreadable,
        refusals=wal.refusal_codes,
    )


def _db_state(db: DbEvidence, *, in_use: bool) -> DbState:
    digest = db.known_checked.hash if db.known_checked and not in_use else ""
    return DbState(index=db.consistent_index, revision=db.revision, faults=len(db.faults), hash=digest)


def _same_writes(old: WalState | None, wal: LogEvidence | None) -> bool:
    """Return whether a WAL is unchanged, apart from appended entries that are not writes."""
    if old is None or wal is None:
        return old is None and wal is None
    return (
        replace(_wal_state(wal), last_index=old.last_index, last_term=old.last_term) == old
        and (wal.last == (old.last_term, old.last_index) or wal.term_at(old.last_index) == old.last_term)
        and (wal.last_index == old.last_index or all(span.last <= old.last_index for span in wal.possible_writes))
    )


def _same_db(old: DbState | None, new: DbState | None) -> bool:
    if old and new and not (old.hash and new.hash):
        return replace(new, hash=old.hash) == old
    return old == new


def _applied_own_wal(old: Disk, new: Disk) -> bool:
    """Return whether a db has only applied more entries, without gaining a write that its WAL lacked before."""
    if not (old.db and new.db and new.wal):
        return False
    return (
        old.db.index < new.db.index <= new.wal.last_index
        and old.db.faults == new.db.faults
        and old.db.revision <= new.db.revision <= max(old.db.revision, old.replayed_revision)
    )
