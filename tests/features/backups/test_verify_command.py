"""``backup verify``, and the store's README, on a backup that ``backup create`` took."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from lab.tools import packers
from requorum.base.runtime.polling import attempts
from requorum.features.backups import catalog, freshness
from requorum.features.backups.stores.opening import open_stores
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway
from requorum.inventory.backups import StoreSettings
from tests.features.backups import single_etcd
from tests.features.backups.proxy import Fault
from tests.features.backups.single_etcd import backup_command, wrapped_tools

pytestmark = [pytest.mark.etcd, pytest.mark.root]
SNAPSHOT = "snapshot.db.zst.age"


@pytest.fixture(scope="module")
def taken(etcd_dir, tmp_path_factory):
    """An encrypted and a plain store, and the writes that were acknowledged before their backups."""
    root = tmp_path_factory.mktemp("taken")
    key = packers.prepare(root)
    with single_etcd.running(root, etcd_dir) as etcd:
        writes = {f"/{n % 40}": (str(n), etcd.put(f"/{n % 40}", str(n))) for n in range(60)}
        for name, args in (("encrypted", ["--recipient", re.search(r"age1\w+", key.read_text())[0]]), ("plain", [])):
            done = backup_command(root, "create", "-i", "inventory.yaml", "--store", root / name, *args)
            assert done.returncode in (0, 3), done.stderr
    return SimpleNamespace(root=root, key=key, writes=writes)


@pytest.fixture
def backup(taken, tmp_path):
    """The backup's directory in a copy of the encrypted store."""
    return next(shutil.copytree(taken.root / "encrypted", tmp_path / "store").glob("one/*"))


@pytest.fixture
def verify(taken, backup, tmp_path, etcd_dir):
    def run(*args, code=0, key=taken.key, tools=etcd_dir, store=tmp_path / "store", wrapper=()):
        args = [*args, "--store", store, "--etcd-dir", tools, "-o", "json", *(["--identity", key] if key else [])]
        done = backup_command(tmp_path, "verify", *args, wrapper=wrapper)
        assert code in (None, done.returncode), done.stdout + done.stderr
        assert ("error: " in done.stderr) == (code == 1)
        return code in (0, 1, 3) and json.loads(done.stdout)

    return run


def loaded(backup):
    with open_stores([StoreSettings(url=str(backup.parents[1]))]) as (store,):
        return catalog.load(catalog.list_entries(store)[0])


def results(report):
    return [(copy["result"], copy["code"] or copy["recorded"]) for copy in report["copies"]]


def warnings(report):
    return [reason["code"] for reason in report["warning_reasons"]]


def mounted(command):
    """Return a wrapper that runs requorum with a mount of its own."""
    return ["unshare", "-m", "sh", "-ec", f'mount {command}; exec "$@"', "sh"]


@pytest.mark.slow
def test_each_copy_gets_its_own_record(verify, backup, tmp_path):
    other = next(shutil.copytree(tmp_path / "store", tmp_path / "other").glob("one/*"))
    (other / SNAPSHOT).write_bytes((other / SNAPSHOT).read_bytes()[::-1])
    assert results(verify("--store", tmp_path / "other", code=1)) == [("bad", True), ("restored", True)]
    check = loaded(backup).verified
    assert (check.subject, check.compared) == ("store", ("revision", "keys", "hash"))
    assert loaded(other).verified is None
    assert not list((tmp_path / "state/spool").iterdir())


def test_without_the_key_only_digests_are_claimed(verify, backup):
    (backup / "SHA256SUMS").unlink()
    report = verify("--all", key=None, code=3)
    assert results(report) == [("digest-only", True)]
    assert warnings(report) == ["backup-sums-wrong", "backup-digest-only"]
    assert loaded(backup).verified.subject == "spool"


@pytest.mark.slow
def test_matching_digests_do_not_clear_a_failed_restore(verify, backup):
    manifest = json.loads((backup / "manifest.json").read_text())
    (backup / "manifest.json").write_text(json.dumps({**manifest, "revision": 2}))
    assert results(verify(code=1)) == results(verify(key=None, code=1)) == [("bad", True)]


