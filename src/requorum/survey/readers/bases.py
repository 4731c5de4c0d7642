"""Read the parts of a recovery source that are outside the members' data dirs. Runs on the hosts."""

from __future__ import annotations

import dataclasses
import itertools
import os

from requorum.etcd import datadir, messages
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import alignment, overlap, requests, simulate
from requorum.etcd.replay.overlap import Overlap, References
from requorum.etcd.wal import waldir
from requorum.hosts.timeouts import time_limit
from requorum.survey.evidence.model import LogEvidence, Unknown
from requorum.survey.readers import applied_index, cache, causes, data_dir
from requorum.survey.readers import wal as wal_reader

MIN_INFERRED_BUMP = 1000
"""A smaller difference in revisions suggests that the cluster was restored from a later snapshot, and not a bump."""
MAX_BUMPS_TRIED = 5
MAX_EXAMPLES = 3
MAX_EXAMPLE_RECORDS = 20_000
MAX_KEY_LENGTH = 60


@time_limit(600.0)
def read_wal_copy(wal_dir: str, key: bytes) -> LogEvidence | Unknown:
    """Read a whole WAL, named by its directory or by a file. ``key`` is used to hash the entries."""
    layout = datadir.layout_of(os.path.dirname(wal_dir), wal_dir, "")
    # A file is read like a live WAL, so that the reader does not look for `.wal.broken` copies below it.
    wal, evidence = wal_reader.read(layout, None, in_full=True, key=key, live=waldir.is_wal_file(wal_dir))
    data_dir.remember_hashes(wal, evidence)
    return evidence


@time_limit(600.0)
def read_live_wal(directory: str, wal_dir: str) -> LogEvidence | Unknown:
    """Read the whole WAL of the member that runs on the data dir ``directory``."""
    layout = datadir.layout_of(directory, wal_dir)
    try:
        return wal_reader.read(layout, dbfile.read_facts(layout.db), in_full=True, live=True)[1]
    except EtcdFileError as err:
        return causes.unknown_of(err)


@time_limit(1800.0)
def compare_with_entries(
    db: str, index: int, encoded: tuple[bytes, ...], *, begins_empty: bool, bump: int = 0
) -> tuple[Overlap, References] | Unknown:
    """Test whether a db's data ends at entry ``index`` of a WAL.

    ``encoded`` are the entries around that index, in order. Only those up to the index may have gaps. ``bump`` is
    the ``--bump-revision`` with which the db was restored at that index.
    """
    try:
        facts = dataclasses.replace(dbfile.read_facts(db), consistent_index=index)
        entries = [requests.decoded(messages.decode_entry(raw)) for raw in encoded]
        before = {entry.index: entry for entry in entries if entry.index <= index}
        result = overlap.compare_records(facts, before, index, begins_empty=begins_empty)
        after = entries[len(before) :]
        idle = [entry for entry in before.values() if entry.index > result.last_write]
        conditional = facts.auth_enabled or not simulate.has_only_plain_puts(entries)
        if result.contradiction or not (conditional or simulate.possible_writes(idle)):
            return result, References()
        scan = cache.read(db, simulate.required_keys(entries))
        if not scan.sound:
            return Unknown(code="invalid", unknown="the db is damaged")
        store = applied_index.store_of(applied_index.after_bump(facts, bump), scan)
        if not facts.alarms and (unapplied := overlap.find_unapplied(store, before, index)):
            return overlap.missing_write(unapplied), References()
        if not facts.alarms and len(idle) == index - result.last_write:
            applied = applied_index.index_before_missing_write(facts, before, scan, result.last_write)
            if applied < index:
                return overlap.missing_write(applied + 1), References()
        return result, overlap.count_references(store, after, bump)
    except (EtcdFileError, BadPage, WireError) as err:
        return causes.unknown_of(err)


@time_limit(1800.0)
def infer_bump(db: str, encoded: tuple[bytes, ...]) -> int:
    """Return the ``--bump-revision`` that best explains the revisions that a restored cluster's entries refer to.

    ``encoded`` are the first entries after the restore of ``db``. Return 0 if they fit best without a bump.
    """
    try:
        entries = [messages.decode_entry(raw) for raw in encoded]
        if not any(map(overlap.expected_revisions, entries)):
            return 0
        facts, scan = dbfile.read_facts(db), cache.read(db, simulate.required_keys(entries))
    except (EtcdFileError, BadPage, WireError):
        return 0

    def agreement(bump: int) -> tuple[int, int]:
        references = overlap.count_references(
            applied_index.store_of(applied_index.after_bump(facts, bump), scan), entries, bump
        )
        # A client that lost a race expects an earlier revision, so it suggests a bump that is too low.
        return references.to_replay - references.to_future - references.misplaced, -references.newer

    offsets = overlap.revision_offsets(applied_index.store_of(facts, scan), entries)
    bumps = [offset + facts.revision - facts.last_revision for offset in offsets if offset >= MIN_INFERRED_BUMP]
    return max([0, *bumps[:MAX_BUMPS_TRIED]], key=agreement)


@time_limit(1800.0)
def count_reused_revisions(db: str, encoded: tuple[bytes, ...]) -> int:
    """Count the revisions of a db that the entries after a restore wrote again. Return 0 if the db is unreadable."""
    try:
        entries = [messages.decode_entry(raw) for raw in encoded]
        store = applied_index.store_of(dbfile.read_facts(db), cache.read(db, simulate.required_keys(entries)))
        return overlap.count_reused_revisions(store, entries)
    except (EtcdFileError, BadPage, WireError):
        return 0


@time_limit(600.0)
def example_keys(db: str, revision: int) -> tuple[str, ...]:
    """Return printable names of a few keys that were written after ``revision``, preferring new keys."""
    existed: dict[bytes, bool] = {}
    try:
        with Bolt(db) as bolt:
            bucket = bolt.bucket(b"key")
            for item in itertools.islice(bolt.backwards(bucket) if bucket is not None else (), MAX_EXAMPLE_RECORDS):
                if dbfile.parse_revision(item.key)[0] <= revision:
                    break
                if item.value:
                    record = messages.decode_key_value(item.value)
                    existed.setdefault(record.key, record.create_revision <= revision)
    except (EtcdFileError, BadPage, WireError):
        return ()
    return tuple(repr(key[:MAX_KEY_LENGTH])[1:] for key in sorted(existed, key=existed.__getitem__)[:MAX_EXAMPLES])


@time_limit(600.0)
def find_last_write(db: str, encoded: tuple[bytes, ...], *, begins_empty: bool) -> int:
    """Return the one entry that wrote a db's latest revision, whatever the db's consistent index says, or 0."""
    try:
        entries = [messages.decode_entry(raw) for raw in encoded]
        return alignment.find_last_write(dbfile.read_facts(db), entries, begins_empty=begins_empty)
    except (BadPage, WireError, EtcdFileError):
        return 0
