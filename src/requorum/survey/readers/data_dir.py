"""Read a data dir or snapshot file without writing or locking anything. Damage is reported in the result, not raised."""

from __future__ import annotations

import contextlib
import datetime
import os
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from requorum.etcd import datadir, messages
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc import dbfile, restored, surviving_keys, usage
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.mvcc.records import KeyFilter, RevisionDigests
from requorum.etcd.mvcc.surviving_keys import SurvivorMatch
from requorum.etcd.mvcc.verify import DbScan
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import alignment, auth_bypass, provenance, simulate
from requorum.etcd.replay.provenance import Provenance, is_recreated_wal
from requorum.etcd.wal import waldir
from requorum.etcd.wal.hashes import EntryHashes
from requorum.etcd.wal.waldir import Log
from requorum.hosts.system import processes
from requorum.hosts.timeouts import composite, time_limit
from requorum.survey.evidence.model import (
    DbEvidence,
    DbStatus,
    IndexRange,
    LogEvidence,
    ProcessEvidence,
    ReplayResult,
    SnapshotEvidence,
    Unknown,
    WalAlignment,
)
from requorum.survey.readers import applied_index, cache, causes
from requorum.survey.readers import wal as wal_reader

UPPER_BOUND_DOUBT = (
    "this is an upper bound: the db was not read in full, so requorum cannot tell which transactions, deletes "
    "and lease operations incremented the revision"
)
_STATES: dict[str, RevisionDigests] = {}
"""Maps the path of each fully read db to the digests of its latest revisions."""
_HASHES: dict[str, EntryHashes] = {}
"""The entry hashes of each WAL that was read with a hash key, by directory."""
_FULL_READS: dict[tuple[str, str], tuple[Any, Any]] = {}
"""The result of each member's last full read, with the file metadata that shows whether it is still current."""


@time_limit(1800.0)
def read_member(
    data_dir: str, wal_dir: str, *, in_full: bool, inner: str = "member", key: bytes = b"", live: bool = False
) -> tuple[DbEvidence | Unknown, LogEvidence | Unknown, ReplayResult | Unknown]:
    """Return a member's db, its WAL, and the result of replaying the WAL onto the db.

    A full read is cached for as long as the files keep their inodes, sizes and timestamps. ``key`` is used to hash the
    entries for :func:`hash_sums`. Set ``live`` if a running etcd may be writing to the files.
    """
    layout = datadir.layout_of(data_dir, wal_dir, inner)
    stamps = _stamps(layout)
    if in_full and stamps and _FULL_READS.get((data_dir, wal_dir), (None,))[0] == stamps:
        cached: tuple[DbEvidence | Unknown, LogEvidence | Unknown, ReplayResult | Unknown] = _FULL_READS[
            data_dir, wal_dir
        ][1]
        return cached
    if in_full:
        _STATES.pop(layout.db, None)
    result = _read_member(layout, in_full=in_full, key=key, live=live)
    if in_full and stamps == _stamps(layout):
        _FULL_READS[data_dir, wal_dir] = stamps, result
    return result


def _stamps(layout: datadir.Layout) -> tuple[tuple[Any, ...], ...]:
    """Return the name, inode, size and timestamps of each of a member's files, or an empty tuple on any error."""
    stamps = []
    try:
        for directory in (layout.snap_dir, layout.wal_dir):
            with os.scandir(directory) as entries:
                for entry in entries:
                    info = entry.stat(follow_symlinks=False)
                    stamps.append(
                        (directory, entry.name, info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns)
                    )
    except OSError:
        return ()
    return tuple(sorted(stamps))


