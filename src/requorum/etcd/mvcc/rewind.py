"""Write a copy of a db as it was at an earlier revision.

Only the ``key`` bucket has a history. The copy is a new file, so no discarded record remains in a free page.
"""

import struct
from typing import IO, Dict, Iterator, List, Tuple

from requorum.etcd import messages, protowire
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.bolt.layout import FIRST_PAGE, Layout, encode_leaf, encode_page, fill
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile

LEASE_SECONDS = 60
"""The TTL of a lease that is granted again. etcd never expires a key whose lease is missing (mvcc/kvstore.go)."""


def write(db: str, revision: int, output: IO[bytes]) -> None:
    """Write ``db`` without its records after ``revision``. Raises EtcdFileError if it is damaged or lacks it."""
    facts = dbfile.read_facts(db)
    if not facts.compact_revision <= revision <= facts.revision:
        raise EtcdFileError(db, f"the db's history does not include revision {revision}", "changed")
    try:
        with Bolt(db) as bolt:
            _copy(bolt, revision, revision == facts.compact_revision, output)
    except (BadPage, protowire.WireError) as err:
        raise EtcdFileError(db, str(err), "invalid") from err


def _copy(bolt: Bolt, revision: int, compacted: bool, output: IO[bytes]) -> None:
    size = bolt.meta.page_size
    layout = Layout(size)
    leases: Dict[bytes, int] = {}
    leaves: List[Tuple[bytes, int]] = []
    output.seek(FIRST_PAGE * size)
    for group in fill(_records(bolt, revision, compacted, leases), lambda item: len(item[0]) + len(item[1]), size):
        body = encode_leaf(group)
        pgid = layout.reserve(bbolt.HEADER_SIZE + len(body))
        output.write(encode_page(pgid, bbolt.LEAF, len(group), body, size))
        leaves.append((group[0][0], pgid))
    buckets = {
        bytes(top.key): {
            bytes(item.key): bytes(item.value) for item in bolt.items(bbolt.bucket_of(top, bolt.meta.root))
        }
        for top in bolt.items(bolt.root_bucket())
        if bytes(top.key) != b"key"
    }
    for lease in set(leases.values()):
        record = protowire.int_field(1, lease) + protowire.int_field(2, LEASE_SECONDS)
        buckets.setdefault(b"lease", {}).setdefault((lease % (1 << 64)).to_bytes(8, "big"), record)
    headers = {name: layout.small_bucket(sorted(items.items())) for name, items in buckets.items()}
    head = layout.finish({**headers, b"key": layout.bucket(leaves)})
    output.writelines(layout.tail)
    output.seek(0)
    output.write(head)
    output.flush()


def _records(bolt: Bolt, revision: int, compacted: bool, leases: Dict[bytes, int]) -> Iterator[Tuple[bytes, bytes]]:
    """Yield the records up to ``revision``, and track the lease of each live key in ``leases``."""
    bucket, last = bolt.bucket(b"key"), (0, 0, False)
    for item in bolt.items(bucket) if bucket is not None else ():
        position = dbfile.parse_revision(item.key)
        if position[0] > revision:
            break
        last, value = position, bytes(item.value)
        record = messages.decode_key_value(value)
        if record.lease:
            leases[record.key] = record.lease
        else:
            leases.pop(record.key, None)
        yield bytes(item.key), value
    main, sub, tombstone = last
    if compacted and (main < revision or tombstone):
        # A compaction removes deletions, but a bump counts from the last record. This is a bump's own empty marker.
        yield struct.pack(">qcq", revision, b"_", sub + 1 if main == revision else 0), b""
    elif main < revision:
        raise EtcdFileError(bolt.path, f"the db has no record of revision {revision}", "invalid")
