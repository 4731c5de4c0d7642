"""Local copies of the files of a host without Python give the same results as the originals, and are cleaned up."""

import pytest

from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.hosts.shell.connection import Shell
from requorum.survey.datafiles.copies import Copies, Unreadable
from requorum.survey.readers import data_dir as reading
from tests.hosts.test_hosts import open_local_session


@pytest.fixture
def copies():
    instance = Copies()
    yield instance
    instance.close()


@pytest.fixture
def mirror(copies, tmp_path):
    return copies.mirror(Shell("m1", open_local_session), tmp_path / "copies", lambda *_: None)


def test_copied_member_gives_the_same_evidence(disks, copies, mirror, tmp_path):
    data, wal = str(disks / "m1/data"), str(disks / "m1/data/member/wal")
    mirror.copy_directory(f"{data}/member/snap")
    mirror.copy_directory(wal)
    assert mirror.call(reading.read_member, data, wal, in_full=True) == reading.read_member(data, wal, in_full=True)
    assert (tmp_path / "copies").stat().st_mode & 0o777 == 0o700
    assert mirror.path(f"{data}/member/snap/db").stat().st_nlink == 0, "a killed process must leave no copy"
    copies.close()
    assert not (tmp_path / "copies").exists()


def test_a_file_is_copied_again_only_when_it_has_changed(mirror, tmp_path):
    (tmp_path / "db").write_bytes(b"one")
    first = mirror.copy_file(tmp_path / "db").stat()
    assert mirror.copy_file(tmp_path / "db").stat().st_ctime_ns == first.st_ctime_ns
    (tmp_path / "db").write_bytes(b"other")
    assert mirror.copy_file(tmp_path / "db").read_bytes() == b"other"


def test_errors_name_the_path_on_the_host(mirror, tmp_path):
    db = tmp_path / "db"
    with pytest.raises(Unreadable):
        mirror.copy_file(db)
    db.write_bytes(b"no db")
    mirror.copy_file(db)
    with pytest.raises(EtcdFileError) as raised:
        mirror.call(dbfile.read_facts, str(db))
    assert raised.value.path == str(db)


def test_no_path_leads_out_of_the_directory(mirror, tmp_path):
    assert mirror.path("/var/../../../etc/passwd").is_relative_to(tmp_path / "copies")
    assert ".." not in mirror.path("/var/../../../etc/passwd").parts
