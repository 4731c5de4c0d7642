"""Read a bbolt file page by page, without locking or memory-mapping it.

The formats are defined in bbolt's page.go, bucket.go and db.go. Every id, count, offset and length in a page is
validated before use. An invalid one raises :class:`BadPage`.
"""

import os
import struct
import time
from dataclasses import dataclass
from typing import Callable, Iterator, List, NamedTuple, Optional, Tuple

from requorum.etcd import checksum
from requorum.etcd.faults import BAD_SECTOR, BadBlocks, EtcdFileError, Unreadable

_COMPRESSED = {"gzip": b"\x1f\x8b", "zstd": b"\x28\xb5\x2f\xfd", "xz": b"\xfd7zXZ\x00", "bzip2": b"BZh"}
"""The magic bytes at the start of a compressed file, by compression program."""
MAGIC, VERSION = 0xED0CDAED, 2
BRANCH, LEAF, META, FREELIST = 0x01, 0x02, 0x04, 0x10
HEADER = struct.Struct("<QHHI")
_META = struct.Struct("<IIIIQQQQQQ")
BRANCH_ELEMENT = struct.Struct("<IIQ")
LEAF_ELEMENT = struct.Struct("<IIII")
_BUCKET = struct.Struct("<QQ")
HEADER_SIZE = HEADER.size
ELEMENT_SIZE = LEAF_ELEMENT.size
"""The size of an element header, which is the same in branch and leaf pages."""
MAX_DEPTH = 64
MAX_FILE_BYTES = 1 << 40
"""The maximum size of a valid db file. This guards against sparse files, which can be far larger than the disk."""
MAX_READAHEAD_PAGES = 16
"""The maximum number of pages to fetch in the first read of a bbolt page, in case it has overflow pages."""


class BadPage(Exception):
    """A page that is unreadable, malformed, or inconsistent with its position in the tree."""

    def __init__(self, pgid: int, why: str, kind: str = "page") -> None:
        super().__init__(f"page {pgid}: {why}")
        self.pgid = pgid
        self.why = why
        self.kind = kind
        """The kind of :class:`~requorum.etcd.faults.Damage` to report."""


@dataclass(frozen=True)
class Meta:
    """One of the two meta pages, written by transaction ``txid``. ``hwm`` is the high-water mark, in pages."""

    slot: int
    page_size: int
    root: int
    freelist: int
    hwm: int
    txid: int

    @property
    def size(self) -> int:
        """The size of all allocated pages in bytes, which etcd reports as the db's total size. The file can be larger."""
        return self.hwm * self.page_size


class Page(NamedTuple):
    """A page and its overflow pages, in one buffer."""

    pgid: int
    flags: int
    elements: int
    overflow: int
    data: bytes


@dataclass(frozen=True)
class Bucket:
    """The root of a bucket: a page id or, for a small bucket, a page stored inline in the parent's leaf."""

    root: int
    inline: Optional[Page] = None


class LeafItem(NamedTuple):
    """A key and its value in a leaf page."""

    key: memoryview
    value: memoryview
    is_bucket: bool


