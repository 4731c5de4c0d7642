"""Read a member's WAL and .snap files: the voters, the range of entries, and any reasons why etcd would not start."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import os
from collections.abc import Iterable, Sequence
from typing import Callable

from requorum.etcd import datadir, messages, spans, versions
from requorum.etcd.faults import Damage, EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc.dbfile import DbFacts, MemberRecord
from requorum.etcd.protowire import WireError
from requorum.etcd.raft import snapfile
from requorum.etcd.raft.snapfile import SnapFile
from requorum.etcd.replay import alignment, permissions, requests, simulate
from requorum.etcd.wal import chain, first_start, v2log, waldir
from requorum.etcd.wal.reading import SEGMENT_BYTES
from requorum.etcd.wal.waldir import Log
from requorum.survey.evidence.codes import LogRefusalCode
from requorum.survey.evidence.model import (
    MAX_COMPACTIONS,
    SHORT_END,
    Fault,
    IndexRange,
    LogEvidence,
    Peer,
    TermRange,
    TruncatedEntries,
    Unknown,
)
from requorum.survey.readers import causes, conf_changes

LOOK_BACK = 64
"""The number of entries before the consistent index to compare with the db's last records."""


def index_ranges(indexes: Iterable[int]) -> tuple[IndexRange, ...]:
    """Group sorted indexes into contiguous ranges."""
    return tuple(IndexRange(first=first, last=last) for first, last in spans.merged_in_order((n, n) for n in indexes))


def possible_writes(entries: Sequence[Entry]) -> tuple[IndexRange, ...]:
    """Return the index ranges of the entries that may add a revision."""
    return index_ranges(simulate.possible_writes(entries))


def to_fault(damage: Damage) -> Fault:
    """Convert a file reader's damage report to a :class:`Fault`."""
    return Fault(
        path=damage.path, offset=damage.offset, kind=damage.kind, detail=damage.detail, index=damage.index or 0
    )


def read_entries(wal_dir: str, first: int, last: int, max_bytes: int) -> tuple[bytes, ...]:
    """Return the encoded entries ``first`` to ``last``, stopping at an unreadable entry or after about ``max_bytes``."""
    until = first if max_bytes < SEGMENT_BYTES else last  # a long WAL is fetched in many small batches
    wal = waldir.read_log(wal_dir, from_index=first, keep_after=first - 1, until=until)
    if wal.hard_state and first <= wal.hard_state.commit and wal.segments[-1].first_index > wal.hard_state.commit:
        last = min(last, wal.hard_state.commit)  # a segment that was skipped may replace the later ones
    encoded, size = [], 0
    for index in range(first, last + 1):
        entry = wal.planned_entry(index)
        if entry is None or size > max_bytes:
            break
        encoded.append(messages.encode_entry(entry))
        size += len(encoded[-1])
    return tuple(encoded)