def _read_member(
    layout: datadir.Layout, *, in_full: bool, key: bytes, live: bool
) -> tuple[DbEvidence | Unknown, LogEvidence | Unknown, ReplayResult | Unknown]:
    facts, db_failure = _read_facts(layout.db)
    wal, wal_evidence = wal_reader.read(layout, facts, in_full=in_full, key=key, live=live)
    if facts is not None and wal is not None and not live and _is_replacement(facts, wal):
        text = (
            "the db is empty, but the WAL continues earlier data; etcd creates an empty db if the original is missing"
        )
        facts, db_failure = None, Unknown(code="empty", unknown=text)
        wal, wal_evidence = wal_reader.read(layout, None, in_full=in_full, key=key)
    remember_hashes(wal, wal_evidence)
    if facts is None:
        return (
            db_failure,
            wal_evidence,
            Unknown(code="undetermined", unknown="no db is available to replay the WAL onto"),
        )
    if wal is not None and is_recreated_wal(facts, wal, in_full=in_full):
        wal_evidence = Unknown(
            code="invalid",
            unknown=f"{wal.wal_dir}: the WAL was recreated, but the db is already at entry "
            f"{facts.consistent_index}; until the WAL reaches that index, etcd skips new writes as "
            "already applied and does not respond to clients",
        )
        wal = None
    if wal is None and _is_blank(facts):
        empty = Unknown(code="empty", unknown="the db is empty: etcd created it, but no cluster has written to it")
        return empty, wal_evidence, Unknown(code="undetermined", unknown="no db is available to replay the WAL onto")
    aligned = alignment.align_with_wal(facts, wal) if wal else None
    if wal is not None and aligned is None and _needs_earlier_entries(facts, wal):
        with contextlib.suppress(EtcdFileError):
            wal = waldir.read_log(wal.wal_dir, keep_after=0)
            aligned = alignment.align_with_wal(facts, wal)
    corrected_index = (
        aligned.index if aligned is not None and aligned.kind in (alignment.MOVED, alignment.UNCLEAR) else -1
    )
    if wal is not None and corrected_index >= 0:
        # The replay does not start at the consistent index, so it needs different entries and keys.
        try:
            wal = waldir.read_log(wal.wal_dir, keep_after=max(corrected_index - wal_reader.LOOK_BACK, 0))
        except EtcdFileError as err:
            wal, corrected_index = None, facts.consistent_index
            wal_evidence = causes.unknown_of(err)
    loaded = sorted(wal.entries.values(), key=lambda entry: entry.index) if wal else []
    try:
        verified = cache.read(layout.db, simulate.required_keys(loaded)) if in_full else None
    except EtcdFileError as err:
        return causes.unknown_of(err), wal_evidence, Unknown(code="undetermined", unknown="the db cannot be read")
    if verified is not None and verified.sound:
        _STATES[layout.db] = verified.digests
    applied_to = facts.consistent_index
    if corrected_index >= 0:
        applied_to = corrected_index
    elif wal is not None:
        applied_to = applied_index.applied_index(facts, wal, verified, aligned)
    db = db_evidence(facts, verified, applied_to, aligned)
    if wal is None:
        return db, wal_evidence, Unknown(code="undetermined", unknown="the member has no readable WAL")
    if facts.damage:
        return db, wal_evidence, Unknown(code="undetermined", unknown="the db is damaged")
    if aligned is not None and aligned.kind == alignment.UNCLEAR:
        return (
            db,
            wal_evidence,
            Unknown(code="undetermined", unknown="the db's last applied entry is uncertain"),
        )
    return db, wal_evidence, _replay_own_wal(facts, wal, verified, applied_to)


def remember_hashes(wal: Log | None, evidence: LogEvidence | Unknown) -> None:
    """Keep a WAL's entry hashes for :func:`hash_sums`."""
    if wal is not None and wal.hashes is not None and isinstance(evidence, LogEvidence):
        _HASHES[evidence.wal_dir] = wal.hashes


def hash_sums(wal_dir: str, ranges: tuple[tuple[int, int], ...]) -> tuple[int | None, ...]:
    """Return the sum of the entry hashes for each index range of a WAL.

    A sum is None if an entry in the range is damaged, or if the WAL was not read with a hash key.
    """
    hashes = _HASHES.get(wal_dir)
    return tuple(hashes.sum(first, last) if hashes is not None else None for first, last in ranges)


