"""A member's WAL and .snap files, read into evidence: who votes, how far it goes, and why etcd would not start from it."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import os
from collections.abc import Iterable, Sequence
from typing import Callable

from requorum.etcdfiles import datadir, messages
from requorum.etcdfiles.faults import Damage, EtcdFileError
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.mvcc.dbfile import DbFacts, MemberRecord
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.raft import snapfile
from requorum.etcdfiles.raft.snapfile import SnapFile
from requorum.etcdfiles.replay import alignment, auth, requests, simulate
from requorum.etcdfiles.wal import chain, v2log, waldir
from requorum.etcdfiles.wal.waldir import Log
from requorum.evidence.codes import LogRefusalCode
from requorum.evidence.model import (
    MOST_COMPACTIONS,
    SHORT,
    CutOff,
    Fault,
    IndexRange,
    LogEvidence,
    Peer,
    TermRange,
    Unknown,
)
from requorum.survey.readers import causes, conf_changes

LOOK_BACK = 64
"""How many entries below the consistent index are compared with the db's last records."""


def runs_of(indexes: Iterable[int]) -> tuple[IndexRange, ...]:
    """Sorted indexes as runs."""
    out: list[list[int]] = []
    for index in indexes:
        if out and out[-1][1] == index - 1:
            out[-1][1] = index
        else:
            out.append([index, index])
    return tuple(IndexRange(first=first, last=last) for first, last in out)


def possible_writes(entries: Sequence[Entry]) -> tuple[IndexRange, ...]:
    """The entries that could each add a revision."""
    return runs_of(simulate.count_at_most(entries))


def fault(damage: Damage) -> Fault:
    """Damage as evidence."""
    return Fault(
        path=damage.path, offset=damage.offset, kind=damage.kind, detail=damage.detail, index=damage.index or 0
    )


def entries(wal_dir: str, first: int, last: int, at_most: int) -> tuple[bytes, ...]:
    """Encoded entries from ``first`` on, up to ``last`` or about ``at_most`` bytes; none where ``first`` cannot be read."""
    log = waldir.read_log(wal_dir, from_index=first, keep_after=first - 1)
    found, size = [], 0
    for index in range(first, last + 1):
        if index not in log.entries or size > at_most:
            break
        found.append(messages.encode_entry(log.entries[index]))
        size += len(found[-1])
    return tuple(found)


def read(
    layout: datadir.Layout, facts: DbFacts | None, *, in_full: bool, key: bytes = b"", live: bool = False
) -> tuple[Log | None, LogEvidence | Unknown]:
    """The log, and what it says; from the newest usable .snap on, or from its beginning when it is read in full.

    Its entries are hashed under a ``key``. ``live``: an etcd that runs may be writing it.
    """
    consistent = facts.consistent_index if facts else 0
    keep = max(consistent - LOOK_BACK, 0)
    snaps: tuple[SnapFile, ...] = ()
    snap_damage: tuple[Damage, ...] = ()
    with contextlib.suppress(EtcdFileError):  # the folder is missing: the db's evidence says so
        snaps, snap_damage = snapfile.read_snaps(layout.snap_dir)
    try:
        newest = min(snaps[0].index, consistent or snaps[0].index) if snaps and not in_full else 0
        whole, wal_dir = functools.partial(waldir.read_log, key=key, live=live), layout.wal_dir
        log = whole(wal_dir, from_index=newest, keep_after=keep)
        before, cut_off, end = _before_repair(log, whole, keep) if not live else (None, None, log.end)
        if before is not None:
            log, newest = before, 0
            wal_dir, end = log.wal_dir, log.end
        start = _start_snap(log, snaps)
        if newest and start is None:
            log = whole(wal_dir, keep_after=keep)
            start = _start_snap(log, snaps)
        if keep >= log.last[1] > 0:
            # The db's index lies behind the log's end: what the log ends with is compared with the db's last records.
            keep = max(log.last[1] - LOOK_BACK - min(consistent - log.last[1], alignment.DEEPEST), 0)
            log = whole(wal_dir, from_index=newest if start else 0, keep_after=keep)
    except EtcdFileError as err:
        return None, causes.unknown_of(err)
    near = [log.entries[index] for index in sorted(log.entries)]
    if facts is None and v2log.is_all_there_is(near):
        return None, Unknown(code="invalid", unknown=f"{layout.wal_dir}: {v2log.WHAT}")
    term, index = log.last
    sets, peers = conf_changes.voter_sets(log, start, facts)
    commit = max(log.hard_state.commit if log.hard_state else 0, _applied_once(layout, log, snaps))
    refusals = _refusals(log, start, consistent, db_there=facts is not None)
    if before is not None:
        cut = f"etcd has cut it: {os.path.basename(wal_dir)} holds what came behind, up to entry {index}"
        refusals = {"wal-truncated-by-etcd": cut, **refusals}
    enabled_at, users_changed_at = auth.last_changes(near)
    return log, LogEvidence(
        wal_dir=wal_dir,
        cluster_id=log.cluster_id,
        member_id=log.member_id,
        runs=tuple(TermRange(first=run.first, last=run.last, term=run.term) for run in log.runs),
        last_term=term,
        last_index=index,
        commit=commit,
        end=end,
        reads_from=start.index if start else 0,
        refusals=tuple(refusals.values()),
        refusal_codes=tuple(refusals),
        voter_sets=sets,
        possible_writes=possible_writes(near),
        unreadable=tuple(IndexRange(first=first, last=last) for first, last in log.unreadable.runs),
        faults=tuple(fault(damage) for damage in (*log.damage, *snap_damage)),
        classified_above=keep,
        peers=peers,
        blank=_blank(log),
        founders=conf_changes.founders(log),
        born_term=_born_term(log),
        restored_at=waldir.restored_at(log),
        compactions=compactions(near),
        shared_changes=shared_changes(near),
        auth_enabled_at=enabled_at,
        users_changed_at=users_changed_at,
        cut_off=cut_off,
        behind=log.behind,
    )


