"""Recognize disk damage inside a value, where neither bbolt nor etcd has any structure to check.

Disks damage whole sectors, while a value's own content is unrelated to sector boundaries. A run of zeros or noise that
starts and ends on such boundaries is therefore damage.
"""

import re

from requorum.etcd import protowire

SECTOR = 512
SOUND, UNVERIFIED, DAMAGED = range(3)
_STEP = 16
_MIN_ZEROED_END = SECTOR - 8
"""A zeroed sector can reach into the next record's revision and leave its key well-formed."""
_BLANKS = re.compile(rb"\0{%d,}|\xff{%d,}" % (_MIN_ZEROED_END, SECTOR))
_ZEROS, _ONES = bytes(_MIN_ZEROED_END // _STEP), b"\xff" * (SECTOR // _STEP)
_HIGH_BIT = bytes(byte >> 7 for byte in range(256))
_PAGE_HEADER = re.compile(rb"....\0{4}(?:[\x01\x02\x10]\0....\0\0|\x04\0{7}\xed\xda\x0c\xed)", re.DOTALL)
_PRINTABLE = bytes(range(32, 127))
_TEXT = _PRINTABLE + b"\t\n\r"
_LENGTH = re.compile(rb"[\x0a\x12\x1a]([\x80-\xff]{1,2}[\x01-\x7f])")
RECORD_START = re.compile(rb"_\0{5}...t?\x0a", re.DOTALL)
"""The part of a record from its revision's separator to its first field tag."""
_EDGE = 32


def assess(raw: bytes, start: int, end: int, page_size: int) -> int:
    """Return SOUND, UNVERIFIED or DAMAGED for the value ``raw[start:end]``. ``raw`` begins on a page boundary.

    Text inside noise counts like noise inside text. A page header at a page boundary shows a reused overflow page.
    """
    for offset in range(start + -start % page_size, end, page_size):
        if offset + 16 <= end and _PAGE_HEADER.match(raw, offset) and _is_header(raw, offset):
            return DAMAGED
        if not raw[offset - 1] and offset - page_size >= start and _is_leaf_end(raw, offset - page_size, offset):
            return DAMAGED
        if raw[offset : offset + _EDGE].isascii() and _is_text_in_noise(raw, offset, offset + page_size, start, end):
            return DAMAGED
    sample = raw[start:end:_STEP]
    if not sample.isascii() and _may_mix_text_and_noise(raw, start, sample) and _has_noise(raw, start, end):
        return DAMAGED
    return _assess_blanks(raw, start, end) if _ZEROS in sample or _ONES in sample else SOUND


def differ_by_one_bit(ours: bytes, theirs: bytes) -> bool:
    """Return whether one flipped bit turns ``ours`` into ``theirs``."""
    return len(ours) == len(theirs) and (int.from_bytes(ours) ^ int.from_bytes(theirs)).bit_count() == 1


def ends_like_another_page(raw: bytes, start: int, end: int) -> bool:
    """Return whether the text in [``start``, ``end``) turns into binary data at a sector boundary, and then into zeros."""
    if not raw.endswith(bytes(_STEP), start, end):
        return False
    end = start + len(raw[start:end].rstrip(b"\0"))
    offset = end - end % SECTOR
    before, after = raw[offset - _EDGE : offset], raw[offset : min(offset + 8, end)]
    return offset - _EDGE > start and not before.translate(None, _TEXT) and bool(after.translate(None, _TEXT))


def _is_text_in_noise(raw: bytes, low: int, high: int, start: int, end: int) -> bool:
    """Return whether random bytes turn into text exactly at ``low``, which holds a record or ends at ``high``."""
    if low - _STEP < start or high + _STEP > end or any(raw[at : at + _STEP].isascii() for at in (low - _STEP, high)):
        return False
    around = raw[max(low - SECTOR, start) : low] + raw[high : min(high + SECTOR, end)]
    is_text = _high_bytes(raw[low:high]) * 16 < high - low and raw[high - _EDGE : high].isascii()
    return _is_noise(around) and len(set(around)) > 180 and (is_text or bool(RECORD_START.search(raw, low, high)))


def _is_header(raw: bytes, offset: int) -> bool:
    """Return whether the first element follows a supposed page header. An array of small integers has none."""
    flags, count = raw[offset + 8], int.from_bytes(raw[offset + 10 : offset + 12], "little")
    position = offset + (16 if flags == 1 else 20)
    return flags > 2 or (count > 0 and int.from_bytes(raw[position : position + 4], "little") == count * 16)


def _is_leaf_end(raw: bytes, low: int, high: int) -> bool:
    """Return whether a page has a record, and padding that stops exactly at its end, like another leaf's last page."""
    return bool(raw[high] and not any(raw[high - 8 : high]) and RECORD_START.search(raw, low, high))


def _assess_blanks(raw: bytes, start: int, end: int) -> int:
    verdict = SOUND
    for run in _BLANKS.finditer(raw, start, end):
        low, high = run.span()
        if high - low < SECTOR and not raw.startswith(bytes(SECTOR), low + -low % SECTOR):
            continue
        if (low, high) == (start, end):
            return SOUND
        if -low % SECTOR < 4 and (high % SECTOR < 4 or high == end):
            return DAMAGED
        verdict = UNVERIFIED
    return verdict


def _high_bytes(data: bytes) -> int:
    return int.from_bytes(data.translate(_HIGH_BIT)).bit_count()  # on random data, twice as fast as count()


def _is_noise(data: bytes) -> bool:
    return _high_bytes(data) * 5 > len(data)


def _may_mix_text_and_noise(raw: bytes, start: int, sample: bytes) -> bool:
    """Rule out plain text and encrypted values cheaply."""
    high = _high_bytes(sample)
    return high > 5 and (high * 4 < len(sample) or _high_bytes(raw[start : start + 128]) < 20)


def _has_noise(raw: bytes, start: int, end: int) -> bool:
    """Return whether text turns into random bytes at one sector boundary, and back at another."""
    began = 0
    for offset in range(start + -start % SECTOR, end + 1, SECTOR):
        before, after = raw[max(offset - _EDGE, start) : offset], raw[offset : min(offset + _EDGE, end)]
        if began and _is_edge(after, before[-8:]) and not _is_field(raw, began, offset):
            return True
        sector = raw[offset : offset + SECTOR]
        if not (_is_noise(sector) and len(set(sector)) > 180):
            began = 0
        elif not began and _is_edge(before, after[:8]):
            began = offset
    return False


def _is_edge(text: bytes, noise: bytes) -> bool:
    return _high_bytes(text) * 8 <= len(text) and bool(noise.translate(None, _PRINTABLE))


def _is_field(raw: bytes, low: int, high: int) -> bool:
    """Return whether a protobuf length near ``low`` reaches to about ``high``, as before binary data in a Secret."""
    for length in _LENGTH.finditer(raw, low - 2 * _EDGE, low + 8):
        if abs(length.end() + protowire.read_varint(length[1], 0)[0] - high) <= _EDGE:
            return True
    return False