def test_latest_does_not_skip_a_backup_with_a_missing_file(verify, taken, tmp_path):
    newer = next(taken.root.glob("plain/one/*"))
    (shutil.copytree(newer, tmp_path / "store/one" / newer.name) / "config.tar.zst").unlink()
    assert results(verify(code=1)) == [("bad", True)]


def test_wrong_key_and_full_spool_record_nothing(verify, backup, tmp_path):
    before = sorted(backup.iterdir())
    assert results(verify(key=packers.prepare(tmp_path), code=1)) == [("not-checked", "backup-not-unpacked")]
    full = mounted("-t tmpfs -o size=16k tmpfs state/spool")
    assert results(verify(wrapper=full, code=1)) == [("not-checked", "no-space")]
    assert sorted(backup.iterdir()) == before


def test_read_only_store_is_a_warning(verify):
    report = verify(wrapper=mounted("--bind -o ro store store"), code=3)
    assert (results(report), warnings(report)) == ([("restored", False)], ["verification-not-recorded"])


def test_backup_pruned_during_the_check_stays_gone(verify, backup, etcd_dir, tmp_path):
    tools = wrapped_tools(tmp_path / "tools", etcd_dir, "etcd", f"rm -r {backup}")
    assert results(verify(tools=tools, code=1)) == [("removed", False)]
    assert not backup.exists()


@pytest.mark.slow
def test_s3_failure_is_not_a_bad_backup_and_a_late_prune_leaves_no_record(verify, backup, minio, proxy, monkeypatch):
    settings = minio.store(endpoint=minio.endpoint)
    with open_stores([settings]) as (store,):
        keys = {f"one/{backup.name}/{path.name}": path for path in backup.iterdir()}
        for key, path in keys.items():
            store.put(key, [path.read_bytes()])
        for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"):
            monkeypatch.setenv(name, proxy.endpoint)
        proxy.rule = lambda request: Fault(cut_after=1) if SNAPSHOT in request.path else None
        assert results(verify(store=settings.url, code=1)) == [("not-checked", "store-failed")]

        def prune(request):
            for key in keys if request.method == "PUT" else ():
                store.delete(key)

        proxy.rule = prune
        assert results(verify(store=settings.url, code=1)) == [("removed", False)]
        assert store.objects() == []


def assert_harmless(backup, tmp_path):
    """Check that a killed command left a verified backup, no process and no restored data."""

    def leftovers():
        found = list(tmp_path.glob("state/spool/*/.requorum-trial-*"))
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                found += [path] if bytes(tmp_path / "state") in path.read_bytes() else []
        return found

    assert any(not leftovers() for _ in attempts(60, 0.1)), leftovers()
    assert loaded(backup).verified


@pytest.mark.slow
def test_temporary_etcd_dies_with_requorum(verify, backup, etcd_dir, tmp_path):
    tools = wrapped_tools(tmp_path / "tools", etcd_dir, "etcdctl", f"kill -9 $(cat {tmp_path}/pid); exec sleep 600")
    verify(tools=tools, code=-9, wrapper=["sh", "-c", 'echo $$ > pid; exec "$@"', "sh"])
    assert_harmless(backup, tmp_path)
    assert len(loaded(backup).verifications) == 1


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_kill_at_every_step(verify, backup, tmp_path):
    """Kill the command each time that it changes a directory, syncs, checks free space or has started a program."""
    strace = ["strace", "-o", "trace", "-e", "trace=/^(mkdir|rename|link|rmdir|fsync|fdatasync|statfs|wait4|flock)"]
    verify()
    verify(wrapper=strace)
    before = {path: path.read_bytes() for path in backup.iterdir()}
    kills = 0
    for call, count in Counter(
        re.findall(r"^(\w+)\(.*= (?!-1)", (tmp_path / "trace").read_text(), re.MULTILINE)
    ).items():
        for number in range(1, min(count, 12) + 1):
            verify(wrapper=[*strace, "-e", f"inject={call}:signal=KILL:when={number}"], code=None)
            kills += "+++ killed by SIGKILL" in (tmp_path / "trace").read_text()
            assert_harmless(backup, tmp_path)
    assert kills > 20
    assert results(verify()) == [("restored", True)]
    assert before == {path: path.read_bytes() for path in before}
    assert not list((tmp_path / "state/spool").iterdir())