def _before_repair(log: Log, whole: Callable[..., Log], keep: int) -> tuple[Log | None, CutOff | None, str]:
    """The log as it was before etcd's own repair cut it, where that is the one to go by: it holds more, and the log has gone
    on without a client's write, if at all. Else what was cut off, where the log has gone on differently since. And how the log
    ended before, where it has not gone on at all: its end is what the damage left, however clean it is now."""
    copies = waldir.broken_copies(log.wal_dir)
    cut = log.brimful and not any(copy.startswith(log.segments[-1].path) for copy in copies)
    end = SHORT if cut else log.end
    for copy in reversed(copies):
        with contextlib.suppress(EtcdFileError):
            before = whole(copy, keep_after=keep)
            ends = max([before.last[1], *(last for _, last in before.unreadable.runs)], default=0)
            fork = _parting(log, before)
            if not fork and (ends <= log.last[1] or before.last < log.last):
                end = before.end if before.last == log.last else end
                continue
            since = log if keep < fork else whole(log.wal_dir, from_index=fork, keep_after=fork - 1)
            if not fork or all(_no_clients(since.entries.get(index)) for index in range(fork, log.last[1] + 1)):
                return dataclasses.replace(before, wal_dir=copy), None, end
            commit = before.hard_state.commit if before.hard_state else 0
            if fork <= commit:
                before = before if keep < fork else whole(copy, from_index=fork, keep_after=fork - 1)
                lost = [entry for index, entry in sorted(before.entries.items()) if index >= fork]
                holes = [
                    IndexRange(first=max(first, fork), last=last)
                    for first, last in before.unreadable.runs
                    if last >= fork
                ]
                writes = len(simulate.count_at_most(lost)) + sum(run.count for run in holes)
                return None, CutOff(path=copy, fork=fork, last=ends, writes=writes), end
    return None, None, end


def _parting(log: Log, before: Log) -> int:
    """The first entry at which two readings of a log have different terms; 0 where they have not.

    An entry that cannot be read has the term of those around it, where these have the same. Otherwise they may part at any.
    """
    indexes = [
        max(run.first, other.first)
        for run in log.runs
        for other in before.runs
        if run.term != other.term and max(run.first, other.first) <= min(run.last, other.last)
    ]
    for first, last in before.unreadable.runs if log.last[0] > before.last[0] else ():
        term = before.term_at(first - 1)
        known = term is not None and term == before.term_at(last + 1)
        indexes += [
            max(run.first, first)
            for run in log.runs
            if max(run.first, first) <= min(run.last, last) and not (known and run.term == term)
        ]
    return min(indexes, default=0)


def _no_clients(entry: Entry | None) -> bool:
    """Whether an entry is known to be nobody's write."""
    if entry is None:
        return False
    if entry.type != messages.ENTRY_NORMAL or not entry.data:
        return True
    try:
        request = requests.request_of(entry)
    except WireError:
        return False
    return isinstance(request, requests.Other) and request.membership


def _blank(log: Log) -> bool:
    """Whether a log holds nothing but its bootstrap: from its first entry on, whole, and no client wrote any of it."""
    if not log.runs or log.runs[0].first != 1 or len(log.entries) != log.last[1]:
        return False
    if any(mark.index for mark in log.marks):
        return False
    return all(_no_clients(entry) for entry in log.entries.values())


