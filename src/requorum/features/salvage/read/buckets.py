"""Read a db's root page and its small buckets, and check each item against what etcd stores there."""

import re
from dataclasses import dataclass, field

from requorum.etcd import messages, protowire
from requorum.etcd.bolt import bbolt
from requorum.etcd.mvcc import dbfile
from requorum.features.salvage.model import END, START, Gap, main_of
from requorum.features.salvage.read import leaves, pages, values

NAMES = tuple(sorted(name.decode() for name in dbfile.BUCKETS - {b"key"}))
_COUNTER, _REVISION, _VERSION = rb"\0.{7}", rb"[\0-\x7f].{7}_\0{8}", rb"3\.\d+\.\d+"
_SCHEDULED, _FINISHED = b"scheduledCompactRev", b"finishedCompactRev"
_SETTINGS = {
    ("auth", b"authEnabled"): rb"[\0\x01]",
    ("auth", b"authRevision"): _COUNTER,
    ("cluster", b"clusterVersion"): _VERSION,
    ("meta", b"consistent_index"): _COUNTER,
    ("meta", _FINISHED): _REVISION,
    ("meta", _SCHEDULED): _REVISION,
    ("meta", b"storageVersion"): _VERSION,
    ("meta", b"term"): _COUNTER,
}
_WIRE_TYPES = {
    "alarm": {1: 0, 2: 0},
    "lease": {1: 0, 2: 0, 3: 0},
    "authRoles": {1: 2, 2: 2},
    "authUsers": {1: 2, 2: 2, 3: 2, 4: 2},
}
_BCRYPT = re.compile(rb"\$2[a-z]?\$\d\d\$[./A-Za-z0-9]{53}")


@dataclass
class Contents:
    """The valid items of a bucket, the pages that were read, and the slots whose items may be lost."""

    items: dict[bytes, bytes] = field(default_factory=dict)
    pgids: set[int] = field(default_factory=set)
    lost: list[pages.Slot] = field(default_factory=list)


@dataclass
class Root:
    """The root page of one transaction. ``last`` is its newest revision key, or None if that is unreadable."""

    pgid: int
    buckets: dict[str, bbolt.Bucket] = field(default_factory=dict)
    whole: bool = False
    meta: dict[bytes, bytes] = field(default_factory=dict)
    last: bytes | None = None
    key_offset: int = 0
    """The file offset of the ``key`` bucket's leaf, if it is inline."""
    repaired: bool = False
    """Whether ``meta`` differs from the stored bucket, in which a compact revision is altered."""

    @property
    def index(self) -> int:
        """The consistent index."""
        return main_of(self.meta.get(b"consistent_index", b""))

    @property
    def finished(self) -> int:
        """The revision of the last compaction that ran to its end."""
        return main_of(self.meta.get(_FINISHED, b""))

    @property
    def compact(self) -> int:
        """The revision up to which records may have been compacted."""
        return max(self.finished, main_of(self.meta.get(_SCHEDULED, b"")))


def read_root(file: pages.PageFile, pgid: int) -> Root:
    """Read what survives of the root bucket at ``pgid``."""
    root = Root(pgid, whole=True)
    for slot in file.slots(pgid, set()):
        found = pages.elements(slot.raw, 1) if pages.kind_of(slot.raw, slot.pgid) == bbolt.LEAF else None
        if not found:
            root.whole = False
            if (slot.first and not slot.first.isascii()) or b"\0" in (slot.first or b""):
                break  # this is another bucket's tree
        for start, middle, end in found or ():
            name = slot.raw[start:middle].decode("latin-1")
            try:
                root.buckets[name] = bucket = bbolt.parse_bucket(slot.raw[middle:end], slot.pgid)
            except bbolt.BadPage:
                root.whole = False
                continue
            if name == "key":
                root.key_offset = slot.pgid * file.page_size + middle + 16
            if end > len(slot.raw) or (bucket.root and end - middle != 16):
                root.whole = False
                del root.buckets[name]
    known = {"key", *NAMES}
    if not {"key", "meta"} <= root.buckets.keys() or (root.buckets.keys() - known and known - root.buckets.keys()):
        root.whole = False  # an unknown name in place of a known one is a damaged name
        root.buckets = {name: bucket for name, bucket in root.buckets.items() if name in known}
    for name, bucket in root.buckets.items():
        if name != "key" and bucket.inline and read(file, root, name).lost:
            root.whole = False
    root.meta = read(file, root, "meta").items
    if records := root.buckets.get("key"):
        root.last = _last_inline(file, records.inline.data) if records.inline else last_key(file, records.root)
    _reconcile_compaction(root)
    return root


def _reconcile_compaction(root: Root) -> None:
    """Repair the compact revisions if one of them is altered. etcd would start at that revision, however high."""
    scheduled, finished = root.meta.get(_SCHEDULED), root.meta.get(_FINISHED)
    if not scheduled or not finished:
        return
    low, high = sorted((scheduled, finished))
    too_high = root.last is not None and main_of(high) > main_of(root.last) and values.differ_by_one_bit(low, high)
    if too_high or finished > scheduled:
        root.meta |= {_SCHEDULED: low if too_high else high, _FINISHED: low}
        root.repaired = True


