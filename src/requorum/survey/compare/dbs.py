"""Compare the dbs of a cluster's members at common points in their history.

Two things must match: the records up to a shared revision, and the revision after a shared entry. They can differ
because etcd 3.5.0 to 3.5.2 may skip or repeat an entry after a crash (etcd#13766), and because no etcd version detects
a flipped byte in a db.
"""

import dataclasses
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from requorum.base.errors import RequorumError
from requorum.etcd.replay.provenance import NOT_CHECKED
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.survey.compare import altered_dbs, merge, pairwise
from requorum.survey.compare.pairwise import DbFile
from requorum.survey.compare.wals import ConnectionOf
from requorum.survey.evidence.model import (
    Comparison,
    DbEvidence,
    Fork,
    LogEvidence,
    MemberEvidence,
    MemberValue,
    ReplayResult,
    SnapshotEvidence,
    Unknown,
    WalAlignment,
    WalSlice,
)
from requorum.survey.evidence.ranges import count, within
from requorum.survey.evidence.timelines import (
    count_bootstrap_entries,
    member_restore_revision,
    shared_applied_index,
    wals_overlap,
)
from requorum.survey.readers import data_dir

_UNCORRECTED_ALIGNMENTS = ("records", "start", "beyond", "refuted")
"""Results of the db/WAL comparison that show neither a wrong consistent index nor altered records."""
_Pair = tuple[DbFile, DbFile, int]
"""Two dbs, and the revision up to which they are compared."""
_State = tuple[int, int] | None
"""A db's state at one revision, as (digest of live keys, digest of all records), or None if it is unknown."""


def compare_all(
    members: Sequence[MemberEvidence],
    connection_of: ConnectionOf,
    snapshots: Sequence[SnapshotEvidence] = (),
    host_of: Callable[[SnapshotEvidence], Connection] = lambda _: LocalConnection(),
    *,
    in_full: bool = True,
) -> tuple[Comparison, ...]:
    """Compare the dbs of each cluster's members with each other and with each snapshot.

    Without ``in_full``, check only that the members have the same revision at the same raft index. Comparisons that
    cover fewer than two dbs are omitted.
    """
    clusters = sorted({member.known_log.cluster_id for member in members if member.known_log})
    comparisons: list[Comparison] = []
    for cluster in clusters or [0]:
        # A member without a WAL has no cluster id, so it is included only if there is a single cluster.
        group = [member for member in members if _cluster_id(member, clusters) == cluster]
        comparisons += [*(_compare_records(group, connection_of) if in_full else ()), *_compare_revisions(group)]
        for snapshot in snapshots if in_full else ():
            comparisons += _compare_snapshot(_snapshot_pairs(group, connection_of, snapshot, host_of(snapshot)))
    if in_full and len(clusters) > 1:
        for a, b, revision in _restore_pairs(members, connection_of):
            by_digest = pairwise.compare(a, b, revision, "digest")
            comparisons += by_digest or pairwise.compare(a, b, revision, "surviving-keys")
    return tuple(comparison for comparison in comparisons if len(comparison.stands) > 1)