@pytest.mark.parametrize("store", ["encrypted", "plain"])
def test_readme_commands_restore_every_acknowledged_write(taken, tmp_path, etcd_dir, store):
    work = shutil.copytree(next(taken.root.glob(f"{store}/one/*")), tmp_path / "work")
    check, decrypt, decompress, restore = re.findall(
        r"(?s)```sh\n(.*?)```", (taken.root / store / "README.md").read_text()
    )
    (tmp_path / "bin").mkdir()
    for name in ("age", "zstd", "sha256sum", "etcdutl"):
        (tmp_path / "bin" / name).symlink_to(shutil.which(name, path=f"{etcd_dir}:{os.environ['PATH']}"))

    def shell(script, **env):
        subprocess.run(
            ["/bin/sh", "-ec", script], cwd=work, env={"PATH": tmp_path / "bin", **env}, check=True, timeout=120
        )

    shell(check + (decrypt if store == "encrypted" else "") + decompress, KEY=taken.key)
    assert b"name: m1" in (work / "config.tar").read_bytes()
    members = cluster.write_configs(tmp_path, 3 if store == "encrypted" else 1, etcd_dir, "new")
    peers = ",".join(f"{member.name}={member.peer_url}" for member in members)
    for member in members:
        shell(restore, NAME=member.name, PEER_URL=member.peer_url, DATA_DIR=member.data_dir, MEMBERS=peers, TOKEN="new")
    running = cluster.start(members, etcd_dir)
    try:
        for member in members:
            with contextlib.closing(Gateway(member.client_url)) as gateway:
                assert {kv.key: (kv.value, kv.mod_revision) for kv in gateway.read_all()} == taken.writes
    finally:
        cluster.kill_at_once(running)


PEAK = """
import atexit, pathlib, runpy, sys
atexit.register(lambda: pathlib.Path("status").write_text(pathlib.Path("/proc/self/status").read_text()))
del sys.argv[1:4]
runpy.run_module("requorum", run_name="__main__")
"""


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_db_over_the_default_quota_in_bounded_memory(verify, taken, tmp_path, etcd_dir):
    root, value = tmp_path / "large", "k8s:enc:aescbc:v1:key:" + os.urandom(50_000).hex() + "x" * 900_000
    try:
        with single_etcd.running(root, etcd_dir, f"quota-backend-bytes: {8 << 30}\nsnapshot-count: 100\n") as etcd:
            for number in range(2200):
                etcd.put(f"/{number}", value)
            recipient = re.search(r"age1\w+", taken.key.read_text())[0]
            done = backup_command(root, "create", "--store", root / "store", "--recipient", recipient, "--no-verify")
            assert done.returncode in (0, 3), done.stderr
        shutil.rmtree(etcd.member.data_dir)
        assert loaded(next(root.glob("store/one/*"))).manifest.snapshot.plain_size > 2 << 30
        assert results(verify(store=root / "store", wrapper=[sys.executable, "-c", PEAK])) == [("restored", True)]
        assert int(re.search(r"VmHWM:\s+(\d+)", (tmp_path / "status").read_text())[1]) * 1024 < 150e6
    finally:
        shutil.rmtree(root)


def test_only_a_decryption_proves_the_key(verify, backup):
    verify(key=None, code=3)
    assert freshness.last_opened(loaded(backup)) == ""
    verify()
    assert freshness.last_opened(replace(loaded(backup), verifications=()))
