"""Fetch the slices of a merged WAL, and simulate replaying them onto a base.

The simulation runs on the base's host. Entries contain cluster data, so this process only relays them between hosts in
memory. They are not written to disk.
"""

import contextlib
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

from requorum.base import interfaces
from requorum.base.errors import RequorumError
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc.records import KeyFilter
from requorum.etcd.protowire import WireError
from requorum.hosts import activity
from requorum.hosts.connection import Connection
from requorum.survey.compare import recorded
from requorum.survey.datafiles.files import as_archive
from requorum.survey.datafiles.workspace import UnpackedConnection
from requorum.survey.evidence.merge_plan import MergePlan
from requorum.survey.evidence.model import IndexRange, MergedWal, ReplayResult, Unknown, WalSlice, wal_of
from requorum.survey.evidence.ranges import count, union, within
from requorum.survey.evidence.wal_timeline import Disk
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
"""A function that maps the name of a member or WAL copy to its host and its WAL directory."""
OpenPath = Callable[[str, str], Connection]
"""A function that takes a host's name and a path, and returns a connection that can read that path."""


def locator(disks: Sequence[Disk], open_path: OpenPath) -> WalLocator:
    """Return a function that locates the WALs of ``disks``."""

    def locate_wal(name: str) -> tuple[Connection, str]:
        disk = _find_disk(disks, name)
        wal = wal_of(disk)
        wal_dir = wal.wal_dir if wal else ""
        return open_path(disk.host, wal_dir), wal_dir

    return locate_wal


def predict(
    plan: MergePlan, disks: Sequence[Disk], open_path: OpenPath, *, in_full: bool, simulated: bool = False
) -> MergedWal:
    """Return a plan's merged WAL, with the predicted result of replaying it.

    Without ``in_full``, the revision that a member's db or an empty store would reach is only an upper bound. Set
    ``simulated`` to learn which entries write, although the WAL archive has recorded the result.
    """
    replay, locate_wal = None, locator(disks, open_path)
    if plan.base and (archive := own_archive(plan.base.db.path, plan.slices, locate_wal)):
        if not simulated and plan.follows == plan.slices[0].member:
            replay = recorded.result_of(plan, archive, disks)
        key = "replay", plan.from_index, plan.to_index, plan.restore_bump
        replay = replay or archive.log.once(key, partial(_simulate_replay, plan, locate_wal, open_path))
        replay = replay and replace(replay, to_term=plan.to_term)
    elif in_full or (plan.base and not plan.base.member):
        replay = _simulate_replay(plan, locate_wal, open_path)
    else:
        _announce_replay(plan, locate_wal)
    return MergedWal(
        follows=plan.follows,
        base=plan.base.name if plan.base else "",
        pieces=plan.slices,
        tail=replay or _estimate_replay(plan, disks),
    )


def own_archive(
    db: str, slices: Sequence[WalSlice], locate_wal: WalLocator
) -> "interfaces.stores.ArchiveConnection | None":
    """Return the archive of the stored backup ``db``, if it supplies every entry. Neither of the two can change."""
    if len({part.member for part in slices}) != 1 or not has_archived(slices):
        return None
    archive = as_archive(locate_wal(slices[0].member)[0])
    return archive if archive and archive.backup == db else None


def fetch_batches(slices: Iterable[WalSlice], locate_wal: WalLocator) -> Iterator[tuple[bytes, ...]]:
    """Yield the encoded WAL entries in ``slices``, in batches. Raises RequorumError if an entry is unreadable."""
    for wal_slice in slices:
        host, wal_dir = locate_wal(wal_slice.member)
        wal_dir = wal_slice.wal_dir or wal_dir
        first = wal_slice.first
        if archive := as_archive(host):
            if not archive.log.has(first, wal_slice.last):
                raise RequorumError(f"{wal_slice.member}: {wal_slice.entries} in {wal_dir} can no longer be read")
            yield from archive.log.batches(first, wal_slice.last)
            continue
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


def has_archived(slices: Iterable[WalSlice]) -> bool:
    """Return whether some entries come from the WAL archive, and so may be too many to hold in memory."""
    return any(wal_slice.data_origin == "archive" for wal_slice in slices)


