"""Compare an older db with a newer one that was compacted past the older one's last revision, R.

The dbs have no revision in common, but compaction keeps the record of each live key (etcd, mvcc/index.go). If both dbs
are on the same timeline, every record up to R that survived compaction must also be live in the older db. A key that
was created by R and modified after R must have the same create revision in both dbs.

Only keyed hashes are transferred, never values. Clients do not know the hash key, so they cannot craft collisions.
"""

import hashlib
from dataclasses import dataclass
from typing import Dict, Iterable, Iterator, Tuple

from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import KeyValue, decode_key_value
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.protowire import WireError

_HASH_BYTES = 8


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
    live: Dict[bytes, Tuple[int, bytes]] = {}
    created: Dict[bytes, Tuple[int, bytes]] = {}
    for main, name, value, kv, tombstone in _records(path):
        if main > revision:
            if not tombstone and kv.create_revision <= revision and kv.key not in created:
                created[kv.key] = kv.create_revision, _hash_creation(hasher, kv)
        elif tombstone:
            live.pop(kv.key, None)
            created.pop(kv.key, None)
        else:
            live[kv.key] = main, _hash(hasher, b"record", name, value)
            created[kv.key] = kv.create_revision, _hash_creation(hasher, kv)
    return b"".join(digest for _, digest in sorted((*live.values(), *created.values())))


def hash_live_keys(keys: Iterable[Tuple[int, int, bytes]], revision: int, key: str) -> bytes:
    """Hash etcd keys like :func:`hash_survivors`, but without their values.

    ``keys`` yields (create revision, mod revision, name). Each name is hashed with its create revision. A key that was
    not modified after ``revision`` gets a second hash, with its mod revision.
    """
    hasher = hashlib.blake2b(key=bytes.fromhex(key), digest_size=_HASH_BYTES)
    hashes = []
    for created, changed, name in keys:
        hashes.append((created, _hash(hasher, b"created", _encode_revision(created), name)))
        if changed <= revision:
            hashes.append((changed, _hash_change(hasher, changed, name)))
    return b"".join(digest for _, digest in sorted(hashes))


def match_survivors(path: str, revision: int, key: str, hashes: bytes, *, complete: bool = False) -> SurvivorMatch:
    """Compare ``hashes`` from a newer db with the keys that were live at ``revision`` in the older db, ``path``.

    ``key`` is the hash key passed to :func:`hash_survivors`. ``complete`` means that the hashes cover every key that
    was live in the newer db at that revision. Raises EtcdFileError if the db cannot be read or changes during the read.
    """
    hasher = hashlib.blake2b(key=bytes.fromhex(key), digest_size=_HASH_BYTES)
    live: Dict[bytes, Tuple[bytes, int, bytes, int, bytes]] = {}
    for main, name, value, kv, tombstone in _records(path):
        if main > revision:
            continue
        if tombstone:
            live.pop(kv.key, None)
        else:
            record, creation = _hash(hasher, b"record", name, value), _hash_creation(hasher, kv)
            live[kv.key] = (record, main, creation, kv.create_revision, _hash_change(hasher, main, kv.key))
    revisions: Dict[bytes, int] = {}
    for record, main, creation, created, change in live.values():
        revisions[record], revisions[creation], revisions[change] = main, created, main
    digests = [hashes[offset : offset + _HASH_BYTES] for offset in range(0, len(hashes), _HASH_BYTES)]
    matches, digest_set = [revisions.get(digest, 0) for digest in digests], {*digests}
    kept = sum(
        not digest_set.isdisjoint((record, creation, change)) for record, _, creation, _, change in live.values()
    )
    only_in_older = [
        main for record, main, _, _, change in live.values() if complete and digest_set.isdisjoint((record, change))
    ]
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