def rename_hashes(wal_dir: str, name: str) -> None:
    """Change the cache key of a WAL's entry hashes from ``wal_dir`` to ``name``."""
    _HASHES.pop(name, None)
    if wal_dir in _HASHES:
        _HASHES[name] = _HASHES.pop(wal_dir)


def states_at(db: str, revisions: tuple[int, ...]) -> tuple[tuple[int, int] | None, ...]:
    """Return the digests that the last full read of ``db`` cached for each of ``revisions``.

    The result contains None for each revision that is not in the cache.
    """
    states = _STATES.get(db)
    return tuple(states.at(revision) if states is not None else None for revision in revisions)


@time_limit(600.0)
def surviving_hashes(db: str, revision: int, key: str) -> bytes | None:
    """Return keyed hashes of the db's remaining records up to ``revision``, or None if the db is unreadable."""
    try:
        return surviving_keys.hash_survivors(db, revision, key)
    except EtcdFileError:
        return None


@time_limit(600.0)
def match_surviving(db: str, revision: int, key: str, hashes: bytes, *, whole: bool = False) -> SurvivorMatch | None:
    """Compare the keys of ``db`` at ``revision`` with those of another db. Return None if ``db`` is unreadable.

    ``hashes`` is the result of :func:`surviving_hashes` for the other db.
    """
    try:
        return surviving_keys.match_survivors(db, revision, key, hashes, complete=whole)
    except EtcdFileError:
        return None


@time_limit(1800.0)
def read_snapshot(path: str, host: str, *, in_full: bool) -> SnapshotEvidence:
    """Read a saved snapshot or a copied db file."""
    facts, failure = _read_facts(path)
    if facts is None:
        return SnapshotEvidence(path=path, host=host, db=failure)
    try:
        verified = cache.read(path) if in_full else None
    except EtcdFileError as err:
        return SnapshotEvidence(path=path, host=host, db=causes.unknown_of(err))
    if verified is not None and verified.sound:
        _STATES[path] = verified.digests
    return SnapshotEvidence(path=path, host=host, db=db_evidence(facts, verified, facts.consistent_index))


@time_limit(1800.0)
def fault_of_restored(path: str, snapshot: str, *, bump: int, meta_pages: bytes = b"") -> str:
    """Return how a restored db differs from its snapshot, or an empty string if they match."""
    return restored.describe_mismatch(path, snapshot, bump=bump, meta_pages=meta_pages)


def facts_before_restore(path: str, meta_pages: bytes) -> DbFacts:
    """Return the metadata of the snapshot that had ``meta_pages``, and was restored as ``path``."""
    with restored.BeforeRestore(path, meta_pages) as bolt:
        return dbfile.facts_of(bolt)


@time_limit(1800.0)
def grown_from(path: str, before: str, meta_pages: bytes = b"") -> bool:
    """Return whether the db at ``path`` is undamaged and contains everything in the db at ``before``.

    Return False unless this process has already read ``before`` in full.
    """
    try:
        return cache.known_sound(before) and restored.is_extension_of(path, before, meta_pages)
    except EtcdFileError:
        return False


@time_limit(600.0)
def written_since(db: str, wal_dir: str, revision: int) -> bool:
    """Return whether the db's records after ``revision`` match the writes of the newest entries in its WAL."""
    facts, _ = _read_facts(db)
    if facts is None:
        return False
    look_back = 4 * max(facts.revision - revision, 0) + wal_reader.LOOK_BACK
    begin = max(facts.consistent_index - look_back, 0)
    try:
        wal = waldir.read_log(wal_dir, from_index=begin + 1, keep_after=begin)
    except EtcdFileError:
        return False
    return provenance.matches_wal_since(facts, wal, revision)


