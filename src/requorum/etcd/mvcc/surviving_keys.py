"""Compare an older db with a newer one that was compacted past the older one's last revision, R.

The dbs have no revision in common, but compaction keeps the record of each live key (etcd, mvcc/index.go). If both dbs
are on the same timeline, every record up to R that survived compaction must also be live in the older db. A key that
was created by R and modified after R must have the same create revision in both dbs.

Only keyed hashes are transferred, never values. Clients do not know the hash key, so they cannot craft collisions.
"""

import hashlib
from dataclasses import dataclass
from typing import Dict, Iterable, Iterator, Mapping, Tuple

from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import KeyValue, decode_key_value, encode_key_value
from requorum.etcd.mvcc import dbfile
from requorum.etcd.protowire import WireError

_HASH_BYTES = 8
_Hashes = Dict[bytes, Tuple[int, bytes]]
"""A revision and a hash for each etcd key."""


@dataclass(frozen=True)
class SurvivorMatch:
    """The result of comparing an older db with hashes of the records that survived compaction in a newer db.

    - ``live``: the number of live keys in the older db.
    - ``kept``: the number of those keys that match a hash from the newer db.
    - ``missing``: the number of hashes from the newer db that match no key.
    - ``revision``: the newest revision of a write that both dbs share and that precedes any mismatch, or 0.
    - ``only_in_older``: the number of the older db's keys that were different or absent in the newer db at the compared
      revision. It is 0 unless the hashes cover every key that was live at that revision.
    """

    live: int
    kept: int
    missing: int
    revision: int
    only_in_older: int = 0

    @property
    def same_timeline(self) -> bool:
        """Whether the two dbs appear to be on the same timeline.

        A single mismatched key is tolerated as corruption, unless that key exists only in the older db.
        """
        # Each key has two hashes: one for its creation, and one for its last modification.
        mismatches = max((self.missing + 1) // 2, self.only_in_older)
        return not mismatches or (mismatches == 1 and self.missing > 0)


def hash_survivors(path: str, revision: int, key: str) -> bytes:
    """Hash the record and the create revision of each key that was live at ``revision``, skipping compacted data.

    Returns concatenated 8-byte hashes in revision order. The ``key`` argument is a hex-encoded hash key of at most 64
    bytes. Raises EtcdFileError if the db cannot be read or changes during the read.
    """
    hasher = hashlib.blake2b(key=bytes.fromhex(key), digest_size=_HASH_BYTES)
    live: _Hashes = {}
    created: _Hashes = {}
    for main, name, value, kv, tombstone in _records(path):
        if main > revision:
            if not tombstone and kv.create_revision <= revision and kv.key not in created:
                created[kv.key] = kv.create_revision, _hash_creation(hasher, kv)
        elif tombstone:
            live.pop(kv.key, None)
            created.pop(kv.key, None)
        else:
            live[kv.key] = main, _hash(hasher, b"record", name, _hash(hasher, b"content", value))
            created[kv.key] = kv.create_revision, _hash_creation(hasher, kv)
    return _in_order(live, created)


def hash_content(record: KeyValue, key: str) -> bytes:
    """Hash a record as etcd's API returns it, which is without its position in a transaction."""
    return _hash(hashlib.blake2b(key=bytes.fromhex(key), digest_size=_HASH_BYTES), b"content", encode_key_value(record))


def hash_live_keys(
    keys: Iterable[Tuple[int, int, bytes]], revision: int, key: str, contents: Mapping[bytes, bytes]
) -> bytes:
    """Hash the keys of a running member like :func:`hash_survivors`.

    ``keys`` yields (create revision, mod revision, name). Each name is hashed with its create revision. A key that was
    not modified after ``revision`` gets a second hash: its :func:`hash_content` from ``contents``, or else a hash with
    its mod revision.
    """
    hasher = hashlib.blake2b(key=bytes.fromhex(key), digest_size=_HASH_BYTES)
    changes: _Hashes = {}
    creations: _Hashes = {}
    for created, changed, name in keys:
        creations[name] = created, _hash(hasher, b"created", _encode_revision(created), name)
        if changed <= revision:
            changes[name] = changed, contents.get(name) or _hash_change(hasher, changed, name)
    return _in_order(changes, creations)


def _in_order(changes: _Hashes, creations: _Hashes) -> bytes:
    """Join hashes by revision. The first mismatch sets the fork point, so the hash key must not affect the order.

    Changes come first, because a creation also matches if the value differs.
    """
    rows = [
        (revision, rank, name, digest)
        for rank, hashes in enumerate((changes, creations))
        for name, (revision, digest) in hashes.items()
    ]
    return b"".join(row[-1] for row in sorted(rows))


def match_survivors(path: str, revision: int, key: str, hashes: bytes, *, complete: bool = False) -> SurvivorMatch:
    """Compare ``hashes`` from a newer db with the keys that were live at ``revision`` in the older db, ``path``.

    ``key`` is the hash key passed to :func:`hash_survivors`. ``complete`` means that the hashes cover every key that
    was live in the newer db at that revision. Raises EtcdFileError if the db cannot be read or changes during the read.
    """
    hasher = hashlib.blake2b(key=bytes.fromhex(key), digest_size=_HASH_BYTES)
    live: Dict[bytes, Tuple[Tuple[bytes, ...], int, bytes, int]] = {}
    for main, name, value, kv, tombstone in _records(path):
        if main > revision:
            continue
        if tombstone:
            live.pop(kv.key, None)
        else:
            content = _hash(hasher, b"content", value)
            forms = _hash(hasher, b"record", name, content), content, _hash_change(hasher, main, kv.key)
            live[kv.key] = (forms, main, _hash_creation(hasher, kv), kv.create_revision)
    revisions = {digest: main for change, main, _, _ in live.values() for digest in change}
    revisions.update((creation, created) for _, _, creation, created in live.values())
    digests = [hashes[offset : offset + _HASH_BYTES] for offset in range(0, len(hashes), _HASH_BYTES)]
    matches, digest_set = [revisions.get(digest, 0) for digest in digests], {*digests}
    kept = sum(not digest_set.isdisjoint((*change, creation)) for change, _, creation, _ in live.values())
    only_in_older = [main for change, main, _, _ in live.values() if complete and digest_set.isdisjoint(change)]
    missing, first_mismatch = matches.count(0), min(only_in_older, default=revision + 1)
    common = [match for match in (matches[: matches.index(0)] if missing else matches) if match < first_mismatch]
    return SurvivorMatch(
        live=len(live), kept=kept, missing=missing, revision=max(common, default=0), only_in_older=len(only_in_older)
    )


def _records(path: str) -> Iterator[Tuple[int, bytes, bytes, KeyValue, bool]]:
    """Yield (main revision, revision key, raw value, decoded value, is tombstone) for each record, oldest first."""
    try:
        with Bolt(path) as bolt:
            start_txid, bucket = bolt.meta.txid, bolt.bucket(b"key")
            for item in bolt.items(bucket) if bucket is not None else ():
                name, value = bytes(item.key), bytes(item.value)
                if value:  # skip the empty marker record from --bump-revision
                    main, _, tombstone = dbfile.parse_revision(name)
                    yield main, name, value, decode_key_value(value), tombstone
            bolt.reload()
            if bolt.meta.txid > start_txid + 1:
                raise EtcdFileError(path, "the db changed while it was being read", "changed")
    except (BadPage, WireError) as err:
        raise EtcdFileError(path, str(err)) from err


def _hash_creation(hasher: "hashlib.blake2b", kv: KeyValue) -> bytes:
    return _hash(hasher, b"created", _encode_revision(kv.create_revision), kv.key)


def _hash_change(hasher: "hashlib.blake2b", revision: int, name: bytes) -> bytes:
    return _hash(hasher, b"changed", _encode_revision(revision), name)


def _encode_revision(revision: int) -> bytes:
    return revision.to_bytes(8, "big", signed=True)


def _hash(hasher: "hashlib.blake2b", *parts: bytes) -> bytes:
    digest = hasher.copy()
    for part in parts:
        digest.update(part)
    return digest.digest()
