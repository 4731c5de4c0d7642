"""``backup get``, and ``backup verify`` of a file, on a backup that ``backup create`` took."""

import hashlib
import io
import json
import re
import shutil
import signal
import tarfile
from dataclasses import replace
from types import SimpleNamespace

import pytest

from lab.tools import packers
from requorum.features.backups import publish, spool
from tests import forked
from tests.cli.process import Requorum
from tests.features.backups import single_etcd
from tests.features.backups.single_etcd import backup_command
from tests.features.backups.stored import directory_store, manifest
from tests.features.rehearsal import killer

pytestmark = [pytest.mark.etcd, pytest.mark.root]


@pytest.fixture(scope="module")
def taken(etcd_dir, tmp_path_factory):
    root = tmp_path_factory.mktemp("taken")
    key = packers.prepare(root)
    with single_etcd.running(root, etcd_dir) as etcd:
        etcd.put("/key", "the-value")
        options = "--recipient", re.search(r"age1\w+", key.read_text())[0], "--include-secrets"
        done = backup_command(root, "create", "-i", "inventory.yaml", "--store", root / "store", *options)
        assert done.returncode in (0, 3), done.stderr
    return SimpleNamespace(store=root / "store", key=key, config=etcd.member.config)


@pytest.fixture
def requorum(tmp_path):
    return Requorum(tmp_path, in_process=True)


def test_the_files_are_private_and_restore(taken, requorum, tmp_path, etcd_dir):
    words, out = ("backup", "get", "latest", tmp_path / "out", "--store", taken.store), tmp_path / "out"
    assert "--identity" in requorum(*words, code=1).err
    assert not list(tmp_path.glob("out")) + list(tmp_path.glob("requorum-spool-*"))
    report = requorum.json(*words, "--identity", taken.key)
    assert {path.stat().st_mode & 0o077 for path in (out, *out.rglob("*"))} == {0}
    (secret,) = (name for name in report["files"] if name.startswith("secrets/"))
    assert (out / secret).read_bytes() == taken.config.read_bytes()
    assert (
        hashlib.sha256((out / "snapshot.db").read_bytes()).hexdigest() == report["manifest"]["files"][0]["plain_sha256"]
    )
    assert "already in use" in requorum(*words, "--identity", taken.key, code=2).err

    def verify(path, code=0):
        words = "backup", "verify", path, "--etcd-dir", etcd_dir, "--identity", taken.key, "-o", "json"
        return json.loads(requorum(*words, code=code).out)["copies"][0]

    for path in (out / "snapshot.db", *taken.store.glob("*/*/snapshot.db.zst.age")):
        assert verify(path)["verification"]["compared"] == ["revision", "keys", "hash"]
    alone = (out / "snapshot.db").rename(tmp_path / "alone.db")
    assert (verify(alone)["result"], verify(alone)["verification"]["compared"]) == ("restored", [])
    assert "no such file" in requorum("backup", "verify", out, code=2).err
    shutil.copy(alone, out / "snapshot.db")
    digest = report["manifest"]["files"][0]["plain_sha256"]
    (out / "manifest.json").write_text((out / "manifest.json").read_text().replace(digest, "0" * 64))
    assert verify(out, code=3)["result"] == "restored"
    intact = alone.read_bytes()
    for damaged in (intact.replace(b"the-value", b"THE-VALUE"), intact[:-5000], b"text"):
        alone.write_bytes(damaged)
        assert verify(alone, code=1)["result"] == "bad"


def test_a_damaged_copy_is_passed_over(taken, requorum, tmp_path):
    (snapshot,) = shutil.copytree(taken.store, tmp_path / "bad").glob("*/*/snapshot.*")
    snapshot.write_bytes(snapshot.read_bytes()[::-1])
    words = "backup", "get", "latest", tmp_path / "out", "--identity", taken.key, "--store", tmp_path / "bad"
    assert "is damaged" in requorum(*words, code=1).err
    assert not (tmp_path / "out").exists()
    assert requorum.json(*words, "--store", taken.store, code=3)["store"] == str(taken.store)


@pytest.mark.parametrize(
    ("name", "kind"), [("../../../outside", tarfile.REGTYPE), ("/outside", tarfile.REGTYPE), ("a", tarfile.SYMTYPE)]
)
def test_an_archive_cannot_write_outside_the_directory(requorum, tmp_path, name, kind):
    raw, entry, store = io.BytesIO(), tarfile.TarInfo(name), directory_store(tmp_path / "store")
    entry.type, entry.linkname = kind, str(tmp_path)
    with tarfile.open(fileobj=raw, mode="w") as archive:
        archive.addfile(entry)
    with spool.open_spool(tmp_path) as work:
        publish.publish(
            [b"db", hashlib.sha256(b"db").digest()],
            replace(manifest(0), files=()),
            [store],
            work,
            archives={"config": [raw.getvalue()]},
        )
    assert "invalid entry" in requorum("backup", "get", "latest", tmp_path / "out", "--store", store.url, code=1).err
    assert not list(tmp_path.glob("out*"))


@pytest.mark.slow
def test_a_kill_at_any_call_leaves_the_whole_directory_or_none(taken, requorum, tmp_path):
    def get(name, number, when):
        words = "backup", "get", "latest", tmp_path / name, "--store", taken.store, "--identity", taken.key
        child = forked.run(
            killer.argv(tmp_path / "calls", number, when, "kill", *words), cwd=tmp_path, env=requorum.env
        )
        found = {
            path.relative_to(tmp_path / name): path.read_bytes()
            for path in (tmp_path / name).rglob("*")
            if path.is_file()
        }
        return child.returncode, found

    backup = {path: path.read_bytes() for path in taken.store.glob("*/2*/*")}
    get("first", 0, "before")  # later runs find the state directory and the record of the key
    code, whole = get("whole", 0, "before")
    calls = len((tmp_path / "calls").read_text().splitlines())
    assert (code, len(whole), calls > 10) == (0, 4, True)
    for number in range(1, calls + 1):
        code, found = get(f"out{number}", number, "before")
        assert code == -signal.SIGKILL
        assert found == whole if (tmp_path / f"out{number}").exists() else not found
    assert get("last", 0, "before") == (0, whole)
    assert not list(tmp_path.glob("requorum-spool-*"))
    assert {path: path.read_bytes() for path in backup} == backup