@time_limit(600.0)
def provenance_of(
    db: str, wal_dir: str, *, begins_empty: bool, index_known: bool, peer_entries: tuple[bytes, ...], shared_index: int
) -> tuple[Provenance, WalAlignment | Unknown]:
    """Check a db's records against its own WAL and against ``peer_entries`` from another member's WAL.

    Return the result of the check, and the position in ``peer_entries`` at which the db's data ends. The position is
    computed only if ``wal_dir`` is empty, meaning that the member has no WAL.
    """
    no_alignment = Unknown(code="undetermined", unknown="the db has no accompanying WAL")
    facts, _ = _read_facts(db)
    try:
        wal = waldir.read_log(wal_dir, keep_after=1 << 62) if wal_dir else None
        entries = [messages.decode_entry(raw) for raw in peer_entries]
    except (EtcdFileError, WireError):
        return provenance.NOT_CHECKED, no_alignment
    if facts is None:
        return provenance.NOT_CHECKED, no_alignment
    aligned = (
        no_alignment
        if wal is not None
        else _alignment_evidence(applied_index.align_with_entries(facts, entries, begins_empty=True))
    )
    return provenance.check_provenance(facts, wal, begins_empty, index_known, entries, shared_index), aligned


@time_limit(600.0)
def align_with_entries(db: str, peer_entries: tuple[bytes, ...], *, begins_empty: bool) -> WalAlignment | Unknown:
    """Find the last entry in ``peer_entries`` that was applied to a db.

    ``peer_entries`` are consecutive, encoded entries from the end of another member's WAL. Set ``begins_empty`` if the
    store was empty before that WAL's first entry.
    """
    facts, failure = _read_facts(db)
    if facts is None:
        return failure
    try:
        return _alignment_evidence(
            applied_index.align_with_entries(
                facts, [messages.decode_entry(raw) for raw in peer_entries], begins_empty=begins_empty
            )
        )
    except WireError as err:
        return causes.unknown_of(err)


@composite
def read_process(directories: Sequence[str], port: int = 0) -> ProcessEvidence:
    """Return the processes that use these directories or, if there are none, the etcd that listens on ``port``."""
    holders = processes.find_holders([Path(directory) for directory in directories]) or (
        processes.find_listening_etcds(port) if port else ()
    )
    return ProcessEvidence(
        pids=tuple(holder.pid for holder in holders),
        commands=tuple(holder.command for holder in holders),
        ports=tuple(sorted({port for holder in holders for port in holder.ports})),
        locked=any(holder.locks for holder in holders),
    )


def disk_identity(layout: datadir.Layout) -> tuple[str, ...]:
    """Return a ``machine:device:inode`` id for a member's db and for each WAL segment, following symlinks."""
    try:
        machine = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        machine = os.uname().nodename
    file_ids = []
    for path in (layout.db, *(segment.path for segment in _segments(layout.wal_dir))):
        with contextlib.suppress(OSError):
            info = os.stat(path)
            file_ids.append(f"{machine}:{info.st_dev}:{info.st_ino}")
    return tuple(file_ids)


def _segments(wal_dir: str) -> list[waldir.Segment]:
    try:
        return waldir.segments_of(wal_dir)
    except EtcdFileError:
        return []


def _read_facts(path: str) -> tuple[DbFacts | None, Unknown]:
    try:
        return dbfile.read_facts(path), Unknown(code="skipped", unknown="")
    except EtcdFileError as err:
        return None, causes.unknown_of(err)


def _is_blank(facts: DbFacts) -> bool:
    """Return whether the db was never written to, as when etcd creates it in a wiped data dir and fails to start."""
    return not (facts.consistent_index or facts.members or facts.last_revision or facts.damage)


def _is_replacement(facts: DbFacts, wal: Log) -> bool:
    """Return whether a db has no data, although the WAL is not known to start from an empty store."""
    unused = not (facts.consistent_index or facts.last_revision or facts.damage)
    return unused and wal.last[1] > 0 and waldir.restored_at(wal) != 0


