"""Read leaves whose records end at or near a sector boundary, or whose element table is damaged."""

import struct

import pytest

from requorum.etcd import protowire
from requorum.features.salvage.model import revision_key
from requorum.features.salvage.read import leaves, pages, values


@pytest.fixture
def file(tmp_path):
    with (tmp_path / "db").open("w+b") as empty:
        yield pages.PageFile(empty.fileno())


def leaf(*ends, lease=b""):
    """Return page 2 with puts whose values end at these offsets."""
    table, body = struct.pack("<QHHI", 2, 2, len(ends), 0), b""
    for main, end in enumerate(ends, 2):
        start = 16 + 16 * len(ends) + len(body)
        put = protowire.bytes_field(1, b"/k") + bytes([0x10, main, 0x18, main, 0x20, 1])
        put += protowire.bytes_field(5, b"v" * (end - start - 17 - len(put) - 3)) + lease
        table += struct.pack("<IIII", 0, start - len(table), 17, len(put))
        body += revision_key(main) + put
    return bytearray((table + body).ljust(4096, b"\0"))


@pytest.mark.parametrize("end", range(980, 1030))
def test_zeroed_sector_at_the_end_of_a_value_is_damage(file, end):
    raw = leaf(end, 2000)
    raw[512:1024] = bytes(512)
    assert leaves.read(file, bytes(raw), 2)[0].verdict == values.DAMAGED


def test_last_page_of_another_leaf_inside_a_value_is_damage(file):
    raw = leaf(12000)
    raw[4096:8192] = leaf(7000, 8000)[4096:].ljust(4096, b"\0")
    assert leaves.read(file, bytes(raw), 2)[0].verdict == values.DAMAGED


def test_zeros_that_fill_no_sector_are_data(file):
    raw = leaf(1100, 2000)
    raw[592:1100] = bytes(508)
    assert leaves.read(file, bytes(raw), 2)[0].verdict == values.SOUND


def test_last_record_with_an_impossible_size_is_carved(file):
    raw = leaf(500, 1000)
    raw[46] ^= 0x20
    assert not leaves.read(file, bytes(raw), 2)
    assert [item.end for item in leaves.carve(file, bytes(raw), 2)] == [500, 1000]


@pytest.mark.parametrize(("lease", "ends"), [(b"", [1024]), (b"\x30\x07", [])])
def test_record_before_a_blank_sector_is_carved_if_the_table_confirms_its_size(file, lease, ends):
    raw = leaf(1024, lease=lease)
    raw[16], raw[1024:1536] = 0x20, bytes(512)
    assert [item.end for item in leaves.carve(file, bytes(raw), 2)] == ends


def test_record_of_another_leaf_inside_a_large_value_is_reported(file):
    raw = leaf(14000)
    assert leaves.read(file, bytes(raw), 2)[0].verdict == values.SOUND
    raw[5120:8192] = leaf(5500, 9000)[5120:8192]
    assert leaves.read(file, bytes(raw), 2)[0].verdict == values.UNVERIFIED
