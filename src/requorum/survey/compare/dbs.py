"""Compare what the members of a cluster hold at points of their common history.

Compared are the records up to a revision that several members have, and the revision that each is at after the same log
entry: etcd 3.5.0 to 3.5.2 can skip an entry after a crash, or apply it twice (etcd#13766), and one flipped byte in a db
is seen by no etcd.
"""

import dataclasses
import secrets
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence

from requorum.errors import RequorumError
from requorum.etcdfiles.replay.provenance import UNTOLD
from requorum.evidence.model import (
    NOTHING,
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
from requorum.evidence.ranges import count, within
from requorum.evidence.timelines import applied_alike, founded, of_one_log, restored_with
from requorum.hosts.connection import Connection, LocalConnection
from requorum.survey.compare import merge
from requorum.survey.readers import data_dir

_HELD = ("records", "start", "beyond", "refuted")
"""What a footing may be with nothing to be said against the index that the db gives itself but by its log."""
_State = tuple[int, int] | None
"""Of :meth:`requorum.etcdfiles.mvcc.records.States.at`: (live, all)."""


def compare(
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    snapshots: Sequence[SnapshotEvidence] = (),
    host_of: Callable[[SnapshotEvidence], Connection] = lambda _: LocalConnection(),
    *,
    in_full: bool = True,
) -> tuple[Comparison, ...]:
    """Compare the members of each cluster, and each snapshot with them; nothing where fewer than two can be compared. Not
    ``in_full``: only the revisions that dbs of one index say."""
    clusters = sorted({member.wal.cluster_id for member in members if member.wal})
    comparisons: list[Comparison] = []
    for cluster in clusters or [0]:
        # A member without a log is of the one cluster that there is; of several, nobody can tell which.
        group = [member for member in members if _cluster(member, clusters) == cluster]
        comparisons += [*(_keys(group, connection_of) if in_full else ()), *_revisions(group)]
        comparisons += _with_snapshots(group, connection_of, snapshots, host_of) if in_full else []
    comparisons += _with_earlier(members, connection_of) if in_full and len(clusters) > 1 else []
    return tuple(comparison for comparison in comparisons if len(comparison.stands) > 1)


def with_provenance(
    members: Sequence[MemberEvidence],
    comparisons: Sequence[Comparison],
    connection_of: Callable[[MemberEvidence], Connection],
    forks: Sequence[Fork] = (),
) -> list[MemberEvidence]:
    """The members, with what the logs say of those sound dbs that no majority of others speaks for or against, as far as they go,
    of those that differ from others, and of removed members', whom no vote helps: whether a record of them was altered, or they
    are of their logs all the same.

    A db of which most was written by the log beside it is of that log, however it was damaged; one of which little was is of
    another life.
    """
    differ = {stand.member for comparison in comparisons if not comparison.agreed for stand in comparison.stands}
    out = []
    for member in members:
        db = member.db
        if isinstance(db, DbEvidence) and db.sound and connection_of(member).has_python:
            unsettled = member.name in differ or _removed(member, members)
            settled = 0 if unsettled else _settled_to(member, db, comparisons)
            if settled < db.revision and not _written_since(member, db, settled, connection_of):
                alike = [other for other in members if _may_be_alike(member, other, comparisons, forks)]
                member = _held_against_logs(member, db, alike, connection_of, forks)
        out.append(member)
    return out


def _may_be_alike(
    member: MemberEvidence, other: MemberEvidence, comparisons: Sequence[Comparison], forks: Sequence[Fork]
) -> bool:
    """Whether another member's log may tell of a db: not where the two hold other records, and share no entry of their logs."""
    return (
        other is member
        or of_one_log(member, other, forks)
        or not any(
            comparison.of_records
            and len({stand.value for stand in comparison.stands if stand.member in (member.name, other.name)}) > 1
            for comparison in comparisons
        )
    )


def _removed(member: MemberEvidence, members: Sequence[MemberEvidence]) -> bool:
    """Whether a higher log of its cluster ends without this member."""
    own = member.log
    if not isinstance(own, LogEvidence):
        return False
    return any(
        own.member_id not in (*other.wal.voter_sets[-1].voters, *other.wal.voter_sets[-1].learners)
        for other in members
        if other.wal and other.wal.cluster_id == own.cluster_id
        if other.wal.voter_sets and other.wal.last > own.last
    )


def _written_since(
    member: MemberEvidence, db: DbEvidence, settled: int, connection_of: Callable[[MemberEvidence], Connection]
) -> bool:
    """Whether all that no other db holds, too, is what the member's log wrote; asked where there is something that they do."""
    if settled < 2 or member.wal is None:
        return False
    try:
        return connection_of(member).call(data_dir.written_since, db.path, member.wal.wal_dir, settled)
    except RequorumError:
        return False


def _held_against_logs(
    member: MemberEvidence,
    db: DbEvidence,
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    forks: Sequence[Fork],
) -> MemberEvidence:
    footing = db.alignment.kind if db.alignment else ""
    log = member.wal if member.wal else None
    try:
        brought, brought_to = _of_another(member, db, members, connection_of, forks)
        if log is None and not brought:
            return member
        told, tied = connection_of(member).call(
            data_dir.provenance_of,
            db.path,
            log.wal_dir if log is not None else "",
            begins_empty=log is not None and _reach(log) > 0,
            index_known=footing == "records",
            brought=brought,
            brought_to=brought_to,
        )
    except RequorumError:
        told, tied = UNTOLD, None
    if isinstance(tied, WalAlignment) and tied.kind in ("moved", "unclear"):
        # Without a log beside it nothing has told yet that its index is not where its data ends.
        db = dataclasses.replace(db, footing=tied, applied_index=tied.index)
    if told.why and (footing in ("records", "start") or 2 * told.foreign < told.records):
        db = dataclasses.replace(db, footing=WalAlignment(kind="altered", index=db.consistent_index, why=told.why))
    elif log is not None and told.beyond and told.records and not told.why:
        why = f"{told.beyond} of its revisions come on top of all that the log beside it wrote"
        tied = WalAlignment(kind="unclear", index=log.last_index + told.beyond, why=why)
        db = dataclasses.replace(db, footing=tied, applied_index=tied.index)
        member = dataclasses.replace(
            member, tail=Unknown(code="undetermined", unknown="the data of the db goes beyond the log")
        )
    elif told.whole and told.records and not told.why:
        db = dataclasses.replace(db, of_its_log=True)
    return dataclasses.replace(member, db=db)


def _of_another(
    member: MemberEvidence,
    db: DbEvidence,
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    forks: Sequence[Fork],
) -> tuple[tuple[bytes, ...], int]:
    """The entries of the log of the same history that goes furthest from the first one on, encoded, and up to which of them a
    member surely applied the same ones; none where its own log has as many, or they are too many to be brought. Raises
    RequorumError."""
    own = member.wal if member.wal else None
    if own is not None and own.restored_at:
        return (), 0  # its store did not begin with entry 1
    mine = _reach(own) if own is not None else 0
    only = len({other.wal.cluster_id for other in members if other.wal}) == 1
    best, log, furthest = None, None, mine
    for other in members if mine < db.consistent_index else ():
        if other.wal and _reach(other.wal) > mine:
            shared = min(applied_alike(member, db, other, other.wal, only, forks), _reach(other.wal))
            if shared > furthest:
                best, log, furthest = other, other.wal, shared
    if best is None or log is None:
        return (), 0
    piece = WalSlice(member=best.name, first=1, last=_reach(log), why="")
    brought = merge.brought([piece], lambda _: (connection_of(best), log.wal_dir), merge.MOST_BROUGHT)
    return (brought, furthest) if brought is not None else ((), 0)


def _reach(log: LogEvidence) -> int:
    """The last entry up to which a log has every one since the store was empty; 0 where it does not reach back that far."""
    index = 0
    for run in log.runs if log.restored_at == 0 else ():
        if run.first != index + 1:
            break
        index = run.last
    return index


def _settled_to(member: MemberEvidence, db: DbEvidence, comparisons: Sequence[Comparison]) -> int:
    """Up to which revision comparisons settle what a sound db holds: a majority holds the same, with it or against it. All of one
    that is not tied to its log: something else speaks against that."""
    if db.alignment and db.alignment.kind not in _HELD:
        return db.revision
    out = 0
    for comparison in comparisons:
        values = [stand.value for stand in comparison.stands]
        asked = comparison.of_records and member.name in [stand.member for stand in comparison.stands]
        if asked and 2 * Counter(values).most_common(1)[0][1] > len(values):
            out = max(out, comparison.records_up_to)
    return out


def _keys(members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection]) -> list[Comparison]:
    """At each member's revision, and at that of a snapshot that one was restored from, the records of all that have come so far
    and were not compacted past it."""
    dbs = {
        member.name: member.readable_db
        for member in members
        if member.readable_db and member.readable_db.sound and member.readable_db.status
    }
    restored = {restored_with(member, founded(members)) for member in members if member.name in dbs}
    revisions = sorted({*(db.revision for db in dbs.values()), *(restored - {0})})
    compacted = {revision: _compacted(dbs.values(), revision) for revision in revisions}
    asked = tuple(sorted({*revisions, *compacted.values()}))
    known: dict[str, dict[int, _State]] = {}
    for member in members:
        if member.name in dbs and connection_of(member).has_python:
            try:
                states = connection_of(member).call(data_dir.states_at, dbs[member.name].path, asked)
            except RequorumError:
                continue
            known[member.name] = dict(zip(asked, states, strict=True))
    return [Comparison.records(revision, _stands(dbs, known, revision, compacted[revision])) for revision in revisions]