def last_key(file: pages.PageFile, top: int) -> bytes | None:
    """Return the newest revision key under page ``top``, or None if it is unreadable."""
    slot = next(file.slots(top, set(), [Gap(b"\xfe", END)]), None)
    if slot is None or slot.high:
        return None
    items = leaves.read(file, slot.raw, slot.pgid) if pages.kind_of(slot.raw, slot.pgid) else []
    return _last_of(items) if items and slot.first in (None, items[0].key) else None


def _last_inline(file: pages.PageFile, raw: bytes) -> bytes | None:
    return START if pages.elements(raw) == [] else _last_of(leaves.read(file, raw, None))


def _last_of(items: list[leaves.Item]) -> bytes | None:
    return items[-1].key[:17] if items and items[-1].verdict != values.DAMAGED else None


def read(file: pages.PageFile, root: Root, name: str) -> Contents:
    """Read the valid items of a bucket other than ``key``."""
    contents, bucket = Contents(), root.buckets.get(name)
    everything = pages.Slot(root.pgid, None, None, 0, b"")
    if bucket is None:
        return contents if root.whole else Contents(lost=[everything])
    if bucket.inline:
        items, whole = leaf_items(name, bucket.inline.data)
        return Contents(items, lost=[] if whole else [everything])
    for slot in file.slots(bucket.root, contents.pgids):
        has_id = int.from_bytes(slot.raw[:8], "little") == slot.pgid
        items, whole = leaf_items(name, slot.raw) if has_id and slot.raw else ({}, False)
        if not all(in_slot(slot, key) for key in items) or (whole and slot.first and slot.first not in items):
            items = {}
        if items:
            contents.items |= items
            # The header's page count may be altered, and must not hide the pages after the leaf.
            size = sum(bbolt.ELEMENT_SIZE + len(key) + len(value) for key, value in items.items()) if whole else 0
            contents.pgids.update(range(slot.pgid, slot.pgid - (-(bbolt.HEADER_SIZE + size) // file.page_size)))
        if not (items and whole):
            contents.lost.append(slot._replace(raw=b""))
    if not contents.items:
        contents.pgids.clear()
    return contents


def in_slot(slot: pages.Slot, key: bytes) -> bool:
    """Return whether ``key`` belongs in ``slot``."""
    return (slot.first or b"") <= key and (slot.high is None or key < slot.high)


def leaf_items(name: str, raw: bytes) -> tuple[dict[bytes, bytes], bool]:
    """Return the items of a leaf that are valid in bucket ``name``, and whether all of them are."""
    found = pages.elements(raw)
    if found is None:
        guesses = (
            (raw[start:middle], raw[middle:end]) for start, middle, end in pages.guess_elements(raw) if end <= len(raw)
        )
        return {key: value for key, value in guesses if name in NAMES and _is_valid(name, key, value)}, False
    items: dict[bytes, bytes] = {}
    previous = b""
    for start, middle, end in found:
        key, value = raw[start:middle], raw[middle:end]
        if end <= len(raw) and _is_valid(name, key, value):
            items[key], previous = value, key
        elif name in _WIRE_TYPES and end <= len(raw):
            items.pop(previous, None)  # the damage may begin inside the previous value
    if found and name in _WIRE_TYPES and any(raw[found[-1][2] :][:32]):
        items.pop(previous, None)
    return items, len(items) == len(found)


def _is_valid(name: str, key: bytes, value: bytes) -> bool:
    try:
        if name in _WIRE_TYPES:
            return _is_valid_message(name, key, value)
        if name == "members_removed":
            return bool(re.fullmatch(rb"[0-9a-f]{1,16}", key)) and value == b"removed"
        if name == "members" or (name, key) in (("meta", b"confState"), ("cluster", b"downgrade")):
            data = messages.decode_json(value)
            return isinstance(data, dict) and (name != "members" or data.get("id") == int(key, 16))
    except ValueError:
        return False
    pattern = _SETTINGS.get((name, key))
    return bool(re.fullmatch(pattern, value, re.DOTALL)) if pattern else name not in NAMES


def _is_valid_message(name: str, key: bytes, value: bytes) -> bool:
    """Check a protobuf item. Raises WireError if it is malformed."""
    fields = list(protowire.fields(key if name == "alarm" else value))
    if not fields or any(_WIRE_TYPES[name].get(number) != wire for number, wire, _ in fields):
        return False
    if name == "alarm":
        return not value
    if name == "lease":
        return len(key) == 8 and fields[0][2] == main_of(key) and len(fields) > 1 and all(f[2] for f in fields)
    for number, _, content in fields[1:]:
        assert isinstance(content, bytes)
        if name == "authRoles" or number == 4:
            if any((n, wire) not in ((1, 0), (2, 2), (3, 2)) for n, wire, _ in protowire.fields(content)):
                return False
        elif b"\0" in content or (number == 2 and not _BCRYPT.fullmatch(content)):
            return False
    return fields[0] == (1, protowire.BYTES, key)
