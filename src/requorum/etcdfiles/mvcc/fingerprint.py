"""Detect whether a db's data has changed, by reading only a few pages.

The file's mtime is unsuitable, because a crash-looping etcd commits an empty transaction on every start. The
fingerprint uses each bucket's root page id instead, since bbolt moves the root whenever the bucket changes. A later
change can reuse the old page (freelist.go), so the fingerprint also includes the consistent index, which every write
advances.

A db with an unfinished compaction has no fingerprint, because compaction deletes records in the background without
advancing the consistent index.
"""

import os
from typing import Optional, Tuple

from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError

Fingerprint = Tuple[object, ...]
_SCHEDULED, _FINISHED = b"scheduledCompactRev", b"finishedCompactRev"


def fingerprint_of(path: str) -> Optional[Fingerprint]:
    """Return a fingerprint that stays the same while the db's data is unchanged, or None if none can be computed."""
    try:
        with Bolt(path) as bolt:
            info = os.fstat(bolt.fd)
            buckets = tuple((bytes(item.key), bytes(item.value)) for item in bolt.items(bolt.root_bucket()))
            meta = bolt.bucket(b"meta")
            metadata = {bytes(item.key): bytes(item.value) for item in bolt.items(meta)} if meta else {}
            if bolt.meta_faults or not metadata or metadata.get(_SCHEDULED) != metadata.get(_FINISHED):
                return None
            return (info.st_dev, info.st_ino, bolt.meta.hwm, buckets, tuple(sorted(metadata.items())))
    except (EtcdFileError, BadPage, OSError):
        return None