def db_evidence(
    facts: DbFacts, verified: DbScan | None, applied: int, aligned: alignment.WalAlignment | None = None
) -> DbEvidence:
    """Build a :class:`DbEvidence` from a db's metadata.

    The results of a full scan and of a comparison with the WAL are included if they are available.
    """
    checked: DbStatus | Unknown = Unknown(
        code="skipped", unknown="only the db's metadata was read; use `--verify` to read the whole db"
    )
    damage = facts.damage
    if verified is not None:
        damage = tuple(dict.fromkeys((*facts.damage, *verified.damage)))
        checked = DbStatus(
            hash=f"{verified.hash:x}",
            revision=verified.revision,
            total_keys=verified.total_keys,
            live_keys=verified.live_keys,
            total_size=verified.total_size,
            trailer=verified.sha256 is not None,
            gaps=tuple(IndexRange(first=first, last=last) for first, last in verified.gaps),
        )
    return DbEvidence(
        path=facts.path,
        modified=_modified_time(facts.path),
        file_size=facts.file_size,
        total_size=facts.total_size,
        revision=facts.revision,
        last_revision=facts.last_revision,
        bumped=facts.bumped,
        compact_revision=facts.compact_revision,
        consistent_index=facts.consistent_index,
        applied_index=applied,
        term=facts.term,
        peers=tuple(wal_reader.peer_of(member) for member in facts.members),
        removed=facts.removed,
        cluster_version=facts.cluster_version,
        storage_version=facts.storage_version,
        alarms=tuple(f"{alarm.kind} of member {alarm.member_id:x}" for alarm in facts.alarms),
        auth_enabled=facts.auth_enabled,
        saved_snapshot=facts.has_trailer,
        lacks_records=facts.lacks_records,
        checked=checked,
        faults=tuple(wal_reader.to_fault(fault) for fault in damage),
        footing=_alignment_evidence(aligned),
        configuration=(facts.conf_state.voters, facts.conf_state.learners) if facts.conf_state else ((), ()),
    )


def _alignment_evidence(aligned: alignment.WalAlignment | None) -> WalAlignment | Unknown:
    if aligned is None:
        return Unknown(code="undetermined", unknown="no WAL entry can be compared with the db")
    return WalAlignment(kind=aligned.kind, index=aligned.index, extra=aligned.extra, why=aligned.why)  # type: ignore[arg-type]


def _modified_time(path: str) -> str:
    written = datetime.datetime.fromtimestamp(os.stat(path).st_mtime, datetime.timezone.utc)
    return written.isoformat(sep=" ", timespec="seconds").replace("+00:00", " UTC")


def _needs_earlier_entries(facts: DbFacts, wal: Log) -> bool:
    """Return whether the WAL has earlier, unloaded entries that could show where the db's data ends."""
    loaded = [entry for entry in wal.entries.values() if entry.index <= facts.consistent_index]
    if facts.damage or facts.last_revision < 2 or not loaded or not simulate.possible_writes(loaded):
        return False
    return min(entry.index for entry in loaded) > wal.runs[0].first


def _replay_own_wal(facts: DbFacts, wal: Log, verified: DbScan | None, applied_to: int) -> ReplayResult | Unknown:
    last = wal.readable_to(applied_to + 1)
    entries: list[Entry] = [wal.entries[index] for index in range(applied_to + 1, last + 1) if index in wal.entries]
    if len(entries) != last - applied_to:
        return Unknown(code="undetermined", unknown="the WAL lacks the entries that follow the db's applied index")
    term = (wal.term_at(last) or facts.term) if last > applied_to else facts.term
    return _replay_entries(facts, entries, verified, applied_to, last, term)


@time_limit(600.0)
def expect_replay(db: str, peer_entries: tuple[bytes, ...]) -> None:
    """Prepare for a later :func:`replay` of ``peer_entries``, which are WAL entries from other members.

    The next full read of the db will also collect the etcd keys that those entries use.
    """
    with contextlib.suppress(WireError):
        cache.expect(db, simulate.required_keys([messages.decode_entry(raw) for raw in peer_entries]))