def read(
    layout: datadir.Layout, facts: DbFacts | None, *, in_full: bool, key: bytes = b"", live: bool = False
) -> tuple[Log | None, LogEvidence | Unknown]:
    """Return a member's parsed WAL and the evidence derived from it.

    Reading starts at the newest usable .snap file or, with ``in_full``, at the start of the WAL. ``key`` is used to
    hash the entries. Set ``live`` if a running etcd may be writing to the WAL.
    """
    consistent = facts.consistent_index if facts else 0
    keep_after = max(consistent - LOOK_BACK, 0)
    snaps: tuple[SnapFile, ...] = ()
    snap_damage: tuple[Damage, ...] = ()
    with contextlib.suppress(EtcdFileError):  # the db's evidence already reports a missing directory
        snaps, snap_damage = snapfile.read_snaps(layout.snap_dir)
    try:
        in_full = in_full or facts is None or bool(facts.damage)  # an older base may need the earlier entries
        newest = min(snaps[0].index, consistent or snaps[0].index) if snaps and not in_full else 0
        read_wal, wal_dir = functools.partial(waldir.read_log, key=key, live=live), layout.wal_dir
        wal = read_wal(wal_dir, from_index=newest, keep_after=keep_after)
        before, cut_off, end = _before_repair(wal, read_wal, keep_after) if not live else (None, None, wal.end)
        if before is not None:
            wal, newest = before, 0
            wal_dir, end = wal.wal_dir, wal.end
        start = _start_snap(wal, snaps, facts)
        if newest and start is None:
            wal = read_wal(wal_dir, keep_after=keep_after)
            start = _start_snap(wal, snaps, facts)
        if keep_after >= wal.last[1] > 0:
            # The db is ahead of the WAL, so load the WAL's last entries to compare them with the db's last records.
            keep_after = max(wal.last[1] - LOOK_BACK - min(consistent - wal.last[1], alignment.MAX_REVISIONS), 0)
            wal = read_wal(wal_dir, from_index=newest if start else 0, keep_after=keep_after)
    except EtcdFileError as err:
        return None, causes.unknown_of(err)
    loaded = [wal.entries[index] for index in sorted(wal.entries)]
    if facts is None and v2log.is_v2_only(loaded):
        return None, Unknown(code="invalid", unknown=f"{layout.wal_dir}: {v2log.UNSUPPORTED_MESSAGE}")
    evidence = describe(wal, loaded, start, facts)
    if before is not None:
        message = (
            f"etcd has truncated the WAL; the removed entries (up to entry {evidence.last_index}) are still in "
            f"{os.path.basename(wal_dir)}"
        )
        evidence = dataclasses.replace(
            evidence,
            refusals=(message, *evidence.refusals),
            refusal_codes=("wal-truncated-by-etcd", *evidence.refusal_codes),
        )
    return wal, dataclasses.replace(
        evidence,
        wal_dir=wal_dir,
        commit=max(evidence.commit, _snap_index_ahead_of_wal(layout, wal, snaps)),
        end=end,
        faults=(*evidence.faults, *map(to_fault, snap_damage)),
        classified_above=keep_after,
        cut_off=cut_off,
    )


def describe(wal: Log, loaded: list[Entry], start: SnapFile | None = None, facts: DbFacts | None = None) -> LogEvidence:
    """Return what a log shows by itself. ``loaded`` are its entries in order, and ``start`` is the .snap file in use."""
    term, index = wal.last
    sets, peers = conf_changes.voter_sets(wal, start, facts)
    refusals = _refusals(wal, start, facts.consistent_index if facts else 0, has_db=facts is not None)
    enabled_at, users_changed_at = permissions.last_login_changes(loaded)
    return LogEvidence(
        wal_dir=wal.wal_dir,
        cluster_id=wal.cluster_id,
        member_id=wal.member_id,
        runs=_term_ranges(wal.runs),
        uncertain=_term_ranges(wal.uncertain),
        overwritten_writes=tuple(entries[0].index for entries in wal.overwritten if possible_writes(entries)),
        last_term=term,
        last_index=index,
        commit=wal.hard_state.commit if wal.hard_state else 0,
        end=wal.end,
        reads_from=start.index if start else 0,
        refusals=tuple(refusals.values()),
        refusal_codes=tuple(refusals),
        voter_sets=sets,
        possible_writes=possible_writes(loaded),
        unreadable=tuple(IndexRange(first=first, last=last) for first, last in wal.unreadable.ranges),
        faults=tuple(map(to_fault, wal.damage)),
        classified_above=0,
        peers=peers,
        blank=_is_blank(wal),
        founders=conf_changes.initial_members(wal),
        born_term=_creation_term(wal),
        restored_at=waldir.restored_at(wal),
        compactions=compactions(loaded),
        shared_changes=shared_changes(loaded),
        auth_enabled_at=enabled_at,
        users_changed_at=users_changed_at,
        behind=wal.behind,
        first_start=first_start.first_start(wal),
    )


def _term_ranges(ranges: Iterable[waldir.TermRange]) -> tuple[TermRange, ...]:
    return tuple(TermRange(first=entries.first, last=entries.last, term=entries.term) for entries in ranges)


