"""Find stopped members whose revision is too high because the db is damaged or applied entries twice.

Either would otherwise look like newer data that the other members have lost.
"""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import format_count
from requorum.survey.compare import merge
from requorum.survey.compare.wals import ConnectionOf
from requorum.survey.evidence.model import (
    Comparison,
    DbEvidence,
    Fork,
    IndexRange,
    LogEvidence,
    MemberEvidence,
    Reapplied,
    Unknown,
    WalAlignment,
    WalSlice,
)
from requorum.survey.evidence.ranges import union
from requorum.survey.evidence.timelines import wals_overlap
from requorum.survey.readers import applied_index, data_dir

MAX_ENTRIES = 10_000
"""The number of a db's last applied entries that are checked for having been applied twice."""


def verify_outliers(members: Sequence[MemberEvidence], connection_of: ConnectionOf) -> list[MemberEvidence]:
    """Read each db in full whose revision is too high for its index, even in a quick survey, and record any damage."""
    return [_verify(member, members, connection_of) for member in members]


def _verify(member: MemberEvidence, members: Sequence[MemberEvidence], connection_of: ConnectionOf) -> MemberEvidence:
    db = _stopped_db(member, connection_of)
    if db is None or db.known_checked or not _is_outlier(member, db, members):
        return member
    try:
        full = connection_of(member).call(data_dir.read_snapshot, db.path, member.host, in_full=True).readable_db
    except RequorumError:
        return member
    if full is None or full.sound:
        return member
    return replace(
        member,
        db=replace(db, checked=full.checked, faults=full.faults),
        tail=Unknown(code="undetermined", unknown="the db is damaged"),
    )


def mark_reapplied(
    members: Sequence[MemberEvidence],
    connection_of: ConnectionOf,
    compared: Sequence[Comparison] = (),
    forks: Sequence[Fork] = (),
) -> list[MemberEvidence]:
    """Mark the dbs that applied entries twice as refuted, unless that would leave no other db to use.

    Next to a live cluster, every stopped db is checked. Otherwise, only those that differ or have no WAL are.
    """
    live = any(member.known_live and member.known_live.leader for member in members)
    differing = {result.member for comparison in compared if not comparison.agreed for result in comparison.stands}
    marked = []
    for member in members:
        db = _stopped_db(member, connection_of)
        suspect = db and (
            live or member.known_log is None or member.name in differing or _is_outlier(member, db, members)
        )
        if db and suspect and (found := _find_reapplied(member, db, members, connection_of, forks)):
            why = f"entries were applied twice, which added at least {format_count(found.revisions, 'revision')}"
            member = replace(
                member, db=replace(db, reapplied=found, footing=WalAlignment(kind="refuted", index=0, why=why))
            )
        marked.append(member)
    return marked if live or any(member.sound_db and not member.sound_db.reapplied for member in marked) else [*members]


def without_reapplied(members: Sequence[MemberEvidence], forks: Sequence[Fork]) -> list[MemberEvidence]:
    """Omit the members that applied the other members' entries twice, which explains why their records differ."""
    return [
        member
        for member in members
        if not (member.readable_db and member.readable_db.reapplied)
        or (
            member.known_log and not any(wals_overlap(member, other, forks) for other in members if other is not member)
        )
    ]


def _stopped_db(member: MemberEvidence, connection_of: ConnectionOf) -> DbEvidence | None:
    running = member.known_live or (member.known_process and member.known_process.running)
    return member.sound_db if member.sound_db and not running and connection_of(member).has_python else None


def _peers(member: MemberEvidence, db: DbEvidence, members: Sequence[MemberEvidence]) -> list[MemberEvidence]:
    """Return the other members that the db lists."""
    ids = {peer.id for peer in db.peers}
    return [other for other in members if other is not member and other.known_log and other.known_log.member_id in ids]


def _is_outlier(member: MemberEvidence, db: DbEvidence, members: Sequence[MemberEvidence]) -> bool:
    """Return whether the db leads another one by more revisions than entries."""
    return any(
        db.revision - other.sound_db.revision > max(db.applied_index - other.sound_db.applied_index, 0)
        for other in _peers(member, db, members)
        if other.sound_db
    )


def _find_reapplied(
    member: MemberEvidence,
    db: DbEvidence,
    members: Sequence[MemberEvidence],
    connection_of: ConnectionOf,
    forks: Sequence[Fork],
) -> Reapplied | None:
    """Check the db against its own WAL or, if that lacks its last entry, against another member's.

    A member that was restored alone applies the whole log again. Only a WAL that begins with an empty store shows that
    the snapshot already had those writes, so such a WAL is preferred if it has the member's entries.
    """
    if db.applied_index > db.consistent_index:
        return None  # the entries after the consistent index explain the surplus
    peers = sorted(
        _peers(member, db, members), key=lambda other: other.known_log.last if other.known_log else (0, 0), reverse=True
    )
    holders = [member, *peers]
    if member.known_log and member.known_log.restored_at:
        same_log = [peer for peer in peers if wals_overlap(member, peer, forks)]
        holders = [*(peer for peer in same_log if peer.known_log and peer.known_log.restored_at == 0), *holders]
    for holder in holders:
        wal = holder.known_log
        if wal and (entries := _entries_around(wal, db)):
            break
    else:
        return None
    fetched: tuple[bytes, ...] | None = ()
    wal_dir = wal.wal_dir
    try:
        if holder is not member:
            wal_slice = WalSlice(member=holder.name, first=entries.first, last=entries.last, why="")
            fetched = merge.fetch_entries(
                [wal_slice], lambda _: (connection_of(holder), wal_dir), merge.MAX_REPLAY_BYTES
            )
        found = connection_of(member).call(
            applied_index.read_reapplied,
            db,
            wal_dir if holder is member else "",
            entries.first,
            fetched or (),
            begins_empty=entries.first == 1 and wal.restored_at == 0,
        )
    except RequorumError:
        return None
    return replace(found, only_puts=False) if found and entries.last < wal.end_index else found


def _entries_around(wal: LogEvidence, db: DbEvidence) -> IndexRange | None:
    """Return the readable entries on both sides of the db's last one, or None if the WAL lacks that entry."""
    index = db.consistent_index
    for entries in union([IndexRange(first=run.first, last=run.last) for run in wal.runs]):
        if entries.first <= index <= entries.last and db.term in (0, wal.term_at(index)):
            return IndexRange(
                first=max(entries.first, index - MAX_ENTRIES), last=min(entries.last, index + MAX_ENTRIES)
            )
    return None
