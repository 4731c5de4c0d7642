"""Records in the state directory."""

import resource
from dataclasses import replace

import pytest

from requorum.base.errors import RequorumError
from requorum.features.fleet.local.records import DirectoryRecords, directory_of
from requorum.features.fleet.model import Fleet
from requorum.hosts.parallel import parallel_map


def test_any_name_gets_its_own_private_file(state):
    records, names = DirectoryRecords(state), ["a", "A", "../a", "北京", "x" * 500]
    for name in names:
        records.write("check", name, name.encode())
    assert dict(records.read_many("check", ["missing", *names])) == {name: name.encode() for name in names}
    assert [path.stat().st_mode & 0o777 for path in (state, *state.glob("check/*"))] == [0o700] + [0o600] * 5
    records.delete("check", "a")
    assert (records.read("check", "a"), records.read("backup", "A")) == (None, None)


def test_missing_records_create_nothing(state):
    DirectoryRecords(state).delete("check", "a")
    assert DirectoryRecords(state).read("check", "a") is None
    assert not state.exists()


def test_fleets_with_one_name_are_separate_unless_they_are_the_same_file(tmp_path):
    fleet = Fleet(name="prod", path=tmp_path / "fleet.yaml", clusters=())
    (tmp_path / "link").symlink_to(tmp_path)
    assert directory_of(fleet) != directory_of(replace(fleet, path=tmp_path / "other.yaml"))
    assert directory_of(fleet) == directory_of(replace(fleet, path=tmp_path / "link/fleet.yaml"))


def test_parallel_writers_never_mix_their_content(state):
    records, contents = DirectoryRecords(state), [bytes([number]) * 1000 * number for number in range(1, 17)]
    seen = parallel_map(lambda content: records.write("check", "a", content) or records.read("check", "a"), contents)
    assert set(seen) <= set(contents)


def test_failed_write_keeps_the_old_record_and_leaves_no_partial_file(state):
    records, limits = DirectoryRecords(state), resource.getrlimit(resource.RLIMIT_FSIZE)
    records.write("check", "a", b"old")
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, limits[1]))
    try:
        with pytest.raises(RequorumError, match="cannot write"):
            records.write("check", "a", bytes(2 << 20))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert [path.read_bytes() for path in (state / "check").iterdir()] == [b"old"]
