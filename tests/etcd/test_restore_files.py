"""A restore writes the same bytes with and without Python on the host, and rejects bad input."""

import hashlib

import pytest

from requorum.base.errors import RequorumError
from requorum.etcd import new_cluster
from requorum.etcd.bolt.bbolt import Bolt
from requorum.etcd.bolt.editing import Edit
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import restored
from requorum.hosts.connection import LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.system import files
from requorum.runs.workbench import restore
from requorum.survey.member import shell_fallback
from requorum.survey.readers import data_dir
from tests.fixtures.restoring import restore_member
from tests.hosts.test_hosts import open_local_session

CLUSTER = new_cluster.define([("a", ["http://a:2380"]), ("b", ["http://b:2380"])], "token")
HOSTS = {"python": LocalConnection, "shell": lambda: Shell("a", open_local_session)}


@pytest.fixture(params=HOSTS)
def host(request):
    return HOSTS[request.param]()


@pytest.fixture
def snapshot(crashed, tmp_path):
    with Bolt(str(crashed / "m1/data/member/snap/db")) as bolt:
        raw = bolt.read(0, bolt.meta.size)
    path = tmp_path / "it's a $napshot"
    path.write_bytes(raw + hashlib.sha256(raw).digest())
    return path


def tree(root):
    return {
        path.relative_to(root): (path.stat().st_mode, path.is_file() and files.compute_sha256(path))
        for path in root.rglob("*")
    }


@pytest.mark.slow
def test_shell_and_python_write_the_same_bytes(snapshot, tmp_path):
    before = snapshot.read_bytes()
    for name, connect in HOSTS.items():
        restore_member(connect(), snapshot, tmp_path / name, CLUSTER, "a", bump=5)
    assert tree(tmp_path / "shell") == tree(tmp_path / "python")
    assert restored.describe_mismatch(str(tmp_path / "shell/member/snap/db"), str(snapshot), bump=5) == ""
    assert snapshot.read_bytes() == before


@pytest.mark.parametrize("name", HOSTS)
def test_restore_in_place_can_be_repeated_and_still_shows_the_snapshot(snapshot, tmp_path, name):
    host, db = HOSTS[name](), tmp_path / "in-place"
    restore.write_db(snapshot, tmp_path / "copy", CLUSTER, bump=5, checksum=True)
    db.write_bytes(snapshot.read_bytes()[:-32])
    meta_pages = host.call(restore.read_meta_pages, db)
    for torn in (b"", b"", bytes(5000)):
        files.write_at(db, 0, torn)
        host.call(restore.edit_db, db, meta_pages, CLUSTER, bump=5)
        assert db.read_bytes() == (tmp_path / "copy/db").read_bytes()
    assert restored.describe_mismatch(str(db), str(db), bump=5, meta_pages=meta_pages) == ""
    assert restored.describe_mismatch(str(db), str(db), bump=6, meta_pages=meta_pages)
    assert restored.is_extension_of(str(db), str(snapshot), meta_pages)


@pytest.mark.parametrize(
    ("damage", "checksum", "message"),
    [
        (lambda raw: raw[:1000] + b"!" + raw[1001:], True, "does not match"),
        (lambda raw: raw[:-32], True, "does not end with"),
        (lambda raw: raw[:-8192], False, "truncated"),
        (lambda raw: bytes(8192) + raw[8192:], False, "no valid meta page"),
        (lambda raw: raw[:8192] + bytes(len(raw)), False, "wrong page id"),
        (lambda raw: b"", False, "empty"),
    ],
)
def test_damaged_snapshot_is_rejected(host, snapshot, tmp_path, damage, checksum, message):
    snapshot.write_bytes(damage(snapshot.read_bytes()))
    with pytest.raises(EtcdFileError) as caught:
        restore_member(host, snapshot, tmp_path / "data", CLUSTER, "a", checksum=checksum)
    assert message in caught.value.why


@pytest.mark.slow
def test_existing_files_are_not_overwritten(host, snapshot, tmp_path):
    restore_member(host, snapshot, tmp_path / "data", CLUSTER, "a")
    before = tree(tmp_path / "data")
    with pytest.raises(FileExistsError):
        restore_member(host, snapshot, tmp_path / "data", CLUSTER, "b", bump=5)
    with pytest.raises(RequorumError, match="not empty"):
        host.call(restore.write_wal, tmp_path / "data/member/wal", CLUSTER, "b")
    assert tree(tmp_path / "data") == before


@pytest.mark.parametrize("bump", [-1, (1 << 63) - 1])
def test_bump_must_give_a_valid_revision(snapshot, tmp_path, bump):
    with pytest.raises(EtcdFileError, match="cannot be bumped"):
        restore.write_db(snapshot, tmp_path / "snap", CLUSTER, bump=bump, checksum=True)


@pytest.mark.parametrize(("version", "count"), [("3.7.0", 1), ("3.8.0", 0)])
def test_snap_file_is_written_and_expected_until_3_8(snapshot, tmp_path, version, count):
    data = tmp_path / "data"
    restore_member(LocalConnection(), snapshot, data, CLUSTER, "a", version=version)
    assert len(list(data.glob("member/snap/*.snap"))) == count
    assert start_index(data, version) == 2


@pytest.mark.parametrize(("version", "index"), [("3.6.0", 0), ("3.7.0", 2)])
def test_snap_file_is_needed_only_before_3_7(snapshot, tmp_path, version, index):
    """An upgrade to 3.8 stops writing .snap files while the db still has storage version 3.7."""
    data = tmp_path / "data"
    restore_member(LocalConnection(), snapshot, data, CLUSTER, "a", version="3.8.0")
    assert start_index(data, version) == index


def start_index(data, storage_version):
    """Return the index from which etcd would read the WAL, if the db had that storage version."""
    with Bolt(str(data / "member/snap/db")) as bolt:
        edit = Edit(bolt)
        edit.replace(b"meta", edit.read(b"meta") | {b"storageVersion": storage_version.encode()})
        for offset, pages in edit.finish():
            files.write_at(data / "member/snap/db", offset, pages)
    return data_dir.read_member(str(data), str(data / "member/wal"), in_full=True)[1].reads_from


def test_snapshot_is_read_in_full_on_a_host_without_python(snapshot):
    through_shell = shell_fallback.read_snapshot(HOSTS["shell"](), str(snapshot), "a", in_full=True).sound_db
    assert (
        through_shell.known_checked.hash
        == data_dir.read_snapshot(str(snapshot), "a", in_full=True).sound_db.known_checked.hash
    )


@pytest.mark.parametrize(
    "other", [("a", ["http://b:1"]), ("b", ["http://a:1"]), ("b", []), ("b", ["http://b"]), ("b", ["http://b:1/"])]
)
def test_membership_that_etcd_rejects_is_rejected(other):
    with pytest.raises(ValueError, match=r"name|URL"):
        new_cluster.define([("a", ["http://a:1"]), other], "token")