@dataclass(frozen=True, slots=True)
class Refetched:
    """Entries that are fetched again for each iteration."""

    slices: Sequence[WalSlice]
    locate_wal: WalLocator

    def __iter__(self) -> Iterator[Entry]:
        from requorum.survey.datafiles import native  # slow to import

        for batch in self.batches("simulate the replay"):
            yield from map(native.decode, batch)

    def required_keys(self) -> KeyFilter:
        """Return the keys that a simulation of the entries needs."""
        from requorum.survey.datafiles import native  # slow to import

        return native.required_keys(self.batches("list the keys in the WAL"))

    def batches(self, purpose: str) -> Generator[tuple[bytes, ...]]:
        """Yield the encoded entries, and show the progress."""
        count = sum(wal_slice.last - wal_slice.first + 1 for wal_slice in self.slices)
        with contextlib.ExitStack() as bar:
            advance, entry_bytes = None, 0
            for batch in fetch_batches(self.slices, self.locate_wal):
                entry_bytes = entry_bytes or sum(map(len, batch)) // len(batch)
                advance = advance or bar.enter_context(activity.transferring(purpose, count * entry_bytes))
                yield batch
                advance(len(batch) * entry_bytes)


def _find_disk(disks: Sequence[Disk], name: str) -> Disk:
    return next(disk for disk in disks if disk.name == name)


def _simulate_replay(plan: MergePlan, locate_wal: WalLocator, open_path: OpenPath) -> ReplayResult | None:
    """Simulate replaying a merged WAL, on the host that has the db. Return None if the simulation cannot run."""
    base = plan.base
    if base and base.member and not base.db.known_checked:
        return None
    local = base.member if base else plan.follows
    own_ranges = tuple((wal_slice.first, wal_slice.last) for wal_slice in plan.slices if wal_slice.member == local)
    try:
        host, wal_dir = (open_path(base.host, base.db.path), "") if base and not local else locate_wal(local)
        if not host.has_python:
            return None
        if base and isinstance(host, UnpackedConnection) and has_archived(plan.slices):
            entries, last = Refetched(plan.slices, locate_wal), (plan.to_term, plan.to_index)
            return data_dir.replay_onto(
                host.local_path(base.db.path),
                entries,
                entries.required_keys(),
                plan.from_index,
                last,
                plan.restore_bump,
            )
        fetched = fetch_entries(
            [wal_slice for wal_slice in plan.slices if wal_slice.member != local], locate_wal, MAX_REPLAY_BYTES
        )
        if fetched is None:
            return None
        replay = host.call(
            data_dir.replay,
            base.db.path if base else "",
            wal_dir,
            own_ranges,
            fetched,
            plan.from_index,
            plan.restore_bump,
        )
    except (RequorumError, EtcdFileError, WireError):
        return None
    return None if isinstance(replay, Unknown) or replay.to_index != plan.to_index else replay


def _announce_replay(plan: MergePlan, locate_wal: WalLocator) -> None:
    """Tell a db's host in advance which WAL entries will be replayed onto the db.

    The host then collects the keys that those entries use during its next full read of the db, which saves a second
    read.
    """
    peer_slices = [
        wal_slice for wal_slice in plan.slices if plan.base is not None and wal_slice.member != plan.base.name
    ]
    if plan.base is None or not peer_slices:
        return
    host, _ = locate_wal(plan.base.name)
    with contextlib.suppress(RequorumError):
        if host.has_python and (entries := fetch_entries(peer_slices, locate_wal, MAX_PREFETCH_BYTES)) is not None:
            host.call(data_dir.expect_replay, plan.base.db.path, entries)


def _estimate_replay(plan: MergePlan, disks: Sequence[Disk]) -> ReplayResult:
    """Estimate the result of replaying a merged WAL.

    Every possible write is assumed to succeed, so the revision and the number of writes are upper bounds.
    """
    writes = union()
    for wal_slice in plan.slices:
        member_wal = wal_of(_find_disk(disks, wal_slice.member))
        assert member_wal
        classified = within(member_wal.possible_writes, wal_slice.first, wal_slice.last)
        unclassified = within(
            [IndexRange(first=wal_slice.first, last=wal_slice.last)],
            wal_slice.first,
            min(wal_slice.last, member_wal.classified_above),
        )
        uncertain = within(member_wal.unreadable, wal_slice.first, wal_slice.last)
        writes = union(writes, classified, unclassified, uncertain)
    base = plan.base.db if plan.base else None
    start = 1 if base is None else base.last_revision + plan.restore_bump if plan.restore_bump else base.revision
    return ReplayResult(
        from_index=plan.from_index,
        to_index=plan.to_index,
        to_term=plan.to_term,
        revision=start + count(writes),
        writes=writes,
        doubts=(data_dir.UPPER_BOUND_DOUBT,),
        restore_bump=plan.restore_bump,
    )