def with_provenance(
    members: Sequence[MemberEvidence],
    comparisons: Sequence[Comparison],
    connection_of: ConnectionOf,
    forks: Sequence[Fork] = (),
    snapshots: Sequence[SnapshotEvidence] = (),
    host_of: Callable[[SnapshotEvidence], Connection] = lambda _: LocalConnection(),
) -> list[MemberEvidence]:
    """Check db records against the WAL entries that should have written them, and return the updated members.

    An undamaged db is checked if any of these is true:

    - Its newest revision is not confirmed by a majority of the compared dbs.
    - It differs from another db.
    - Its member was removed from the cluster.

    A few mismatched records indicate corruption. If most do not match, the db is from another incarnation of the
    cluster. Records that no WAL covers are checked against ``snapshots`` and the damaged dbs.
    """
    differing = {result.member for comparison in comparisons if not comparison.agreed for result in comparison.stands}
    # A comparison with a snapshot covers only the live keys, so it does not confirm the older records.
    names = {member.name for member in members}
    between_members = [item for item in comparisons if all(result.member in names for result in item.stands)]

    def check(member: MemberEvidence) -> MemberEvidence:
        db = member.sound_db
        if not db or db.reapplied or not connection_of(member).has_python:
            return member
        confirmed = _settled_revision(member, db, between_members)
        settled = 0 if member.name in differing or _was_removed(member, members) else confirmed
        if settled >= db.revision or _wal_wrote_newer_records(member, db, settled, connection_of):
            return member
        same_timeline = [other for other in members if _may_share_timeline(member, other, comparisons, forks)]
        member = _check_against_wals(member, db, same_timeline, connection_of, forks)
        db = member.sound_db or db
        if db.of_its_log or (db.known_footing and db.known_footing.kind not in ("records", "start", "beyond")):
            return member
        why = altered_dbs.check_against_wals(member, db, same_timeline, connection_of, forks)
        if not why:
            confirmed = _settled_revision(member, db, between_members)
            why = altered_dbs.check_against_copies(
                member, db, confirmed, same_timeline, connection_of, snapshots, host_of
            )
        return dataclasses.replace(member, db=_as_altered(db, why)) if why else member

    return parallel_map(check, members)


def _as_altered(db: DbEvidence, why: str) -> DbEvidence:
    return dataclasses.replace(db, footing=WalAlignment(kind="altered", index=db.consistent_index, why=why))


def _may_share_timeline(
    member: MemberEvidence, other: MemberEvidence, comparisons: Sequence[Comparison], forks: Sequence[Fork]
) -> bool:
    """Return whether the WAL of ``other`` can be used to check the db of ``member``.

    The result is False if the members' dbs have different records and their WALs also have no entry in common.
    """
    return (
        other is member
        or wals_overlap(member, other, forks)
        or not any(
            comparison.of_records
            and len({result.value for result in comparison.stands if result.member in (member.name, other.name)}) > 1
            for comparison in comparisons
        )
    )


def _was_removed(member: MemberEvidence, members: Sequence[MemberEvidence]) -> bool:
    """Return whether this member is missing from the latest membership in a more up-to-date WAL of the same cluster."""
    own_wal = member.known_log
    if own_wal is None:
        return False
    return any(
        own_wal.member_id not in (*other.known_log.voter_sets[-1].voters, *other.known_log.voter_sets[-1].learners)
        for other in members
        if other.known_log and other.known_log.cluster_id == own_wal.cluster_id
        if other.known_log.voter_sets and other.known_log.last > own_wal.last
    )


def _wal_wrote_newer_records(member: MemberEvidence, db: DbEvidence, settled: int, connection_of: ConnectionOf) -> bool:
    """Return whether all db records after revision ``settled`` match entries in the member's WAL."""
    if (
        settled < 2 or member.known_log is None
    ):  # revision 1 is the empty store, so no other db has confirmed any record
        return False
    try:
        return connection_of(member).call(data_dir.written_since, db.path, member.known_log.wal_dir, settled)
    except RequorumError:
        return False