def _with_snapshots(
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    snapshots: Sequence[SnapshotEvidence],
    host_of: Callable[[SnapshotEvidence], Connection],
) -> list[Comparison]:
    """Each snapshot and each member, at the lower revision of the two: what lives then. Where a snapshot is ahead of every
    member, and was compacted beyond what they hold: what it still holds of their time; one that has all of it is enough."""
    dbs = [
        (member, member.readable_db)
        for member in members
        if member.readable_db and member.readable_db.sound and connection_of(member).has_python
    ]
    dbs.sort(key=lambda pair: -pair[1].revision)
    out = []
    for snapshot in snapshots:
        saved, connection = snapshot.db, host_of(snapshot)
        if not isinstance(saved, DbEvidence) or not saved.sound or not connection.has_python:
            continue
        comparisons = [
            _compared(member, snapshot, _same_time(db, connection_of(member), saved, connection)) for member, db in dbs
        ]
        if not any(comparisons) and dbs and saved.revision > dbs[0][1].revision:
            for member, db in dbs:
                pair = _by_remnants(db, connection_of(member), saved, connection, sealed=_sealed(saved))
                comparisons.append(_compared(member, snapshot, pair))
                if comparisons[-1] is not None and comparisons[-1].agreed:
                    break
            if not any(comparisons):
                member, db = dbs[0]
                comparisons = [_compared(member, snapshot, (db.revision, "", NOTHING))]
        out += [comparison for comparison in comparisons if comparison is not None]
    return out


