"""Put the logs of several members together: ask for what is missing where the base lies, and simulate the replay there.

Which entries are taken from whose log is decided in :mod:`requorum.evidence.merge_plan`. Entries hold what was written, so
they go from member to member only, through this process's memory: nothing is written anywhere.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence

from requorum.errors import RequorumError
from requorum.etcdfiles.faults import EtcdFileError
from requorum.evidence import merge_plan
from requorum.evidence.merge_plan import Route
from requorum.evidence.model import (
    DbEvidence,
    Fork,
    IndexRange,
    LogEvidence,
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
"""So many bytes of entries are asked for in one call."""
MOST = 256 << 20
"""Bytes: more than that is not carried from host to host for a prediction; then the loss is a bound."""
MOST_EXPECTED = 1 << 20
"""Bytes: a quick survey brings no more to the host of a db, so that a full one reads it once only."""
MOST_BROUGHT = 6 * (64 << 20)
"""Bytes: a larger log is not brought to the host of a db that its own does not tell of. etcd keeps five WAL files of 64 MB
(``--max-wals``) and the one that it writes: one that reaches back to the first entry is rarely larger."""

WalLocator = Callable[[str], tuple[Connection, str]]
"""The host of a member, by the member's name, and its WAL dir there."""


def merge(
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    *,
    in_full: bool,
    without: Sequence[str] = (),
    forks: Sequence[Fork] = (),
) -> tuple[MergedLog, ...]:
    """The logs that are worth putting together; exact where every file was read in full, a bound otherwise. The dbs of
    members ``without`` are not built on."""
    found = []

    def where(name: str) -> tuple[Connection, str]:
        member = _named(members, name)
        return connection_of(member), member.wal.wal_dir if member.wal else member.wal_dir

    for route in merge_plan.routes(members, without, forks):
        tail = None
        if in_full:
            tail = _exact(route, members, where)
        else:
            _expect(route, where)
        found.append(
            MergedLog(
                follows=route.follows,
                base=route.base.name if route.base else "",
                pieces=route.pieces,
                tail=tail or _bound(route, members),
            )
        )
    return tuple(found)


def fetch(pieces: Iterable[WalSlice], where: WalLocator) -> Iterator[tuple[bytes, ...]]:
    """The entries of some pieces, encoded, a few megabytes at a time. Raises RequorumError when one cannot be had."""
    for piece in pieces:
        host, wal_dir = where(piece.member)
        wal_dir = piece.wal_dir or wal_dir
        first = piece.first
        while first <= piece.last:
            try:
                some = host.call(wal.entries, wal_dir, first, piece.last, AT_ONCE)
            except (EtcdFileError, OSError) as err:
                raise RequorumError(f"{piece.member}: its log cannot be read any more: {err}") from err
            if not some:
                raise RequorumError(f"{piece.member}: entry {first} of {wal_dir} cannot be read any more")
            yield some
            first += len(some)


def brought(pieces: Iterable[WalSlice], where: WalLocator, most: int) -> tuple[bytes, ...] | None:
    """The entries of some pieces, encoded; None where they are more than ``most`` bytes. Raises RequorumError when one cannot be
    had."""
    found: list[bytes] = []
    size = 0
    for some in fetch(pieces, where):
        found += some
        size += sum(map(len, some))
        if size > most:
            return None
    return tuple(found)


def _named(members: Sequence[MemberEvidence], name: str) -> MemberEvidence:
    return next(member for member in members if member.name == name)


def _exact(route: Route, members: Sequence[MemberEvidence], where: WalLocator) -> ReplayResult | None:
    """A simulated replay where the base lies; None where that cannot be done."""
    base = route.base or _named(members, route.follows)
    if route.base is not None and not (base.readable_db and base.readable_db.status):
        return None
    host, wal_dir = where(base.name)
    if not host.has_python:
        return None
    own = tuple((piece.first, piece.last) for piece in route.pieces if piece.member == base.name)
    db = base.readable_db.path if route.base is not None and base.readable_db else ""
    try:
        elsewhere = brought([piece for piece in route.pieces if piece.member != base.name], where, MOST)
        if elsewhere is None:
            return None
        tail = host.call(data_dir.replay, db, wal_dir, own, elsewhere, route.from_index)
    except RequorumError:
        return None
    return None if isinstance(tail, Unknown) or tail.to_index != route.to_index else tail


def _expect(route: Route, where: WalLocator) -> None:
    """Let the db that a route begins with be read in full with the replay in mind, should that come."""
    elsewhere = [piece for piece in route.pieces if route.base is not None and piece.member != route.base.name]
    if route.base is None or not elsewhere or route.base.readable_db is None:
        return
    host, _ = where(route.base.name)
    with contextlib.suppress(RequorumError):
        if host.has_python and (entries := brought(elsewhere, where, MOST_EXPECTED)) is not None:
            host.call(data_dir.expect_replay, route.base.readable_db.path, entries)


def _bound(route: Route, members: Sequence[MemberEvidence]) -> ReplayResult:
    """Every entry that may be a write is counted as one."""
    writes = union()
    for piece in route.pieces:
        log = _named(members, piece.member).log
        assert isinstance(log, LogEvidence)
        told = within(log.possible_writes, piece.first, piece.last)
        untold = within(
            [IndexRange(first=piece.first, last=piece.last)], piece.first, min(piece.last, log.classified_above)
        )
        writes = union(writes, told, minus(untold, told))
    base = route.base.db if route.base is not None else None
    return ReplayResult(
        from_index=route.from_index,
        to_index=route.to_index,
        to_term=route.to_term,
        revision=(base.revision if isinstance(base, DbEvidence) else 1) + count(writes),
        writes=writes,
        doubts=("counted without reading the whole db: guards, deletes and leases may make it less",),
    )