def _check_against_wals(
    member: MemberEvidence,
    db: DbEvidence,
    members: Sequence[MemberEvidence],
    connection_of: ConnectionOf,
    forks: Sequence[Fork],
) -> MemberEvidence:
    alignment_kind = db.known_footing.kind if db.known_footing else ""
    wal = member.known_log
    try:
        fetched, shared_index = _fetch_peer_wal(member, db, members, connection_of, forks)
        if wal is None and not fetched:
            return member
        provenance, alignment = connection_of(member).call(
            data_dir.provenance_of,
            db.path,
            wal.wal_dir if wal is not None else "",
            begins_empty=wal is not None and _complete_up_to(wal) > 0,
            index_known=alignment_kind == "records",
            peer_entries=fetched,
            shared_index=shared_index,
        )
    except RequorumError:
        provenance, alignment = NOT_CHECKED, None
    if isinstance(alignment, WalAlignment) and alignment.kind in ("moved", "unclear"):
        # The member has no WAL, so this is the first evidence that its consistent index does not match its data.
        db = dataclasses.replace(db, footing=alignment, applied_index=alignment.index)
    if provenance.why and (alignment_kind in ("records", "start") or 2 * provenance.unmatched < provenance.records):
        db = _as_altered(db, provenance.why)
    elif wal is not None and provenance.extra_revisions and provenance.records and not provenance.why:
        why = f"the db has {provenance.extra_revisions} more revisions than the entries in the member's WAL account for"
        alignment = WalAlignment(kind="unclear", index=wal.last_index + provenance.extra_revisions, why=why)
        db = dataclasses.replace(db, footing=alignment, applied_index=alignment.index)
        member = dataclasses.replace(
            member, tail=Unknown(code="undetermined", unknown="the db's data is ahead of the WAL")
        )
    elif provenance.complete and provenance.records and not provenance.why:
        db = dataclasses.replace(db, of_its_log=True)
    return dataclasses.replace(member, db=db)


def _fetch_peer_wal(
    member: MemberEvidence,
    db: DbEvidence,
    members: Sequence[MemberEvidence],
    connection_of: ConnectionOf,
    forks: Sequence[Fork],
) -> tuple[tuple[bytes, ...], int]:
    """Fetch another member's WAL for checking ``db``. The WAL must be on the same timeline and start at entry 1.

    Return the encoded entries, and the index up to which ``member`` is known to have applied them. Return ``((), 0)``
    if no such WAL covers more than the member's own, or if the entries exceed ``merge.MAX_PEER_WAL_BYTES``. Raises
    RequorumError if an entry is unreadable.
    """
    own_wal = member.known_log
    if own_wal is not None and own_wal.restored_at:
        return (), 0  # a restored store was not empty at entry 1
    own_end = _complete_up_to(own_wal) if own_wal is not None else 0
    single_cluster = len({other.known_log.cluster_id for other in members if other.known_log}) == 1
    best, wal, best_index = None, None, own_end
    for other in members if own_end < db.consistent_index else ():
        # Every incarnation has the same bootstrap entries, so a blank WAL does not show that this store began empty.
        if other.known_log and not other.known_log.blank and _complete_up_to(other.known_log) > own_end:
            shared = min(
                shared_applied_index(member, db, other, other.known_log, single_cluster, forks),
                _complete_up_to(other.known_log),
            )
            if shared > best_index:
                best, wal, best_index = other, other.known_log, shared
    if best is None or wal is None:
        return (), 0
    wal_slice = WalSlice(member=best.name, first=1, last=_complete_up_to(wal), why="")
    entries = merge.fetch_entries([wal_slice], lambda _: (connection_of(best), wal.wal_dir), merge.MAX_PEER_WAL_BYTES)
    return (entries, best_index) if entries is not None else ((), 0)


def _complete_up_to(wal: LogEvidence) -> int:
    """Return the highest index N such that the WAL has all entries from 1 to N.

    Return 0 if the cluster may have been restored from a snapshot, because the WAL would lack the snapshot's writes.
    """
    index = 0
    for term_range in wal.runs if wal.restored_at == 0 else ():
        if term_range.first != index + 1:
            break
        index = term_range.last
    return index


def _settled_revision(member: MemberEvidence, db: DbEvidence, comparisons: Sequence[Comparison]) -> int:
    """Return the revision up to which a db's records do not need to be checked against a WAL.

    This is the highest revision at which the db was compared with other dbs and most of the compared dbs agreed. If the
    db is already known to contradict its WAL, return its current revision so that the check is skipped.
    """
    if db.known_footing and db.known_footing.kind not in _UNCORRECTED_ALIGNMENTS:
        return db.revision
    revision = 0
    for comparison in comparisons:
        values = [result.value for result in comparison.stands]
        took_part = comparison.of_records and member.name in [result.member for result in comparison.stands]
        if took_part and 2 * Counter(values).most_common(1)[0][1] > len(values):
            revision = max(revision, comparison.records_up_to)
    return revision


