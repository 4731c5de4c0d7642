"""What the records of a db come to, as sums of hashes under a key that no client can know: to tell two dbs apart.

Digests are compared, values stay where they are. The key is drawn anew for each comparison, so nobody can have chosen values
that collide. This shares no code with what compares members in a survey (:mod:`requorum.etcdfiles.mvcc.records`): it is there to
contradict it.
"""

import hashlib
from dataclasses import dataclass
from typing import Dict, Iterator, List, Sequence, Tuple

from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt, Bucket
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import decode_key_value
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.protowire import WireError

_MASK = (1 << 128) - 1
_SIZE = 16
_BLOCK = 64
"""Of sha256, in bytes: the key fills the first one, which is hashed once."""
_KEY_FIELD, _LONG = 0x0A, 0x80
"""The protobuf tag of a KeyValue's key, and the least length that takes more than one byte."""
_FEW_BITS = (1 << 56) - 1
"""What stands for a key here has so many: millions of keys live, and a larger number takes more than 32 bytes."""


@dataclass(frozen=True)
class Digests:
    """A db at some revisions (``marks``, rising).

    ``live`` are sums over the keys that live after each mark, which no compaction changes; ``written`` sums over all records
    up to it: their differences tell what was written between two marks, wherever that was not compacted. ``count`` is how
    many records there were up to each.
    """

    revision: int
    compacted: int
    marks: Tuple[int, ...]
    live: Tuple[str, ...]
    written: Tuple[str, ...]
    count: Tuple[int, ...]


def digests_of(path: str, key: str, marks: Sequence[int]) -> Digests:
    """Read the key bucket of a db once, in the order of its revisions; ``key`` is hexadecimal, of at most 64 bytes.

    sha256 and not blake2b: processors have instructions for it, and half of the time goes into it.

    Raises EtcdFileError where the db cannot be read.
    """
    keyed = hashlib.sha256(bytes.fromhex(key).ljust(_BLOCK, b"\0"))
    wanted = sorted(set(marks))
    live: Dict[int, int] = {}
    alive = written = count = position = 0
    out: List[Tuple[str, str, int]] = []
    with Bolt(path) as bolt:
        try:
            facts = dbfile.read_facts(path)
            bucket = bolt.bucket(b"key")
            for data, start, middle, end in _items(bolt, bucket) if bucket is not None else ():
                main, _, tombstone = dbfile.parse_revision(data[start:middle])
                while position < len(wanted) and wanted[position] < main:
                    out.append((f"{alive & _MASK:x}", f"{written & _MASK:x}", count))
                    position += 1
                if middle == end:
                    continue  # the mark that a raised revision leaves
                hasher = keyed.copy()
                hasher.update(memoryview(data)[start:end])
                digest = int.from_bytes(hasher.digest()[:_SIZE], "little")
                written += digest
                count += 1
                # Python's own hash: no client knows its seed either, and it never leaves this process.
                of = hash(_key_of(data, middle, end)) & _FEW_BITS
                alive -= live.pop(of, 0)
                if not tombstone:
                    live[of] = digest
                    alive += digest
        except (BadPage, WireError) as err:
            raise EtcdFileError(path, str(err)) from err
    while position < len(wanted):
        out.append((f"{alive & _MASK:x}", f"{written & _MASK:x}", count))
        position += 1
    return Digests(
        revision=facts.revision,
        compacted=max(facts.compact_revision, 0),
        marks=tuple(wanted),
        live=tuple(one[0] for one in out),
        written=tuple(one[1] for one in out),
        count=tuple(one[2] for one in out),
    )


def _key_of(data: bytes, start: int, end: int) -> bytes:
    """The key of the KeyValue at ``data[start:end]``: etcd writes it first, and most have a length of one byte."""
    size = data[start + 1] if start + 2 <= end and data[start] == _KEY_FIELD else _LONG
    if size < _LONG and start + 2 + size <= end:
        return data[start + 2 : start + 2 + size]
    return decode_key_value(data[start:end]).key


def _items(bolt: Bolt, bucket: Bucket) -> Iterator[Tuple[bytes, int, int, int]]:
    """Each item of a bucket in order: the page that holds it, where its key begins there, its value, and where that ends."""
    for page in bolt.leaves(bucket):
        data, offset = page.data, bbolt.HEADER_SIZE
        limit, end = len(data), offset + page.elements * bbolt.ELEMENT_SIZE
        for _, pos, ksize, vsize in bbolt.LEAF_ELEMENT.iter_unpack(memoryview(data)[offset:end]):
            start = offset + pos
            middle = start + ksize
            if middle + vsize > limit:
                raise BadPage(page.pgid, "an item runs past the page")
            yield data, start, middle, middle + vsize
            offset += bbolt.ELEMENT_SIZE


def marks_for(revisions: Sequence[int], compacted: Sequence[int], blocks: int) -> Tuple[int, ...]:
    """At which revisions some dbs are to be compared: where each ends, up to where each is compacted, and in between, so
    that a difference is found in one of so many ``blocks``."""
    last, first = max(revisions, default=0), min(compacted, default=0)
    step = max((last - first) // max(blocks, 1), 1)
    return tuple(sorted({*revisions, *compacted, *range(first, last, step)}))
