"""What a later db still holds of an earlier one's time, although it was compacted beyond all that the earlier one holds.

A compaction at a revision keeps, of each key, the record that lives then (etcd, mvcc/index.go). So a record of the earlier
time that is still there has lived ever since: if both dbs are of one history, it lives in the earlier one as well. And a key
that existed then, and was changed since, lives there with the same creation. So what has lasted ties two dbs together, even
where there is no revision at which both still know everything.

Hashes under a key that no client can know are compared, values stay where they are.
"""

import hashlib
from dataclasses import dataclass
from typing import Dict, Iterable, Iterator, Tuple

from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import KeyValue, decode_key_value
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.protowire import WireError

_SIZE = 8
"""Bytes of a hash."""


@dataclass(frozen=True)
class Matched:
    """How the remnants in a later db compare with an earlier one, of which ``live`` keys live then.

    ``kept``: so many of those keys have left a remnant. ``missing``: so many remnants are not of any of them. ``revision``: the
    newest one at which something was written or created that both have, before the first that the earlier one lacks; 0 for none.
    ``alone``: so many of its keys were another's then, or not there; 0 where the remnants are not all that lived.
    """

    live: int
    kept: int
    missing: int
    revision: int
    alone: int = 0

    @property
    def one_history(self) -> bool:
        """Whether nothing shows that the two are of different ones. A single record that differs was damaged, on one side or the
        other; a key that the later one never had was not."""
        differ = max(
            (self.missing + 1) // 2, self.alone
        )  # a key leaves two remnants: its creation, and its last change
        return not differ or (differ == 1 and self.missing > 0)


def remnants_of(path: str, revision: int, key: str) -> bytes:
    """What a db still holds of the time up to a revision, as hashes of 8 bytes each, in the order of revisions; ``key`` is
    hexadecimal, of at most 64 bytes.

    Raises EtcdFileError where the db cannot be read, or is written to meanwhile.
    """
    hasher = hashlib.blake2b(key=bytes.fromhex(key), digest_size=_SIZE)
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
    return b"".join(remnant for _, remnant in sorted((*live.values(), *created.values())))


def of_keys(keys: Iterable[Tuple[int, int, bytes]], revision: int, key: str) -> bytes:
    """The remnants of the time up to a revision that some live keys are, each given by the revisions of its creation and its last
    change, and its name: what is known where values are not."""
    hasher = hashlib.blake2b(key=bytes.fromhex(key), digest_size=_SIZE)
    told = []
    for created, changed, name in keys:
        told.append((created, _hash(hasher, b"created", _number(created), name)))
        if changed <= revision:
            told.append((changed, _hash_change(hasher, changed, name)))
    return b"".join(remnant for _, remnant in sorted(told))


def matched(path: str, revision: int, key: str, remnants: bytes, *, whole: bool = False) -> Matched:
    """Which remnants a db holds, by what lives in it at the revision; ``key`` as it was for :func:`remnants_of`. ``whole``: they
    are all that lived in the later db then.

    Raises EtcdFileError where the db cannot be read, or is written to meanwhile.
    """
    hasher = hashlib.blake2b(key=bytes.fromhex(key), digest_size=_SIZE)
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
    asked = [remnants[offset : offset + _SIZE] for offset in range(0, len(remnants), _SIZE)]
    found, known = [revisions.get(remnant, 0) for remnant in asked], {*asked}
    kept = sum(not known.isdisjoint((record, creation, change)) for record, _, creation, _, change in live.values())
    alone = [main for record, main, _, _, change in live.values() if whole and known.isdisjoint((record, change))]
    missing, since = found.count(0), min(alone, default=revision + 1)
    before = [at for at in (found[: found.index(0)] if missing else found) if at < since]
    return Matched(live=len(live), kept=kept, missing=missing, revision=max(before, default=0), alone=len(alone))


def _records(path: str) -> Iterator[Tuple[int, bytes, bytes, KeyValue, bool]]:
    """Each record of the key bucket, in the order of revisions: its main revision, its name, its bytes and what they mean, and
    whether it is a tombstone."""
    try:
        with Bolt(path) as bolt:
            before, bucket = bolt.meta.txid, bolt.bucket(b"key")
            for item in bolt.items(bucket) if bucket is not None else ():
                name, value = bytes(item.key), bytes(item.value)
                if value:  # none: the mark that --bump-revision leaves
                    main, _, tombstone = dbfile.parse_revision(name)
                    yield main, name, value, decode_key_value(value), tombstone
            bolt.reload()
            if bolt.meta.txid > before + 1:
                raise EtcdFileError(path, "it was written to while it was read", "changed")
    except (BadPage, WireError) as err:
        raise EtcdFileError(path, str(err)) from err


def _hash_creation(hasher: "hashlib.blake2b", kv: KeyValue) -> bytes:
    return _hash(hasher, b"created", _number(kv.create_revision), kv.key)


def _hash_change(hasher: "hashlib.blake2b", revision: int, name: bytes) -> bytes:
    return _hash(hasher, b"changed", _number(revision), name)


def _number(revision: int) -> bytes:
    return revision.to_bytes(8, "big", signed=True)


def _hash(hasher: "hashlib.blake2b", *parts: bytes) -> bytes:
    digest = hasher.copy()
    for part in parts:
        digest.update(part)
    return digest.digest()
