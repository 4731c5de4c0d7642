"""Recognize disk damage inside a value, where neither bbolt nor etcd has any structure to check.

Disks damage whole sectors, while a value's own content is unrelated to sector boundaries. A run of zeros or noise that
starts and ends on such boundaries is therefore damage.
"""

import re

SECTOR = 512
SOUND, ODD, DAMAGED = range(3)
_STEP = 16
_ZEROS, _ONES = bytes(SECTOR // _STEP), b"\xff" * (SECTOR // _STEP)
_ASCII = bytes(range(128))
_PAGE_HEADER = re.compile(rb"....\0{4}(?:[\x01\x02\x10]\0....\0\0|\x04\0{7}\xed\xda\x0c\xed)", re.DOTALL)
_EDGE = 32


def assess(raw: bytes, start: int, end: int, page_size: int) -> int:
    """Return SOUND, ODD or DAMAGED for the value ``raw[start:end]``. ``raw`` begins on a page boundary."""
    for offset in range(start + -start % page_size, end, page_size):
        if offset + 16 <= end and _PAGE_HEADER.match(raw, offset) and _is_header(raw, offset):
            return DAMAGED
    sample = raw[start:end:_STEP]
    if not _is_noise(raw[start : start + 3 * _EDGE]) and _high_bytes(sample) > 5 and _has_noise(raw, start, end):
        return DAMAGED
    return _assess_blanks(raw, start, end) if _ZEROS in sample or _ONES in sample else SOUND


def _is_header(raw: bytes, offset: int) -> bool:
    """Return whether the first element follows a supposed page header. An array of small integers has none."""
    flags, count = raw[offset + 8], int.from_bytes(raw[offset + 10 : offset + 12], "little")
    position = offset + (16 if flags == 1 else 20)
    return flags > 2 or (count > 0 and int.from_bytes(raw[position : position + 4], "little") == count * 16)


def _assess_blanks(raw: bytes, start: int, end: int) -> int:
    verdict = SOUND
    for run in re.finditer(rb"\0{512,}|\xff{512,}", raw[start:end]):
        low, high = start + run.start(), start + run.end()
        if (low, high) == (start, end):
            return SOUND
        if -low % SECTOR < 4 and (high % SECTOR < 4 or high == end):
            return DAMAGED
        verdict = ODD
    return verdict


def _high_bytes(data: bytes) -> int:
    return len(data.translate(None, _ASCII))


def _is_noise(data: bytes) -> bool:
    return _high_bytes(data) * 5 > len(data)


def _has_noise(raw: bytes, start: int, end: int) -> bool:
    """Return whether text turns into random bytes at one sector boundary, and back at another."""
    inside = False
    for offset in range(start + -start % SECTOR, end + 1, SECTOR):
        before, after = raw[max(offset - _EDGE, start) : offset], raw[offset : min(offset + _EDGE, end)]
        if inside and _is_noise(before) and _high_bytes(after) < 3:
            return True
        if not (_is_noise(raw[offset : offset + SECTOR]) and len(set(raw[offset : offset + SECTOR])) > 180):
            inside = False
        elif _is_noise(after) and _high_bytes(before) < 3:
            inside = len(before) == _EDGE
    return False
