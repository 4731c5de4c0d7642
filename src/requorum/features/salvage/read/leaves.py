"""Find the records of the ``key`` bucket in a leaf, or in bytes that have lost their page header."""

import re
import struct
from collections.abc import Iterator
from typing import NamedTuple

from requorum.etcd.faults import BLOCK
from requorum.features.salvage.read import pages, values
from requorum.survey.kubernetes import decoding

KEY = re.compile(rb"[\0-\x7f].{7}_\0{5}...t?", re.DOTALL)
_VARINT = rb"([\x80-\xff]{0,9}[\x01-\x7f])"
_NAME = re.compile(rb"\x0a" + _VARINT)
_SHORT_NAMES = {bytes((0x0A, size)): size for size in range(1, 128)}
"""The usual matches of ``_NAME``, which are faster to look up."""
_PUT = re.compile(rb"\x10%b\x18%b\x20%b(?:\x2a%b)?" % ((_VARINT,) * 4))
_LEASE_TAG = 0x30
_LEASE = re.compile(bytes([_LEASE_TAG]) + _VARINT)

_MAX_CACHED = 4096
NO_BOUND = 1 << 63

Fields = tuple[bytes, int, int, int, int, int, int]
"""A KeyValue's key, create_revision, version (0 in a deletion) and lease, its value's start and end, and its own end."""


class Item(NamedTuple):
    """A record at [start, end) of a buffer. ``name`` is its etcd key, or empty if that is unreadable.

    A ``suspect`` is DAMAGED only because of how its value looks. A real value can look like that too.
    """

    key: bytes
    start: int
    end: int
    name: bytes
    verdict: int
    suspect: bool = False


class _Varints(dict[bytes, int]):
    """A bounded cache of decoded varints. A hit costs half as much as with ``lru_cache``."""

    def __missing__(self, varint: bytes) -> int:
        if len(self) >= _MAX_CACHED:
            self.clear()
        number = 0
        for byte in reversed(varint):
            number = number << 7 | byte & 0x7F
        self[varint] = number
        return number


_NUMBERS = _Varints()


def parse(raw: bytes, key: bytes, start: int) -> Fields | None:
    """Parse the KeyValue at ``start``. Return None unless etcd could have written it under revision key ``key``."""
    if size := _SHORT_NAMES.get(raw[start : start + 2]):
        start += 2
    elif found := _NAME.match(raw, start):
        start, size = found.end(), _NUMBERS[found[1]]
    else:
        return None
    end = start + size
    if end > len(raw):
        return None
    if len(key) == 18:
        return raw[start:end], 0, 0, 0, end, end, end
    put = _PUT.match(raw, end)
    if not put:
        return None
    create, mod, version, size = _NUMBERS[put[1]], _NUMBERS[put[2]], _NUMBERS[put[3]], _NUMBERS[put[4] or b""]
    if (
        mod != int.from_bytes(key[:8])
        or create > mod
        or (version == 1 and create != mod)
        or size >> 31
        or version >> 63
    ):
        return None
    value = put.end()
    stop = value + size
    if stop < len(raw) and raw[stop] == _LEASE_TAG and (lease := _LEASE.match(raw, stop)):
        return raw[start:end], create, version, _NUMBERS[lease[1]], value, stop, lease.end()
    return raw[start:end], create, version, 0, value, stop, stop


def read(file: pages.PageFile, raw: bytes, pgid: int | None) -> list[Item]:
    """Return all items of a leaf, or none if its element table is damaged. ``pgid`` is None for an inline leaf."""
    items = _read_table(file, raw, pgid)
    # An inline leaf has no page of its own, and a matching checksum rules out damage.
    if items and pgid is not None and not file.has_valid_checksum:
        _check_last_item(items, raw, file.page_size)
        _condemn_unreadable(items, file, pgid)
    _note_suspects(items, file, raw)
    return items


