"""Merge the WALs of several members, and simulate replaying the merged WAL onto one member's db.

The simulation runs on that member's host. :mod:`requorum.evidence.merge_plan` decides which entries come from which
WAL. Entries contain cluster data, so this process only relays them between members in memory. They are not written to
disk.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence

from requorum.errors import RequorumError
from requorum.etcdfiles.faults import EtcdFileError
from requorum.evidence import merge_plan
from requorum.evidence.merge_plan import MergePlan
from requorum.evidence.model import (
    Fork,
    IndexRange,
    MemberEvidence,
    MergedWal,
    ReplayResult,
    Unknown,
    WalSlice,
)
from requorum.evidence.ranges import count, minus, union, within
from requorum.hosts.connection import Connection
from requorum.survey.readers import data_dir, wal

BATCH_BYTES = 8 << 20
"""The number of bytes of entries to request in one call."""
MAX_REPLAY_BYTES = 256 << 20
"""The maximum bytes of WAL entries to transfer for a simulated replay.

Above this limit, the simulation is skipped and only an upper bound on the resulting revision is computed.
"""
MAX_PREFETCH_BYTES = 1 << 20
"""The maximum total size of the WAL entries that :func:`_announce_replay` sends to a host before a replay."""
MAX_PEER_WAL_BYTES = 6 * (64 << 20)
"""The maximum size, in bytes, of another member's WAL that is transferred to check a db.

etcd keeps five 64 MB segments (``--max-wals``) plus the current one, so a WAL that starts at entry 1 is rarely larger.
"""

WalLocator = Callable[[str], tuple[Connection, str]]
"""A function that maps a member's name to its host and its WAL directory."""


def merge(
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    *,
    in_full: bool,
    without: Sequence[str] = (),
    forks: Sequence[Fork] = (),
) -> tuple[MergedWal, ...]:
    """Return a merged WAL for each timeline that needs one, with the predicted result of replaying it.

    Without ``in_full``, the predicted revision is only an upper bound. Entries are never replayed onto the dbs of the
    members named in ``without``.
    """
    merged = []

    def locate_wal(name: str) -> tuple[Connection, str]:
        member = _find_member(members, name)
        return connection_of(member), member.wal.wal_dir if member.wal else member.wal_dir

    for route in merge_plan.plan_merges(members, without, forks):
        replay = None
        if in_full:
            replay = _simulate_replay(route, members, locate_wal)
        else:
            _announce_replay(route, locate_wal)
        merged.append(
            MergedWal(
                follows=route.follows,
                base=route.base.name if route.base else "",
                pieces=route.slices,
                tail=replay or _estimate_replay(route, members),
            )
        )
    return tuple(merged)


def fetch_batches(slices: Iterable[WalSlice], locate_wal: WalLocator) -> Iterator[tuple[bytes, ...]]:
    """Yield the encoded WAL entries in ``slices``, in batches. Raises RequorumError if an entry is unreadable."""
    for wal_slice in slices:
        host, wal_dir = locate_wal(wal_slice.member)
        wal_dir = wal_slice.wal_dir or wal_dir
        first = wal_slice.first
        while first <= wal_slice.last:
            try:
                batch = host.call(wal.read_entries, wal_dir, first, wal_slice.last, BATCH_BYTES)
            except (EtcdFileError, OSError) as err:
                raise RequorumError(f"{wal_slice.member}: the WAL can no longer be read: {err}") from err
            if not batch:
                raise RequorumError(f"{wal_slice.member}: entry {first} in {wal_dir} can no longer be read")
            yield batch
            first += len(batch)


def fetch_entries(slices: Iterable[WalSlice], locate_wal: WalLocator, max_bytes: int) -> tuple[bytes, ...] | None:
    """Return the encoded entries of the slices, or None if they exceed ``max_bytes``.

    Raises RequorumError if an entry is unreadable.
    """
    entries: list[bytes] = []
    size = 0
    for batch in fetch_batches(slices, locate_wal):
        entries += batch
        size += sum(map(len, batch))
        if size > max_bytes:
            return None
    return tuple(entries)


def _find_member(members: Sequence[MemberEvidence], name: str) -> MemberEvidence:
    return next(member for member in members if member.name == name)


def _simulate_replay(
    route: MergePlan, members: Sequence[MemberEvidence], locate_wal: WalLocator
) -> ReplayResult | None:
    """Simulate replaying a merged WAL, on the host that has the db. Return None if the simulation cannot run."""
    base = route.base or _find_member(members, route.follows)
    if route.base is not None and not (base.readable_db and base.readable_db.status):
        return None
    host, wal_dir = locate_wal(base.name)
    if not host.has_python:
        return None
    own_ranges = tuple((wal_slice.first, wal_slice.last) for wal_slice in route.slices if wal_slice.member == base.name)
    db = base.readable_db.path if route.base is not None and base.readable_db else ""
    try:
        fetched = fetch_entries(
            [wal_slice for wal_slice in route.slices if wal_slice.member != base.name], locate_wal, MAX_REPLAY_BYTES
        )
        if fetched is None:
            return None
        replay = host.call(data_dir.replay, db, wal_dir, own_ranges, fetched, route.from_index)
    except RequorumError:
        return None
    return None if isinstance(replay, Unknown) or replay.to_index != route.to_index else replay


def _announce_replay(route: MergePlan, locate_wal: WalLocator) -> None:
    """Tell a db's host in advance which WAL entries will be replayed onto the db.

    The host then collects the keys that those entries use during its next full read of the db, which saves a second
    read.
    """
    peer_slices = [
        wal_slice for wal_slice in route.slices if route.base is not None and wal_slice.member != route.base.name
    ]
    if route.base is None or not peer_slices or route.base.readable_db is None:
        return
    host, _ = locate_wal(route.base.name)
    with contextlib.suppress(RequorumError):
        if host.has_python and (entries := fetch_entries(peer_slices, locate_wal, MAX_PREFETCH_BYTES)) is not None:
            host.call(data_dir.expect_replay, route.base.readable_db.path, entries)


def _estimate_replay(route: MergePlan, members: Sequence[MemberEvidence]) -> ReplayResult:
    """Estimate the result of replaying a merged WAL.

    Every possible write is assumed to succeed, so the revision and the number of writes are upper bounds.
    """
    writes = union()
    for wal_slice in route.slices:
        member_wal = _find_member(members, wal_slice.member).wal
        assert member_wal
        classified = within(member_wal.possible_writes, wal_slice.first, wal_slice.last)
        unclassified = within(
            [IndexRange(first=wal_slice.first, last=wal_slice.last)],
            wal_slice.first,
            min(wal_slice.last, member_wal.classified_above),
        )
        writes = union(writes, classified, minus(unclassified, classified))
    base = route.base.readable_db if route.base else None
    return ReplayResult(
        from_index=route.from_index,
        to_index=route.to_index,
        to_term=route.to_term,
        revision=(base.revision if base else 1) + count(writes),
        writes=writes,
        doubts=(data_dir.UPPER_BOUND_DOUBT,),
    )