def _compare_records(members: Sequence[MemberEvidence], connection_of: ConnectionOf) -> list[Comparison]:
    """Compare the members' records at each db's revision, and at each revision that a member was restored from.

    A db takes part in a comparison if it has reached that revision and was not compacted past it.
    """
    dbs = {member.name: db for member in members if (db := member.sound_db) and db.known_checked}
    restored = {
        member_restore_revision(member, count_bootstrap_entries(members)) for member in members if member.name in dbs
    }
    revisions = sorted({*(db.revision for db in dbs.values()), *(restored - {0})})
    compacted = {revision: _highest_compaction(dbs.values(), revision) for revision in revisions}
    wanted = tuple(sorted({*revisions, *compacted.values()}))

    def read_states(member: MemberEvidence) -> dict[int, _State] | None:
        if member.name not in dbs or not connection_of(member).has_python:
            return None
        try:
            states = connection_of(member).call(data_dir.states_at, dbs[member.name].path, wanted)
        except RequorumError:
            return None
        return dict(zip(wanted, states, strict=True))

    answers = zip(members, parallel_map(read_states, members), strict=True)
    states_by_member = {member.name: states for member, states in answers if states is not None}
    return [
        Comparison.records(revision, _member_digests(dbs, states_by_member, revision, compacted[revision]))
        for revision in revisions
    ]


def _snapshot_pairs(
    members: Sequence[MemberEvidence], connection_of: ConnectionOf, snapshot: SnapshotEvidence, host: Connection
) -> list[_Pair]:
    """Pair each member's db with the snapshot, newest db first.

    Each pair is to be compared up to the lower of its two revisions.
    """
    db = snapshot.sound_db
    if db is None or not host.has_python:
        return []
    snapshot_file = DbFile(snapshot.name, host, db, lacks_checksum=not (db.known_checked and db.known_checked.trailer))
    files = sorted(_db_files(members, connection_of), key=lambda file: -file.db.revision)
    return [(file, snapshot_file, min(file.db.revision, db.revision)) for file in files]


def _restore_pairs(members: Sequence[MemberEvidence], connection_of: ConnectionOf) -> Iterator[_Pair]:
    """Pair each restored member's db with the dbs of the other surveyed clusters.

    Comparing a pair checks whether the member was restored from a snapshot of that other cluster.
    """
    initial_members = count_bootstrap_entries(members)
    for restored in members:
        db, wal, host = restored.readable_db, restored.known_log, connection_of(restored)
        revision = member_restore_revision(restored, initial_members)
        if revision < 2 or db is None or wal is None or not host.has_python:
            continue
        others = [
            member for member in members if member.known_log and member.known_log.cluster_id not in (0, wal.cluster_id)
        ]
        for file in _db_files(others, connection_of):
            yield file, DbFile(restored.name, host, db), min(revision, file.db.revision)


def _db_files(members: Sequence[MemberEvidence], connection_of: ConnectionOf) -> list[DbFile]:
    """Return the members' undamaged dbs, except those on hosts without Python."""
    files = [DbFile(member.name, connection_of(member), db) for member in members if (db := member.sound_db)]
    return [file for file in files if file.host.has_python]


def _compare_snapshot(pairs: Sequence[_Pair]) -> list[Comparison]:
    """Compare one snapshot with the members' dbs by digest.

    If no digests can be compared and the snapshot is newer than every db, compare the records instead. A db matches if
    it has all of the snapshot's records up to the db's own revision. The search stops at the first match.
    """
    results = [result for pair in pairs for result in pairwise.compare(*pair, "digest")]
    if results or not pairs or any(file.db.revision >= snapshot.db.revision for file, snapshot, _ in pairs):
        return results
    for pair in pairs:
        results += pairwise.compare(*pair, "surviving-keys")
        if results and results[-1].agreed:
            break
    return results or [pairwise.no_overlap(*pairs[0])]


