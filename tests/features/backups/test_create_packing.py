"""Packing, spools and the parsing of a namespace's UID."""

import contextlib
import hashlib

import pyrage
import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.base.errors import RequorumError
from requorum.features.backups import spool
from requorum.features.backups.commands.describe import parse_uid
from requorum.features.backups.packing import Abandoned, PackedFile

try:
    from compression import zstd
except ImportError:
    from backports import zstd

KEY = pyrage.x25519.Identity.generate()
RECIPIENTS = pytest.mark.parametrize("recipients", [[], [str(KEY.to_public())]], ids=["plain", "encrypted"])
NAMESPACE = b"k8s\0\n\x0f\n\x02v1\x12\tNamespace\x12\x16\n\x14\n\x0bkube-system*\x05ab-12"


@RECIPIENTS
@pytest.mark.parametrize(("size", "step"), [(100, 1), (100, 31), (100, 32), (100, 120), (3 << 20, 1 << 20)])
def test_blocks_of_any_size_round_trip(tmp_path, recipients, size, step):
    plain = hashlib.shake_128().digest(size)
    plain += hashlib.sha256(plain).digest()
    with contextlib.closing(PackedFile(tmp_path, "snapshot", "db", recipients)) as file:
        record = file.pack(plain[start : start + step] for start in range(0, len(plain), step))
        stored = b"".join(file.chunks())
    assert zstd.decompress(pyrage.decrypt(stored, [KEY]) if recipients else stored) == plain
    assert (record.size, record.sha256) == (len(stored), hashlib.sha256(stored).hexdigest())
    assert (record.plain_size, record.plain_sha256) == (len(plain), hashlib.sha256(plain).hexdigest())


@RECIPIENTS
def test_a_truncated_snapshot_never_ends_for_its_readers(tmp_path, recipients):
    file = PackedFile(tmp_path, "snapshot", "db", recipients)
    with contextlib.closing(file), pytest.raises(RequorumError, match="checksum"):
        file.pack([bytes(4096)])
    with pytest.raises(Abandoned):
        list(file.chunks())


def test_a_spool_spares_those_in_use_and_foreign_directories(tmp_path):
    (tmp_path / "requorum-spool-notes").mkdir()
    with spool.open_spool(tmp_path) as first, spool.open_spool(tmp_path):
        assert spool.count_spools(first) == 2
    assert [path.name for path in tmp_path.iterdir()] == ["requorum-spool-notes"]


def test_the_uid_is_read_unless_it_is_encrypted():
    assert parse_uid(NAMESPACE) == parse_uid(b'{"metadata": {"uid": "ab-12"}}') == "ab-12"
    assert parse_uid(b"k8s:enc:aescbc:v1:key:\xff") == parse_uid(b'{"metadata": 1}') == parse_uid(b"[" * 100_000) == ""


@given(st.integers(0, len(NAMESPACE)), st.binary(max_size=8))
def test_a_damaged_namespace_does_not_crash(offset, junk):
    assert parse_uid(NAMESPACE[:offset] + junk + NAMESPACE[offset + 1 :]).isascii()