@time_limit(1800.0)
def replay(
    db: str,
    wal_dir: str,
    own_ranges: tuple[tuple[int, int], ...],
    peer_entries: tuple[bytes, ...],
    after: int,
    restore_bump: int = 0,
) -> ReplayResult | Unknown:
    """Simulate replaying the entries after index ``after`` onto a db, or onto an empty store if ``db`` is "".

    ``own_ranges`` are read from the local WAL, and ``peer_entries`` are encoded entries from other members. The db is
    read in full, unless a cached read has all the keys that the entries use (see :func:`expect_replay`).
    ``restore_bump`` is the ``--bump-revision`` with which the db was restored before those entries.
    """
    entries: dict[int, Entry] = {}
    try:
        if own_ranges:
            wal = waldir.read_log(wal_dir, from_index=min(own_ranges)[0], keep_after=after)
            wanted = {index for first, last in own_ranges for index in range(first, last + 1)}
            entries = {entry.index: entry for entry in map(wal.planned_entry, wanted) if entry}
        for raw in peer_entries:
            entry = messages.decode_entry(raw)
            entries[entry.index] = entry
        ordered = [entries[index] for index in sorted(entries)]
        if not ordered or [entry.index for entry in ordered] != [*range(after + 1, after + 1 + len(ordered))]:
            return Unknown(code="changed", unknown="the WALs changed during the survey")
        last = ordered[-1]
        if not db:
            outcome = simulate.Store(1, 0, {}, set()).predict(ordered)
            return ReplayResult(
                from_index=after,
                to_index=last.index,
                to_term=last.term,
                revision=outcome.revision,
                writes=wal_reader.index_ranges(outcome.writes),
                doubts=outcome.doubts,
                unchecked_deletion=auth_bypass.first_deletion(ordered) if outcome.doubts else 0,
            )
        return replay_onto(db, ordered, simulate.required_keys(ordered), after, (last.term, last.index), restore_bump)
    except (EtcdFileError, WireError) as err:
        return causes.unknown_of(err)


def replay_onto(
    db: str, entries: Iterable[Entry], wanted: KeyFilter, after: int, last: tuple[int, int], bump: int
) -> ReplayResult:
    """Simulate a replay that ends with the term and index ``last``. Raises EtcdFileError or WireError.

    ``entries`` may be iterated again, but need not be in memory. ``wanted`` selects the keys that they use.
    """
    verified = cache.read(db, wanted)
    facts = applied_index.after_bump(dbfile.read_facts(db), bump)
    return replace(_replay_entries(facts, entries, verified, after, last[1], last[0]), restore_bump=bump)


def _replay_entries(
    facts: DbFacts, entries: Iterable[Entry], verified: DbScan | None, applied_to: int, last: int, term: int
) -> ReplayResult:
    doubts: tuple[str, ...] = ()
    full = any(alarm.kind == "NOSPACE" for alarm in facts.alarms)
    if full:  # etcd rejects puts and may skip permission checks, so a simulation could count too few writes
        writes = simulate.possible_writes(entries)
        revision = facts.revision + len(writes)
    elif verified is not None and verified.sound:
        outcome = applied_index.store_of(facts, verified).predict(entries)
        revision, writes, doubts = outcome.revision, outcome.writes, outcome.doubts
    else:
        writes = simulate.possible_writes(entries)
        revision = facts.revision + len(writes)
        if not simulate.has_only_plain_puts(entries):
            doubts = (UPPER_BOUND_DOUBT,)
        if facts.auth_enabled:
            doubts += (simulate.AUTH_DOUBT,)
    if facts.auth_enabled and not writes:
        doubts = ()
    if full:
        doubts += ("a NOSPACE alarm is active, so etcd may have rejected some of the writes in the WAL",)
    return ReplayResult(
        from_index=applied_to,
        to_index=last,
        to_term=term,
        revision=revision,
        writes=wal_reader.index_ranges(writes),
        doubts=doubts,
        unchecked_deletion=auth_bypass.first_deletion(entries, facts) if doubts else 0,
    )


@time_limit(1800.0)
def read_usage(path: str) -> tuple[usage.Usage, ...]:
    """Return a breakdown of the space used in a db."""
    return usage.usage_of(path)