def _born_term(log: Log) -> int:
    """The term in which a log was begun: 1 where its first entries are its own, the term of its first hard state where that comes
    before them; 0 where its first file is gone.

    Who founds a cluster (or is restored) writes the members' entries with its first hard state, entries first (etcd, wal.Save):
    of term 1, or of a later one that it has just heard of, if the others were quicker. Who joins has no entries before it has
    heard of the leader's term, and answered.
    """
    if log.segments[0].seq:
        return 0
    with contextlib.suppress(EtcdFileError):
        for record in itertools.islice(waldir.records_of(log.wal_dir), waldir.BEGINNING):
            if record.type == chain.ENTRY:
                return 1
            if record.type == chain.STATE and record.sound:
                return messages.decode_hard_state(record.data).term
    return 0


def shared_changes(entries: list[Entry]) -> tuple[int, ...]:
    """The entries that change members, versions or users."""
    indexes = []
    for entry in entries:
        with contextlib.suppress(WireError):
            request = requests.request_of(entry)
            if isinstance(request, requests.Other) and (request.membership or request.what == "auth"):
                indexes.append(entry.index)
    return tuple(indexes[-1024:])


def compactions(entries: list[Entry]) -> tuple[int, ...]:
    """The revisions to which entries compact."""
    revisions = []
    for entry in entries:
        with contextlib.suppress(WireError):
            request = requests.request_of(entry)
            if isinstance(request, requests.Compaction):
                revisions.append(request.revision)
    return tuple(sorted(set(revisions))[-MOST_COMPACTIONS:])


def _applied_once(layout: datadir.Layout, log: Log, snaps: tuple[SnapFile, ...]) -> int:
    """The entry that a .snap shows to have been applied here, where the log ends before it: it was cut, or put back. 0 for none.

    A member writes its .snap after the entries that it covers. Only one that it was sent comes before all else, and the db that
    was sent with it lies beside it until it is taken (etcd, etcdserver/storage.go: SaveSnap).
    """
    index = snaps[0].index if snaps else 0
    sent = os.path.join(layout.snap_dir, f"{index:016x}.snap.db")
    return index if index > log.last[1] and not os.path.exists(sent) else 0


def _start_snap(log: Log, snaps: tuple[SnapFile, ...]) -> SnapFile | None:
    """The .snap that etcd would load: the newest whole one that the WAL names and the commit index covers."""
    commit = log.hard_state.commit if log.hard_state else 0
    named = {(mark.index, mark.term) for mark in log.marks if mark.index <= commit}
    return next((snap for snap in snaps if (snap.index, snap.term) in named), None)


def _refusals(log: Log, start: SnapFile | None, consistent: int, *, db_there: bool) -> dict[LogRefusalCode, str]:
    """Why etcd would not start from this log, or must not be let."""
    reasons: dict[LogRefusalCode, str] = {}
    begin = start.index if start else 0
    if begin == 0 and log.segments[0].first_index > 1:
        reasons["snap-missing"] = "no .snap file can be used, and the log does not reach back to its start"
    elif start is not None and log.segments[0].first_index > begin + 1:
        reasons["wal-starts-after-snap"] = f"the log does not reach back to the .snap file at index {begin}"
    # Also in files that are older than the .snap: etcd looks through all for their marks (wal.go, ValidSnapshotEntries).
    broken = [damage for damage in log.damage if damage.kind != "torn"]
    if broken:
        damage = broken[0]
        where = f" (entry {damage.index})" if damage.index else ""
        more = f", and {len(broken) - 1} more" if len(broken) > 1 else ""
        reasons["wal-damaged"] = (
            f"{os.path.basename(damage.path)} is damaged at byte {damage.offset}{where}: {damage.detail}{more}"
        )
    if not log.hard_state or not log.cluster_id:
        reasons["wal-metadata-missing"] = "the log names no cluster or no vote"
    last = log.readable_to(begin + 1)
    if not broken and last < log.last[1]:
        reasons["wal-gap"] = f"entries are missing behind index {last}"
    if db_there and begin > consistent:
        reasons["snap-ahead-of-db"] = f"the newest .snap file (index {begin}) is ahead of the db (index {consistent})"
    if log.last[1] < consistent:
        reasons["db-ahead-of-wal"] = (
            f"it would swallow writes: the log ends at index {log.last[1]}, the db is at {consistent} already"
        )
    return reasons


def peer_of(member: MemberRecord) -> Peer:
    """A recorded member as evidence."""
    return Peer(
        id=member.id,
        name=member.name,
        peer_urls=member.peer_urls,
        client_urls=member.client_urls,
        learner=member.learner,
    )