def _sealed(saved: DbEvidence) -> bool:
    """Whether a checksum covers all of a snapshot."""
    return saved.status is not None and saved.status.trailer


def _with_earlier(
    members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection]
) -> list[Comparison]:
    """Each member of a cluster that was restored, and each of another one: up to the restore they may be of one history."""
    out, boot = [], founded(members)
    for restored in members:
        saved, there = restored.db, connection_of(restored)
        revision = restored_with(restored, boot)
        if revision < 2 or not there.has_python or not isinstance(saved, DbEvidence) or restored.wal is None:
            continue
        for member in members:
            db, here = member.db, connection_of(member)
            if not here.has_python or not isinstance(db, DbEvidence) or not db.sound or member.wal is None:
                continue
            if member.wal.cluster_id not in (0, restored.wal.cluster_id):
                upto = min(revision, db.revision)
                pair = _same_time(db, here, saved, there, upto) or _by_remnants(db, here, saved, there, upto)
                out.append(_compared(member, restored, pair))
    return [comparison for comparison in out if comparison is not None]


_Pair = tuple[int, str, str] | None
"""Up to which revision two dbs were compared, and what the member's and the snapshot's came to; None where nothing was."""


def _compared(member: MemberEvidence, other: MemberEvidence | SnapshotEvidence, pair: _Pair) -> Comparison | None:
    if pair is None:
        return None
    revision, mine, its = pair
    stands = (MemberValue(member=member.name, value=mine), MemberValue(member=other.name, value=its))
    return Comparison.records(revision, stands)


def _same_time(db: DbEvidence, here: Connection, saved: DbEvidence, there: Connection, upto: int = 0) -> _Pair:
    """What lives at a revision of which both know everything: ``upto``, or the lower one of theirs."""
    revision = upto or min(saved.revision, db.revision)
    if revision < max(saved.compact_revision, db.compact_revision):
        return None
    try:
        (its,) = there.call(data_dir.states_at, saved.path, (revision,))
        (mine,) = here.call(data_dir.states_at, db.path, (revision,))
    except RequorumError:
        return None
    return None if its is None or mine is None else (revision, f"{mine[0]:x}", f"{its[0]:x}")


