"""The checksums match their published test vectors, and the pure Python CRC matches the native one."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.etcd import checksum


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"", 0),
        (b"123456789", 0xE3069283),
        (bytes(32), 0x8A9136AA),
        (b"\xff" * 32, 0x62A8AB43),
        (bytes(range(32)), 0x46DD794E),
        (bytes(range(31, -1, -1)), 0x113FDB5C),
    ],
)
def test_crc32c_matches_rfc_3720(data: bytes, expected: int) -> None:
    """The vectors are from appendix B.4, plus the standard CRC-32C check value."""
    assert checksum.crc32c_python(data) == expected
    assert checksum.crc32c(data) == expected


@given(data=st.binary(max_size=300), seed=st.integers(0, 0xFFFFFFFF))
def test_python_crc_matches_the_native_one(data: bytes, seed: int) -> None:
    expected = checksum.crc32c(data, seed)
    assert checksum.crc32c_python(data, seed) == expected
    assert checksum.crc32c_python(memoryview(data), seed) == expected
    assert checksum.crc32c(memoryview(data), seed) == expected


@given(data=st.binary(max_size=300), cut=st.integers(0, 300))
def test_crc_can_be_computed_incrementally(data: bytes, cut: int) -> None:
    """The CRC chain of a WAL depends on this."""
    for crc in (checksum.crc32c, checksum.crc32c_python):
        assert crc(data[cut:], crc(data[:cut])) == crc(data)


@given(first=st.binary(max_size=300), second=st.binary(max_size=300), zeroes=st.sampled_from([0, 1, 1 << 20]))
def test_combined_crcs_equal_the_crc_of_the_concatenation(first: bytes, second: bytes, zeroes: int) -> None:
    second += bytes(zeroes)
    joined = checksum.crc32c_combine(checksum.crc32c(first), checksum.crc32c(second), len(second))
    assert joined == checksum.crc32c(first + second)


@given(data=st.binary(min_size=1, max_size=300), where=st.integers(0), bit=st.integers(0, 7))
def test_single_bit_flip_changes_both_checksums(data: bytes, where: int, bit: int) -> None:
    flipped = bytearray(data)
    flipped[where % len(data)] ^= 1 << bit
    assert checksum.crc32c(flipped) != checksum.crc32c(data)
    assert checksum.fnv1a64(flipped) != checksum.fnv1a64(data)


@pytest.mark.parametrize(
    ("data", "expected"),
    [(b"", 0xCBF29CE484222325), (b"a", 0xAF63DC4C8601EC8C), (b"foobar", 0x85944171F73967E8)],
)
def test_fnv1a64_matches_the_published_vectors(data: bytes, expected: int) -> None:
    """The vectors are from the FNV authors' test suite."""
    assert checksum.fnv1a64(data) == expected