def _read_table(file: pages.PageFile, raw: bytes, pgid: int | None) -> list[Item]:
    """Return one item for each element of a leaf's table, in order, or none if the table is damaged.

    The loop runs for every record of a db, so it avoids calls for a well-formed one.
    """
    items: list[Item] = []
    previous = b""
    for start, middle, end in pages.elements(raw) or ():
        if middle - start not in (17, 18):  # the size of a revision key, without or with the mark of a deletion
            return []
        key = raw[start:middle]
        if len(key) != middle - start or not KEY.fullmatch(key):
            _condemn_before_garbage(items, raw, key, middle)
            items.append(Item(key, start, end, b"", values.DAMAGED))
            continue

        fields = parse(raw, key, middle)
        if fields and fields[6] == end <= len(raw):
            verdict = values.SOUND if file.has_valid_checksum else _assess_value(file, raw, pgid, start, fields)
            items.append(Item(key, start, end, fields[0] if fields[2] else b"", verdict, verdict == values.DAMAGED))
        elif item := _irregular_item(file, raw, pgid, (start, middle, end), fields):
            verdict = item.verdict
            items.append(item)
        else:
            return []

        if verdict != values.DAMAGED:
            if key[:17] <= previous:  # bbolt sorts its keys, so one of them was altered
                _condemn_unordered(items)
            previous = key[:17]
    return items


def _assess_value(file: pages.PageFile, raw: bytes, pgid: int | None, start: int, fields: Fields) -> int:
    """Return the verdict on the value of the well-formed record at ``start``, which no checksum confirms."""
    name, _, _, _, value_start, value_end, end = fields
    # A large record can lose a sector or an overflow page and still parse.
    if end - start > values.SECTOR and pgid is not None:
        verdict = values.assess(raw, value_start, value_end, file.page_size)
        if verdict != values.SOUND:
            return verdict
        if _holds_record(raw, value_start, value_end, file.page_size):
            return values.UNVERIFIED
    # A Kubernetes object that the API server could not decode may have altered bytes.
    if decoding.is_malformed(name, raw[value_start:value_end]):
        return values.UNVERIFIED
    return values.SOUND


def _irregular_item(
    file: pages.PageFile, raw: bytes, pgid: int | None, element: tuple[int, int, int], fields: Fields | None
) -> Item | None:
    """Return the item for an element with a valid key but no KeyValue of its size, or None if the table is at fault."""
    start, middle, end = element
    key = raw[start:middle]
    name = fields[0] if fields and fields[2] else b""
    if middle == end and key[9:] == bytes(8):
        return Item(key, start, end, name, values.SOUND)  # the empty record that --bump-revision writes
    if fields and fields[6] <= len(raw) < end:
        as_parsed = Item(key, start, fields[6], b"", values.DAMAGED)
        if pgid is not None and _is_last(raw, as_parsed, file.page_size):
            return None  # the record is whole, and its size in the table is wrong
        file.suspects.add(key)
    return Item(key, start, end, name, values.DAMAGED)


def _condemn_before_garbage(items: list[Item], raw: bytes, invalid_key: bytes, middle: int) -> None:
    """Reject the last item if the next element has lost both its key and its KeyValue, which starts at ``middle``."""
    if items and middle < len(raw) and not parse(raw, invalid_key, middle):
        _condemn(items, -1)  # the damage may begin inside the previous value


def _check_last_item(items: list[Item], raw: bytes, page_size: int) -> None:
    """Lower the verdict on the last item if the leaf looks torn. No later record would reveal that."""
    last = items[-1]
    if not _ends_cleanly(raw, last, page_size):
        _condemn(items, -1, suspect=last.suspect or last.verdict != values.DAMAGED)
    elif last.verdict == values.SOUND and values.ends_like_another_page(raw, last.start, last.end):
        items[-1] = last._replace(verdict=values.UNVERIFIED)


def _condemn_unreadable(items: list[Item], file: pages.PageFile, pgid: int) -> None:
    """Reject the items that touch a block that the disk could not read."""
    if not file.bad_blocks.starts:
        return
    for number, item in enumerate(items):
        if _is_unreadable(file, pgid, item):
            _condemn(items, number)


def _note_suspects(items: list[Item], file: pages.PageFile, raw: bytes) -> None:
    """Add the rejected records that are well-formed to ``file.suspects``."""
    for item in items:
        if item.verdict == values.DAMAGED and item.end <= len(raw) and parse(raw, item.key, item.start + len(item.key)):
            file.suspects.add(item.key)