class Bolt:
    """An open bbolt file. ``meta`` is the valid meta page with the highest transaction id (bbolt db.go, meta())."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.bad_blocks = BadBlocks()
        self._readahead_pages = 1  # pages per read; the next page probably has the size of the previous one
        try:
            self._open()
        except OSError as err:
            raise EtcdFileError(path, err.strerror or str(err)) from err
        try:
            self.reload()
        except BaseException:
            self._close()
            raise

    def __enter__(self) -> "Bolt":
        return self

    def __exit__(self, *_: object) -> None:
        self._close()

    def _open(self) -> None:
        self.fd = os.open(self.path, os.O_RDONLY | getattr(os, "O_CLOEXEC", 0) | os.O_NONBLOCK)

    def _close(self) -> None:
        os.close(self.fd)

    def _size(self) -> int:
        return os.fstat(self.fd).st_size

    def _pread(self, size: int, offset: int) -> bytes:
        return os.pread(self.fd, size, offset)

    def reload(self) -> None:
        """Reread the meta pages, which change while etcd runs.

        The file size is read last, because bbolt grows the file before it updates a meta page.
        """
        try:
            self.metas, self.meta_faults = _read_metas(self._pread)
            self.file_size = self._size()
        except OSError as err:
            raise EtcdFileError(self.path, err.strerror or str(err)) from err
        if self.file_size > MAX_FILE_BYTES:
            raise EtcdFileError(self.path, "the file is larger than any db that etcd could serve")
        if not self.metas:
            header = self.read(0, 6)
            raise EtcdFileError(
                self.path, _explain_missing_meta(header, self.meta_faults), "invalid" if header else "empty"
            )
        self.meta = max(self.metas, key=lambda meta: meta.txid)

    def read(self, offset: int, size: int) -> bytes:
        """Read ``size`` bytes at ``offset``, or fewer at the end of the file."""
        try:
            return self._pread(size, offset)
        except OSError as err:
            kind = Unreadable if err.errno in BAD_SECTOR else EtcdFileError
            raise kind(self.path, f"cannot be read at byte {offset}: {err.strerror or err}") from err

    def _read_page_bytes(self, pgid: int, offset: int, size: int) -> bytes:
        started = time.monotonic()
        try:
            return self._pread(size, offset)
        except OSError as err:
            if err.errno in BAD_SECTOR and not self.bad_blocks.too_many:
                self.bad_blocks.add(offset, started)
                raise BadPage(pgid, "the page cannot be read from the disk", "unreadable") from err
            raise EtcdFileError(self.path, f"cannot be read at byte {offset}: {err.strerror or err}") from err

    def header(self, pgid: int) -> Tuple[int, int]:
        """Return the flags and the overflow count of page ``pgid``, after the same header checks as :meth:`page`."""
        _, flags, _, overflow = self._read_start(pgid, HEADER_SIZE)
        return flags, overflow

    def _read_start(self, pgid: int, length: int) -> Tuple[bytes, int, int, int]:
        """Read up to ``length`` bytes of a branch or leaf. Return them with its flags, count and overflow count."""
        meta = self.meta
        if not 2 <= pgid < meta.hwm:
            raise BadPage(pgid, f"the page id is out of range for a db of {meta.hwm} pages")
        size = meta.page_size
        if (pgid + 1) * size > self.file_size:
            raise BadPage(pgid, "the page is past the end of the file")
        raw = self._read_page_bytes(pgid, pgid * size, length)
        if len(raw) < min(size, length):
            raise BadPage(pgid, "the page is past the end of the file")
        header_pgid, flags, count, overflow = HEADER.unpack_from(raw)
        if header_pgid != pgid:
            raise BadPage(pgid, f"the page header has the wrong page id ({header_pgid})")
        if flags not in (BRANCH, LEAF):
            raise BadPage(pgid, f"the page is neither a branch nor a leaf (flags {flags:#x})")
        if pgid + overflow >= meta.hwm:
            raise BadPage(pgid, f"the page's {overflow} overflow pages extend past the end of the db")
        return raw, flags, count, overflow

    def page(self, pgid: int) -> Page:
        """Read page ``pgid`` and its overflow pages. Raises BadPage unless it is a valid branch or leaf."""
        size = self.meta.page_size
        raw, flags, count, overflow = self._read_start(pgid, self._readahead_pages * size)
        pages = overflow + 1
        if pages * size != len(raw):
            if (pgid + pages) * size > self.file_size:
                raise BadPage(pgid, "the file ends in the middle of the page")
            while len(raw) < pages * size:  # a read stops short of a bad sector, and only the next read fails
                more = self._read_page_bytes(pgid, pgid * size + len(raw), pages * size - len(raw))
                if not more:
                    raise BadPage(pgid, "the file ends in the middle of the page")
                raw += more
            raw = raw[: pages * size]
            self._readahead_pages = min(pages, MAX_READAHEAD_PAGES)
        if HEADER_SIZE + count * ELEMENT_SIZE > len(raw):
            raise BadPage(pgid, f"the page is too small for its element count of {count}")
        if flags == BRANCH and count == 0:
            raise BadPage(pgid, "the branch page has no children")
        return Page(pgid, flags, count, overflow, raw)

    def root_bucket(self) -> Bucket:
        """Return the root bucket, which contains all other buckets."""
        return Bucket(self.meta.root)

    def bucket(self, name: bytes) -> Optional[Bucket]:
        """Return the top-level bucket called ``name``, or None if it does not exist."""
        item = self.get(self.root_bucket(), name)
        if item is None:
            return None
        if not item.is_bucket:
            raise BadPage(self.meta.root, f"top-level key {name!r} is not a bucket")
        return bucket_of(item, self.meta.root)

    def _load(self, bucket: Bucket) -> Page:
        return bucket.inline if bucket.inline is not None else self.page(bucket.root)

    def get(self, bucket: Bucket, key: bytes) -> Optional[LeafItem]:
        """Return the item stored under ``key``, or None. Reads one page per tree level."""
        page = self._load(bucket)
        for _ in range(MAX_DEPTH):
            if page.flags == LEAF:
                for item in leaf_items(page):
                    if item.key == key:
                        return item
                return None
            child = None
            for first, pgid in branch_items(page):
                if child is not None and first > key:
                    break
                child = pgid
            assert child is not None
            page = self.page(child)
        raise BadPage(bucket.root, f"the page tree is more than {MAX_DEPTH} levels deep")

    def last(self, bucket: Bucket) -> Optional[LeafItem]:
        """Return the last item of a bucket, or None. Reads one page per tree level, and skips empty leaves."""
        return next(self.backwards(bucket), None)

    def backwards(self, bucket: Bucket) -> Iterator[LeafItem]:
        """Yield a bucket's items in reverse key order."""
        for page in self.leaves(bucket, backwards=True):
            yield from reversed(leaf_items(page))

    def items(self, bucket: Bucket) -> Iterator[LeafItem]:
        """Yield a bucket's items in key order."""
        for page in self.leaves(bucket):
            yield from leaf_items(page)

    def leaves(self, bucket: Bucket, *, backwards: bool = False) -> Iterator[Page]:
        """Yield a bucket's leaf pages in order. Raises BadPage if a page is invalid or the tree has a cycle."""
        if bucket.inline is not None:
            yield bucket.inline
            return
        remaining = self.file_size // self.meta.page_size
        todo = [bucket.root]
        while todo:
            page = self.page(todo.pop())
            remaining -= 1
            if remaining < 0:
                raise BadPage(bucket.root, "the page tree has a cycle")
            if page.flags == LEAF:
                yield page
                continue
            children = [child for _, child in branch_items(page)]
            todo += children if backwards else reversed(children)


