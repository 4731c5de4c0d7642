"""Compute sums of keyed hashes over a db's records, so that two dbs can be compared without transferring values.

Each comparison uses a new random hash key, so clients cannot craft collisions. The survey compares dbs with
:mod:`requorum.etcd.mvcc.records`. This module shares no code with that one, so it provides an independent check.
"""

import hashlib
from dataclasses import dataclass
from typing import Dict, Iterator, List, Sequence, Tuple

from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt, Bucket
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import decode_key_value
from requorum.etcd.mvcc import dbfile
from requorum.etcd.protowire import WireError

_MASK = (1 << 128) - 1
_DIGEST_BYTES = 16
_BLOCK = 64
"""The SHA-256 block size in bytes.

The key of the keyed hash is padded to a full block, so that the block can be hashed once and the state reused.
"""
_KEY_FIELD, _LONG = 0x0A, 0x80
"""The protobuf tag of ``KeyValue.key``, and the smallest length that needs a multi-byte varint."""
_KEY_ID_MASK = (1 << 56) - 1
"""The mask that truncates the hash of an etcd key to 56 bits, so that the Python int takes less memory."""


@dataclass(frozen=True)
class Digests:
    """The sums of a db's record hashes at each revision in ``checkpoints``, which is in ascending order.

    - ``live``: the sum over the keys that are live at each checkpoint. Compaction does not change it.
    - ``written``: the sum over all records up to each checkpoint. Subtracting two sums gives a digest of the writes
      between the two checkpoints, unless those writes were compacted.
    - ``count``: the number of records up to each checkpoint.
    """

    revision: int
    compacted: int
    checkpoints: Tuple[int, ...]
    live: Tuple[str, ...]
    written: Tuple[str, ...]
    count: Tuple[int, ...]


def digests_of(path: str, key: str, checkpoints: Sequence[int]) -> Digests:
    """Compute a db's digests in one pass over its ``key`` bucket. Raises EtcdFileError if the db cannot be read.

    The ``key`` argument is a hex-encoded hash key of at most 64 bytes. SHA-256 is used instead of BLAKE2b because it
    has hardware support, and hashing accounts for half of this function's run time.
    """
    keyed = hashlib.sha256(bytes.fromhex(key).ljust(_BLOCK, b"\0"))
    revisions = sorted(set(checkpoints))
    live: Dict[int, int] = {}
    live_sum = written = count = position = 0
    rows: List[Tuple[str, str, int]] = []
    with Bolt(path) as bolt:
        try:
            facts = dbfile.read_facts(path)
            bucket = bolt.bucket(b"key")
            for data, start, middle, end in _items(bolt, bucket) if bucket is not None else ():
                main, _, tombstone = dbfile.parse_revision(data[start:middle])
                while position < len(revisions) and revisions[position] < main:
                    rows.append((f"{live_sum & _MASK:x}", f"{written & _MASK:x}", count))
                    position += 1
                if middle == end:
                    continue  # the empty marker record from --bump-revision
                hasher = keyed.copy()
                hasher.update(memoryview(data)[start:end])
                digest = int.from_bytes(hasher.digest()[:_DIGEST_BYTES], "little")
                written += digest
                count += 1
                # The built-in hash is safe here: clients do not know its seed, and it never leaves this process.
                key_id = hash(_key_of(data, middle, end)) & _KEY_ID_MASK
                live_sum -= live.pop(key_id, 0)
                if not tombstone:
                    live[key_id] = digest
                    live_sum += digest
        except (BadPage, WireError) as err:
            raise EtcdFileError(path, str(err)) from err
    while position < len(revisions):
        rows.append((f"{live_sum & _MASK:x}", f"{written & _MASK:x}", count))
        position += 1
    return Digests(
        revision=facts.revision,
        compacted=max(facts.compact_revision, 0),
        checkpoints=tuple(revisions),
        live=tuple(row[0] for row in rows),
        written=tuple(row[1] for row in rows),
        count=tuple(row[2] for row in rows),
    )


def _key_of(data: bytes, start: int, end: int) -> bytes:
    """Return the key of the KeyValue in ``data[start:end]``, with a fast path for keys shorter than 128 bytes."""
    size = data[start + 1] if start + 2 <= end and data[start] == _KEY_FIELD else _LONG
    if size < _LONG and start + 2 + size <= end:
        return data[start + 2 : start + 2 + size]
    return decode_key_value(data[start:end]).key


def _items(bolt: Bolt, bucket: Bucket) -> Iterator[Tuple[bytes, int, int, int]]:
    """Yield (page data, key start, value start, value end) for each item of a bucket, in key order."""
    for page in bolt.leaves(bucket):
        data, offset = page.data, bbolt.HEADER_SIZE
        limit, end = len(data), offset + page.elements * bbolt.ELEMENT_SIZE
        for _, pos, ksize, vsize in bbolt.LEAF_ELEMENT.iter_unpack(memoryview(data)[offset:end]):
            start = offset + pos
            middle = start + ksize
            if middle + vsize > limit:
                raise BadPage(page.pgid, "a key or value extends past the end of the page")
            yield data, start, middle, middle + vsize
            offset += bbolt.ELEMENT_SIZE


def choose_checkpoints(revisions: Sequence[int], compacted: Sequence[int], blocks: int) -> Tuple[int, ...]:
    """Choose the revisions at which to compare several dbs.

    The result includes each db's current revision and compact revision. About ``blocks`` evenly spaced revisions are
    added, to narrow down where the dbs differ.
    """
    last, first = max(revisions, default=0), min(compacted, default=0)
    step = max((last - first) // max(blocks, 1), 1)
    return tuple(sorted({*revisions, *compacted, *range(first, last, step)}))