def _by_remnants(
    db: DbEvidence, here: Connection, saved: DbEvidence, there: Connection, upto: int = 0, *, sealed: bool = True
) -> _Pair:
    """How many remnants of an earlier db's time there are in a snapshot, and how many of them that db holds: up to the newest of
    those the two are of one history."""
    key, upto = secrets.token_hex(32), upto or db.revision
    try:
        asked = there.call(data_dir.remnants_of, saved.path, upto, key)
        matched = here.call(data_dir.matched, db.path, upto, key, asked) if asked else None
    except RequorumError:
        return None
    if matched is None:
        return None
    if not sealed and 2 * matched.kept < matched.live:
        return upto, "", NOTHING
    return upto if matched.missing else matched.revision, str(matched.kept), str(matched.kept + matched.missing)


def _stands(
    dbs: Mapping[str, DbEvidence], known: Mapping[str, Mapping[int, _State]], revision: int, compacted: int
) -> tuple[MemberValue, ...]:
    """What was live at the compaction and all that was written since, of each member that can tell; only what is live at
    the revision where one of them cannot tell any more what was at the compaction: all must be asked the same."""
    there = {
        name: states
        for name, states in known.items()
        if dbs[name].compact_revision <= revision <= dbs[name].revision and states[revision] is not None
    }
    in_depth = all(states[compacted] is not None for states in there.values())
    return tuple(
        MemberValue(member=name, value=_value(states[compacted] if in_depth else None, states[revision]))
        for name, states in there.items()
    )


def _compacted(dbs: Iterable[DbEvidence], revision: int) -> int:
    """The revision up to which some of the members that are compared at ``revision`` were compacted; that one itself where no db
    knows it: then nothing is compared."""
    known = (db.compact_revision for db in dbs if db.compact_revision <= revision <= db.revision)
    return max(known, default=revision)


def _value(compacted: _State, now: _State) -> str:
    assert now is not None
    if compacted is None:
        return f"{now[0]:x}"
    return f"{(now[1] - compacted[1]) % (1 << 64) ^ compacted[0]:x}"


def _revisions(members: Sequence[MemberEvidence]) -> list[Comparison]:
    """The revision that members are at: after the last entry that every unbroken log reaches, of those that were replayed
    exactly; of the others, where several dbs stand at one index."""
    rows = [
        (member.name, member.readable_db, member.replay) for member in members if member.readable_db and member.replay
    ]
    exact = [row for row in rows if not row[2].doubts]
    last = max((db.applied_index for _, db, _ in exact), default=0)
    places = {last: exact}
    for index in {db.applied_index for _, db, tail in rows if tail.doubts and _at_rest(db)}:
        same = [row for row in rows if row[1].applied_index == index and _at_rest(row[1])]
        known = places.get(index, [])
        places[index] = known + [row for row in same if row not in known]
    return [_revision_after(members, index, those) for index, those in sorted(places.items()) if len(those) > 1]


def _revision_after(
    members: Sequence[MemberEvidence], index: int, those: Sequence[tuple[str, DbEvidence, ReplayResult]]
) -> Comparison:
    term = max(_term(member, index) for member in members)
    agreeing = {
        member.name for member in members if term and _term(member, index) == term
    }  # one term, so one history up to it
    return Comparison.revisions(
        index,
        tuple(
            MemberValue(member=name, value=str(db.revision + count(within(tail.writes, 0, index))))
            for name, db, tail in those
            if name in agreeing and tail.from_index <= index <= tail.to_index
        ),
    )


def _at_rest(db: DbEvidence) -> bool:
    """Whether nothing speaks against the index that a db gives itself."""
    kind = db.alignment.kind if db.alignment else ""
    return db.applied_index == db.consistent_index and kind in ("", "records", "start")


def _cluster(member: MemberEvidence, clusters: Sequence[int]) -> int:
    if member.wal:
        return member.wal.cluster_id
    return clusters[0] if len(clusters) == 1 else 0


def _term(member: MemberEvidence, index: int) -> int:
    """The term of an entry in a member's log; 0 where it has none."""
    runs = member.wal.runs if member.wal else ()
    return next((run.term for run in runs if run.first <= index <= run.last), 0)