def branch_items(page: Page) -> List[Tuple[bytes, int]]:
    """Return the first key and the page id of each child of a branch page."""
    return list(zip(*branch_columns(page)))


def branch_columns(page: Page) -> Tuple[List[bytes], List[int]]:
    """Return two lists for a branch page: the first key of each child, and the page ID of each child."""
    data, limit, offset = page.data, len(page.data), HEADER_SIZE
    keys, pgids = [], []
    for pos, ksize, pgid in BRANCH_ELEMENT.iter_unpack(data[offset : offset + page.elements * ELEMENT_SIZE]):
        start = offset + pos
        if start + ksize > limit:
            raise BadPage(page.pgid, "a key extends past the end of the page")
        keys.append(data[start : start + ksize])
        pgids.append(pgid)
        offset += ELEMENT_SIZE
    return keys, pgids


def leaf_items(page: Page) -> List[LeafItem]:
    """Return the items of a leaf page."""
    data, limit, items = memoryview(page.data), len(page.data), []
    offset = HEADER_SIZE
    for _ in range(page.elements):
        flags, pos, ksize, vsize = LEAF_ELEMENT.unpack_from(data, offset)
        start = offset + pos
        middle = start + ksize
        if middle + vsize > limit:
            raise BadPage(page.pgid, "a key or value extends past the end of the page")
        items.append(LeafItem(data[start:middle], data[middle : middle + vsize], bool(flags & 1)))
        offset += ELEMENT_SIZE
    return items