def _before_repair(
    wal: Log, read_wal: Callable[..., Log], keep_after: int
) -> tuple[Log | None, TruncatedEntries | None, str]:
    """Compare a WAL with the ``.wal.broken`` copies that etcd saved before truncating it. Return three values:

    1. The original WAL, if it has more entries and no client has written since the truncation. Otherwise None.
    2. The removed entries, if some were committed and clients have written since. Otherwise None.
    3. How the WAL file ends, for ``LogEvidence.end``. If both WALs have the same last entry, this describes the
    original.
    """
    copies = waldir.broken_copies(wal.wal_dir)
    truncated = wal.brimful and not any(copy.startswith(wal.segments[-1].path) for copy in copies)
    end = SHORT_END if truncated else wal.end
    for copy in reversed(copies):
        with contextlib.suppress(EtcdFileError):
            before = read_wal(copy, keep_after=keep_after)
            end_index = max([before.last[1], *(last for _, last in before.unreadable.ranges)], default=0)
            fork = _fork_point(wal, before)
            if not fork and (end_index <= wal.last[1] or before.last < wal.last):
                end = before.end if before.last == wal.last else end
                continue
            since = wal if keep_after < fork else read_wal(wal.wal_dir, from_index=fork, keep_after=fork - 1)
            if not fork or all(_is_internal(since.entries.get(index)) for index in range(fork, wal.last[1] + 1)):
                return dataclasses.replace(before, wal_dir=copy), None, end
            commit = before.hard_state.commit if before.hard_state else 0
            if fork <= commit:
                before = before if keep_after < fork else read_wal(copy, from_index=fork, keep_after=fork - 1)
                lost = [entry for index, entry in sorted(before.entries.items()) if index >= fork]
                holes = [
                    IndexRange(first=max(first, fork), last=last)
                    for first, last in before.unreadable.ranges
                    if last >= fork
                ]
                writes = len(simulate.possible_writes(lost)) + sum(hole.count for hole in holes)
                return None, TruncatedEntries(path=copy, fork=fork, last=end_index, writes=writes), end
    return None, None, end


def _fork_point(wal: Log, before: Log) -> int:
    """Return the first index at which a repaired WAL and the original (``before``) may have different terms, or 0.

    An unreadable entry in the original has a known term only if the nearest readable entries on both sides share that
    term.
    """
    indexes = [
        max(term_range.first, other.first)
        for term_range in wal.runs
        for other in before.runs
        if term_range.term != other.term and max(term_range.first, other.first) <= min(term_range.last, other.last)
    ]
    for first, last in before.unreadable.ranges if wal.last[0] > before.last[0] else ():
        term = before.term_at(first - 1)
        known = term is not None and term == before.term_at(last + 1)
        indexes += [
            max(term_range.first, first)
            for term_range in wal.runs
            if max(term_range.first, first) <= min(term_range.last, last) and not (known and term_range.term == term)
        ]
    return min(indexes, default=0)


def _is_internal(entry: Entry | None) -> bool:
    """Return whether an entry is known not to be a client's write."""
    if entry is None:
        return False
    if entry.type != messages.ENTRY_NORMAL or not entry.data:
        return True
    try:
        request = requests.request_of(entry)
    except WireError:
        return False
    return isinstance(request, requests.Other) and request.membership


def _is_blank(wal: Log) -> bool:
    """Return whether a WAL is complete from entry 1 and contains only bootstrap entries, with no client writes."""
    if not wal.runs or wal.runs[0].first != 1 or len(wal.entries) != wal.last[1]:
        return False
    if any(mark.index for mark in wal.marks):
        return False
    return all(_is_internal(entry) for entry in wal.entries.values())


def _creation_term(wal: Log) -> int:
    """Return the raft term in which a WAL was created, or 0 if its first segment is gone.

    The order of the first WAL records shows the term (``wal.Save`` in etcd). An initial or restored member writes
    entries first, in term 1. A member that joins later writes a hard state first, which contains the leader's term.
    """
    if wal.segments[0].seq:
        return 0
    with contextlib.suppress(EtcdFileError):
        for record in itertools.islice(waldir.records_of(wal.wal_dir), waldir.MAX_INITIAL_RECORDS):
            if record.type == chain.ENTRY:
                return 1
            if record.type == chain.STATE and record.sound:
                return messages.decode_hard_state(record.data).term
    return 0


def shared_changes(entries: list[Entry]) -> tuple[int, ...]:
    """Return the indexes of the last 1,024 entries that change the membership, the version or authentication."""
    indexes = []
    for entry in entries:
        with contextlib.suppress(WireError):
            request = requests.request_of(entry)
            if isinstance(request, requests.Other) and (request.membership or request.kind == "auth"):
                indexes.append(entry.index)
    return tuple(indexes[-1024:])