def carve(file: pages.PageFile, raw: bytes, pgid: int) -> Iterator[Item]:
    """Yield the records in ``raw`` that are directly followed by another record or by a leaf's padding."""
    position = 8
    while found := values.RECORD_START.search(raw, position):
        start, middle, position = found.start() - 8, found.end() - 1, found.end()
        key = raw[start:middle]
        fields = parse(raw, key, middle) if KEY.fullmatch(key) else None
        if not fields or fields[6] > len(raw):
            continue
        end = fields[6]
        item = Item(key, start, end, fields[0], values.assess(raw, fields[4], fields[5], file.page_size))
        bounded = raw[end : end + 17] > key if KEY.match(raw, end) else _is_last(raw, item, file.page_size)
        if bounded and item.verdict != values.DAMAGED and not _is_unreadable(file, pgid, item):
            position = end
            yield item._replace(verdict=values.UNVERIFIED) if _is_undecodable(raw, fields) else item
        else:
            file.suspects.add(key)


def _is_undecodable(raw: bytes, fields: Fields) -> bool:
    """Return whether a record holds a Kubernetes object that the API server could not decode."""
    return decoding.is_malformed(fields[0], raw[fields[4] : fields[5]])


def _holds_record(raw: bytes, start: int, end: int, page_size: int) -> bool:
    """Return whether a value has another record before its last page boundary, as a torn write leaves it."""
    stop = end - end % page_size
    found = values.RECORD_START.finditer(raw, start + 8, stop) if stop - start > page_size else ()
    return any(parse(raw, raw[match.start() - 8 : match.end() - 1], match.end() - 1) for match in found)


def compaction_bound(items: list[Item]) -> int:
    """Return a revision that compaction had not passed when it last rewrote this leaf, or NO_BOUND.

    Compaction removes deletions, and every put of a key but its last.
    """
    names = set()
    for item in items:
        if item.verdict != values.DAMAGED and (len(item.key) == 18 or item.name in names):
            return int.from_bytes(item.key[:8]) - (len(item.key) == 17)
        names.add(item.name or None)
    return NO_BOUND


def _is_last(raw: bytes, item: Item, page_size: int) -> bool:
    """Return whether a record is whole, and followed by a leaf's padding."""
    end = item.end
    padding = raw[end : end + -end % page_size]
    if len(padding) < 4 or any(padding) or not any(raw[end - 2 : end]) or not _ends_cleanly(raw, item, page_size):
        return False
    return end % values.SECTOR > 0 or _is_listed(raw, item)  # a zeroed sector may have held its lease


def _is_listed(raw: bytes, item: Item) -> bool:
    """Return whether an element of a damaged table still has the position and sizes of a record."""
    sizes = struct.pack("<II", len(item.key), item.end - item.start - len(item.key))
    element = raw.rfind(sizes, 0, item.start) - 8
    return element > 0 and element + int.from_bytes(raw[element + 4 : element + 8], "little") == item.start


def _condemn(items: list[Item], number: int, *, suspect: bool = False) -> None:
    items[number] = items[number]._replace(verdict=values.DAMAGED, suspect=suspect)


def _condemn_unordered(items: list[Item]) -> None:
    """Reject the last item and those that it should precede, except one whose key its mod_revision confirms."""
    last = items[-1].key
    rivals = [n for n, item in enumerate(items) if item.verdict != values.DAMAGED and item.key >= last[:17]]
    confirmed = [n for n in rivals if items[n].key[9:] == bytes(8)]
    for number in rivals:
        if number not in confirmed or (number == len(items) - 1 and len(confirmed) > 1):
            _condemn(items, number)


def _ends_cleanly(raw: bytes, last: Item, page_size: int) -> bool:
    """Return whether a leaf's last record is followed by zeros, which do not reach back to a sector boundary."""
    end = last.end
    if raw[end : end + min(-end % page_size, 32)].strip(b"\0"):
        return False
    if end > len(raw) or raw[end - 1] or end - last.start == 17:
        return True
    kept = last.start + len(raw[last.start : end].rstrip(b"\0"))
    if raw[kept - 3 : end] == b'\x1a\0"\0':  # the end of every Kubernetes protobuf envelope
        return True
    return -kept % values.SECTOR >= min(4, end - kept)


def _is_unreadable(file: pages.PageFile, pgid: int, item: Item) -> bool:
    base = pgid * file.page_size
    return any(base + item.start - BLOCK < block < base + item.end for block in file.bad_blocks.starts)
