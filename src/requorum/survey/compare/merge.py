"""Merge the WALs of several members: send the missing entries to the base db's host, and simulate the replay there.

:mod:`requorum.evidence.merge_plan` decides which entries come from which WAL. Entries contain cluster data, so they
pass only between members, through this process's memory, and are not written to disk.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence

from requorum.errors import RequorumError
from requorum.etcdfiles.faults import EtcdFileError
from requorum.evidence import merge_plan
from requorum.evidence.merge_plan import Route
from requorum.evidence.model import (
    Fork,
    IndexRange,
    MemberEvidence,
    MergedLog,
    ReplayResult,
    Unknown,
    WalSlice,
)
from requorum.evidence.ranges import count, minus, union, within
from requorum.hosts.connection import Connection
from requorum.survey.readers import data_dir, wal

AT_ONCE = 8 << 20
"""The number of bytes of entries to request in one call."""
MOST = 256 << 20
"""The maximum number of bytes to transfer for a simulated replay. Beyond that, the loss is only an upper bound."""
MOST_EXPECTED = 1 << 20
"""The maximum number of bytes that a quick survey sends to a db's host, so that a later full survey reads the db only
once.
"""
MOST_BROUGHT = 6 * (64 << 20)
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
) -> tuple[MergedLog, ...]:
    """Return the useful merged WALs, each with the result of its replay.

    The result can be exact only if the files were read in full. Otherwise it is an upper bound. The dbs of the members
    named in ``without`` are not used as a base.
    """
    merged = []

    def locate_wal(name: str) -> tuple[Connection, str]:
        member = _named(members, name)
        return connection_of(member), member.wal.wal_dir if member.wal else member.wal_dir

    for route in merge_plan.routes(members, without, forks):
        replay = None
        if in_full:
            replay = _exact(route, members, locate_wal)
        else:
            _expect(route, locate_wal)
        merged.append(
            MergedLog(
                follows=route.follows,
                base=route.base.name if route.base else "",
                pieces=route.pieces,
                tail=replay or _bound(route, members),
            )
        )
    return tuple(merged)


def fetch(pieces: Iterable[WalSlice], where: WalLocator) -> Iterator[tuple[bytes, ...]]:
    """Yield the encoded entries of the slices in batches of a few megabytes. Raises RequorumError if one is unreadable."""
    for wal_slice in pieces:
        host, wal_dir = where(wal_slice.member)
        wal_dir = wal_slice.wal_dir or wal_dir
        first = wal_slice.first
        while first <= wal_slice.last:
            try:
                batch = host.call(wal.entries, wal_dir, first, wal_slice.last, AT_ONCE)
            except (EtcdFileError, OSError) as err:
                raise RequorumError(f"{wal_slice.member}: the WAL can no longer be read: {err}") from err
            if not batch:
                raise RequorumError(f"{wal_slice.member}: entry {first} in {wal_dir} can no longer be read")
            yield batch
            first += len(batch)


def brought(pieces: Iterable[WalSlice], where: WalLocator, most: int) -> tuple[bytes, ...] | None:
    """Return the encoded entries of the slices, or None if they exceed ``max_bytes``.

    Raises RequorumError if an entry is unreadable.
    """
    entries: list[bytes] = []
    size = 0
    for batch in fetch(pieces, where):
        entries += batch
        size += sum(map(len, batch))
        if size > most:
            return None
    return tuple(entries)


def _named(members: Sequence[MemberEvidence], name: str) -> MemberEvidence:
    return next(member for member in members if member.name == name)


def _exact(route: Route, members: Sequence[MemberEvidence], locate_wal: WalLocator) -> ReplayResult | None:
    """Simulate the replay on the base db's host. Return None if that is not possible."""
    base = route.base or _named(members, route.follows)
    if route.base is not None and not (base.readable_db and base.readable_db.status):
        return None
    host, wal_dir = locate_wal(base.name)
    if not host.has_python:
        return None
    own_ranges = tuple((wal_slice.first, wal_slice.last) for wal_slice in route.pieces if wal_slice.member == base.name)
    db = base.readable_db.path if route.base is not None and base.readable_db else ""
    try:
        fetched = brought([wal_slice for wal_slice in route.pieces if wal_slice.member != base.name], locate_wal, MOST)
        if fetched is None:
            return None
        replay = host.call(data_dir.replay, db, wal_dir, own_ranges, fetched, route.from_index)
    except RequorumError:
        return None
    return None if isinstance(replay, Unknown) or replay.to_index != route.to_index else replay


def _expect(route: Route, locate_wal: WalLocator) -> None:
    """Tell the base db's host which entries will be replayed, so that its next full read collects the keys they need."""
    peer_slices = [
        wal_slice for wal_slice in route.pieces if route.base is not None and wal_slice.member != route.base.name
    ]
    if route.base is None or not peer_slices or route.base.readable_db is None:
        return
    host, _ = locate_wal(route.base.name)
    with contextlib.suppress(RequorumError):
        if host.has_python and (entries := brought(peer_slices, locate_wal, MOST_EXPECTED)) is not None:
            host.call(data_dir.expect_replay, route.base.readable_db.path, entries)


def _bound(route: Route, members: Sequence[MemberEvidence]) -> ReplayResult:
    """Return an upper bound on the replay's result, counting every possible write as one revision."""
    writes = union()
    for wal_slice in route.pieces:
        member_wal = _named(members, wal_slice.member).wal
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