def compactions(entries: list[Entry]) -> tuple[int, ...]:
    """Return the target revisions of the compactions in ``entries``, in ascending order.

    Only the last ``MAX_COMPACTIONS`` revisions are returned.
    """
    revisions = []
    for entry in entries:
        with contextlib.suppress(WireError):
            request = requests.request_of(entry)
            if isinstance(request, requests.Compaction):
                revisions.append(request.revision)
    return tuple(sorted(set(revisions))[-MAX_COMPACTIONS:])


def _snap_index_ahead_of_wal(layout: datadir.Layout, wal: Log, snaps: tuple[SnapFile, ...]) -> int:
    """Detect a truncated WAL by comparing it with the newest .snap file.

    Return that file's index if the WAL has lost its last entries, and 0 otherwise.

    A member normally writes entries to the WAL before it writes the .snap file that covers them. The exception is a
    snapshot received from the leader, whose .snap file is saved first (``SaveSnap`` in etcdserver/storage.go). Such a
    snapshot can be recognized by its ``.snap.db`` file, which exists until the snapshot is applied.
    """
    index = snaps[0].index if snaps else 0
    received_db = os.path.join(layout.snap_dir, f"{index:016x}.snap.db")
    return index if index > wal.last[1] and not os.path.exists(received_db) else 0


def _start_snap(wal: Log, snaps: tuple[SnapFile, ...], facts: DbFacts | None) -> SnapFile | None:
    """Return the raft snapshot that etcd would load: the newest intact one that is recorded in the WAL and committed.

    Since etcd 3.7, the WAL's record is enough (etcdserver/bootstrap.go). Without a file, the path is empty. No older
    etcd opens a db of that storage version, and a newer one leaves it there until all members are upgraded.
    """
    if facts is not None and not versions.starts_from_snap_file(facts.storage_version):
        files = {(snap.index, snap.term): snap for snap in snaps}
        snaps = tuple(
            files.get((mark.index, mark.term))
            or SnapFile("", mark.index, mark.term, mark.conf_state or messages.ConfState())
            for mark in reversed(wal.marks)
            if mark.index
        )
    commit = wal.hard_state.commit if wal.hard_state else 0
    recorded = {(mark.index, mark.term) for mark in wal.marks if mark.index <= commit}
    return next((snap for snap in snaps if (snap.index, snap.term) in recorded), None)


def _refusals(wal: Log, start: SnapFile | None, consistent: int, *, has_db: bool) -> dict[LogRefusalCode, str]:
    """Return the reasons why etcd cannot or must not start from this WAL, keyed by code."""
    reasons: dict[LogRefusalCode, str] = {}
    begin = start.index if start else 0
    if begin == 0 and wal.segments[0].first_index > 1:
        reasons["snap-missing"] = "no .snap file is usable, and the WAL does not start at entry 1"
    elif start is not None and wal.segments[0].first_index > begin + 1:
        reasons["wal-starts-after-snap"] = f"the WAL lacks the entries that follow the .snap file at index {begin}"
    # Segments older than the .snap count too: etcd scans them all for snapshot markers (ValidSnapshotEntries in
    # wal.go).
    broken = [damage for damage in wal.damage if damage.kind != "torn"]
    if broken:
        damage = broken[0]
        entry_note = f" (entry {damage.index})" if damage.index else ""
        more = f" (and {len(broken) - 1} more)" if len(broken) > 1 else ""
        reasons["wal-damaged"] = (
            f"{os.path.basename(damage.path)} is damaged at byte {damage.offset}{entry_note}: {damage.detail}{more}"
        )
    if not wal.hard_state or not wal.cluster_id:
        reasons["wal-metadata-missing"] = "the WAL lacks its cluster id or its raft hard state"
    last = wal.readable_to(begin + 1)
    if not broken and last < wal.last[1]:
        reasons["wal-gap"] = f"WAL entries are missing after index {last}"
    if has_db and begin > consistent:
        reasons["snap-ahead-of-db"] = f"the newest .snap file (index {begin}) is ahead of the db (index {consistent})"
    if wal.last[1] < consistent:
        reasons["db-ahead-of-wal"] = (
            f"etcd would skip new writes as already applied: the WAL ends at index {wal.last[1]}, but the db is "
            f"at index {consistent}"
        )
    return reasons


def peer_of(member: MemberRecord) -> Peer:
    """Convert a member record from etcd's files to a :class:`Peer`."""
    return Peer(
        id=member.id,
        name=member.name,
        peer_urls=member.peer_urls,
        client_urls=member.client_urls,
        learner=member.learner,
    )