def bucket_of(item: LeafItem, pgid: int) -> Bucket:
    """Parse the value of ``item`` as a bucket header. ``pgid`` is the page to name in errors."""
    return parse_bucket(item.value, pgid)


def parse_bucket(value: checksum.Buffer, pgid: int) -> Bucket:
    """Parse ``value``, read from page ``pgid``, as a bucket header. Raises BadPage if the header is invalid."""
    if len(value) < _BUCKET.size:
        raise BadPage(pgid, "a bucket header is too short")
    root, _ = _BUCKET.unpack_from(value)
    if root:
        return Bucket(root)
    data = bytes(value[_BUCKET.size :])
    if len(data) < HEADER_SIZE:
        raise BadPage(pgid, "an inline bucket is too short")
    _, flags, count, overflow = HEADER.unpack_from(data)
    if flags != LEAF or overflow or HEADER_SIZE + count * ELEMENT_SIZE > len(data):
        raise BadPage(pgid, "an inline bucket is not a valid leaf page")
    return Bucket(0, Page(pgid, flags, count, 0, data))


def parse_meta(raw: bytes, slot: int) -> Meta:
    """Parse a meta page and check it like bbolt's ``meta.validate``. Raises ValueError if it is invalid."""
    if len(raw) < HEADER_SIZE + _META.size:
        raise ValueError("is truncated")
    magic, version, page_size, _, root, _, freelist, hwm, txid, stored = _META.unpack_from(raw, HEADER_SIZE)
    if magic != MAGIC:
        raise ValueError("has an invalid magic number")
    if version != VERSION:
        raise ValueError(f"has unsupported format version {version}")
    if checksum.fnv1a64(raw[HEADER_SIZE : HEADER_SIZE + _META.size - 8]) != stored:
        raise ValueError("has an invalid checksum")
    if page_size < 512 or page_size > 1 << 20 or page_size & (page_size - 1):
        raise ValueError(f"has an invalid page size ({page_size})")
    if hwm < 3 or hwm > 1 << 48:
        raise ValueError(f"has an invalid page count ({hwm})")
    return Meta(slot, page_size, root, freelist, hwm, txid)


def _read_meta(pread: Callable[[int, int], bytes], offset: int, slot: int) -> Meta:
    try:
        raw = pread(4096, offset)
    except OSError as err:
        if err.errno not in BAD_SECTOR:
            raise
        raise ValueError("cannot be read from the disk") from err
    return parse_meta(raw, slot)


def _read_metas(pread: Callable[[int, int], bytes]) -> Tuple[List[Meta], List[str]]:
    """Return the valid meta pages, and an error message for each invalid one.

    Meta page 1 is located using the page size in meta page 0. If page 0 is invalid, every possible page size is tried.
    """
    metas, faults = [], []
    size_hints = [1024 << i for i in range(15)]
    try:
        metas.append(_read_meta(pread, 0, 0))
        size_hints = [metas[0].page_size]
    except ValueError as err:
        faults.append(f"meta page 0 {err}")
    fault = "meta page 1 is truncated"
    for size in size_hints:
        try:
            meta = _read_meta(pread, size, 1)
        except ValueError as err:
            if size in (4096, size_hints[0]):
                fault = f"meta page 1 {err}"
            continue
        if meta.page_size == size:
            metas.append(meta)
            break
    else:
        faults.append(fault)
    return metas, faults


def _explain_missing_meta(header: bytes, faults: List[str]) -> str:
    if not header:
        return "the file is empty"
    for program, magic in _COMPRESSED.items():
        if header.startswith(magic):
            return f"the file is compressed; decompress it with `{program} -d` first"
    return "no valid meta page: " + ", ".join(faults)