def _member_digests(
    dbs: Mapping[str, DbEvidence], states_by_member: Mapping[str, Mapping[int, _State]], revision: int, compacted: int
) -> tuple[MemberValue, ...]:
    """Return the digest at ``revision`` of each db that has one.

    A digest covers the keys that were live at revision ``compacted`` and all later writes. If any db lacks the state at
    ``compacted``, all digests cover only the keys that are live at ``revision``, so that they remain comparable.
    """
    comparable = {
        name: states
        for name, states in states_by_member.items()
        if dbs[name].compact_revision <= revision <= dbs[name].revision and states[revision] is not None
    }
    with_history = all(states[compacted] is not None for states in comparable.values())
    return tuple(
        MemberValue(member=name, value=_digest(states[compacted] if with_history else None, states[revision]))
        for name, states in comparable.items()
    )


def _highest_compaction(dbs: Iterable[DbEvidence], revision: int) -> int:
    """Return the highest compact revision among the dbs that contain ``revision``, or ``revision`` if none does."""
    revisions = (db.compact_revision for db in dbs if db.compact_revision <= revision <= db.revision)
    return max(revisions, default=revision)


def _digest(compacted: _State, current: _State) -> str:
    assert current is not None
    if compacted is None:
        return f"{current[0]:x}"
    return f"{(current[1] - compacted[1]) % (1 << 64) ^ compacted[0]:x}"


def _compare_revisions(members: Sequence[MemberEvidence]) -> list[Comparison]:
    """Check that the members reach the same revision after applying the same entry.

    Members whose WAL replay can be predicted exactly are compared at the highest applied index among them. Any other
    member is compared only with dbs that have the same applied index as its own.
    """
    rows = [
        (member.name, member.readable_db, member.known_tail)
        for member in members
        if member.readable_db and member.known_tail
    ]
    exact = [row for row in rows if not row[2].doubts]
    last = max((db.applied_index for _, db, _ in exact), default=0)
    rows_by_index = {last: exact}
    for index in {db.applied_index for _, db, replay in rows if replay.doubts and _index_is_trusted(db)}:
        same = [row for row in rows if row[1].applied_index == index and _index_is_trusted(row[1])]
        existing = rows_by_index.get(index, [])
        rows_by_index[index] = existing + [row for row in same if row not in existing]
    return [_revision_after(members, index, group) for index, group in sorted(rows_by_index.items()) if len(group) > 1]


def _revision_after(
    members: Sequence[MemberEvidence], index: int, rows: Sequence[tuple[str, DbEvidence, ReplayResult]]
) -> Comparison:
    term = max((member.known_log.term_at(index) for member in members if member.known_log), default=0)
    # By raft's log matching property, the same term at an index implies the same entries up to it.
    agreeing = {
        member.name for member in members if term and member.known_log and member.known_log.term_at(index) == term
    }
    return Comparison.revisions(
        index,
        tuple(
            MemberValue(member=name, value=str(db.revision + count(within(replay.writes, 0, index))))
            for name, db, replay in rows
            if name in agreeing and replay.from_index <= index <= replay.to_index
        ),
    )


def _index_is_trusted(db: DbEvidence) -> bool:
    """Return True unless there is evidence that the db's consistent index is wrong."""
    kind = db.known_footing.kind if db.known_footing else ""
    return db.applied_index == db.consistent_index and kind in ("", "records", "start")


def _cluster_id(member: MemberEvidence, clusters: Sequence[int]) -> int:
    if member.known_log:
        return member.known_log.cluster_id
    return clusters[0] if len(clusters) == 1 else 0
