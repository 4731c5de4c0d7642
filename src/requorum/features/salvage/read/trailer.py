"""Check the SHA-256 trailer of a snapshot that may have lost pages."""

import hashlib
import struct
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, count, islice

from requorum.etcd import checksum
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import HEADER_SIZE
from requorum.etcd.bolt.layout import encode_page
from requorum.etcd.mvcc import dbfile
from requorum.features.salvage.read.pages import PageFile, kind_of

_CHUNK = 1 << 20
_FIELDS = struct.Struct("<IIIIQQQQ")
"""The fields of a meta page that precede its transaction id."""
_NO_FREELIST = (1 << 64) - 1
_OUR_FREELIST, _OUR_TXID = 2, 2
"""What ``Layout.finish`` writes to meta page 0."""
_ETCD_STEP, _OUR_STEP = -1, 1
"""The transaction id of page 1 minus that of page 0."""
_GUESS_BYTES = 256 << 20
_MIN_GUESSES, _MAX_GUESSES = 2, 1024


def matches(file: PageFile, roots: Sequence[int], rebuilt: Mapping[int, bytes]) -> bool:
    """Return whether the file ends with the SHA-256 of the rest, once its lost meta pages are rebuilt.

    ``rebuilt`` replaces other pages, by page id. If both meta pages are lost, ``roots`` lists the root pages that they
    may have named. Checking each guess at their contents reads the whole file, so the search is limited, and can fail
    for a snapshot that has no other damage.
    """
    if len(file.metas) == 2:
        return _matches_with(file, rebuilt)
    heads: Iterator[bytes]
    if file.metas:
        valid = file.metas[0]
        fields = file.read(valid.slot * file.page_size + HEADER_SIZE, _FIELDS.size)
        heads = (_meta_pages(file, fields, valid.txid - step * valid.slot, step) for step in (_ETCD_STEP, _OUR_STEP))
    else:
        heads = islice(_guesses(file, roots), min(max(_GUESS_BYTES // file.size, _MIN_GUESSES), _MAX_GUESSES))
    return any(_matches_with(file, {**rebuilt, 0: head}) for head in heads)


def _guesses(file: PageFile, roots: Sequence[int]) -> Iterator[bytes]:
    """Yield pairs of meta pages without end, the likeliest first. No other page stores the transaction id.

    That id is taken from the remains of the meta pages, and then found by counting up.
    """

    def fields(root: int, freelist: int) -> bytes:
        return _FIELDS.pack(bbolt.MAGIC, bbolt.VERSION, file.page_size, 0, root, 0, freelist, file.pages)

    if kind_of(file.node(_OUR_FREELIST), _OUR_FREELIST) == bbolt.FREELIST:
        yield _meta_pages(file, fields(roots[0], _OUR_FREELIST), _OUR_TXID, _OUR_STEP)
    remnants = {
        int.from_bytes(file.read(slot * file.page_size + HEADER_SIZE + _FIELDS.size, 8), "little") - _ETCD_STEP * slot
        for slot in (0, 1)
    }
    for txid in chain(sorted(remnants - {0, 1}), count(2)):
        for root in roots:
            yield _meta_pages(file, fields(root, _NO_FREELIST), txid, _ETCD_STEP)


def _meta_pages(file: PageFile, fields: bytes, txid: int, step: int) -> bytes:
    """Encode both meta pages. ``txid`` is the transaction id of page 0."""
    head = b""
    for slot in (0, 1):
        meta = fields + ((txid + step * slot) % (1 << 64)).to_bytes(8, "little")
        head += encode_page(slot, bbolt.META, 0, meta + checksum.fnv1a64(meta).to_bytes(8, "little"), file.page_size)
    return head


def _matches_with(file: PageFile, rebuilt: Mapping[int, bytes]) -> bool:
    digest, start, end = hashlib.sha256(), 0, file.size - dbfile.TRAILER
    for stop, data in [*sorted((pgid * file.page_size, data) for pgid, data in rebuilt.items()), (end, b"")]:
        for offset in range(start, stop, _CHUNK):
            digest.update(file.read(offset, min(_CHUNK, stop - offset)))
        digest.update(data)
        start = stop + len(data)
    return digest.digest() == file.read(end, dbfile.TRAILER)
