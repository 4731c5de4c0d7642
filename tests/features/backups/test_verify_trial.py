"""Test restores of real snapshots. A bad snapshot is a result, and a failing machine is an error."""

import hashlib
from dataclasses import replace

import pytest

from lab.tools import etcds
from requorum.features.backups.commands import encryption_keys
from requorum.features.backups.commands.trial_restore import CouldNotCheck, trial_restore
from tests.features.backups import single_etcd
from tests.features.backups.single_etcd import wrapped_tools

EVERYTHING = ("revision", "keys", "hash")
VERSIONS = pytest.mark.parametrize(
    "version", ["", *(pytest.param(version, marks=pytest.mark.versions) for version in etcds.CI_VERSIONS)]
)


def restore(path, manifest, tools):
    try:
        return trial_restore(path, manifest, None, "spool", etcd_dir=tools)
    finally:
        assert not list(path.parent.glob(".requorum-trial-*"))


def assert_passes(path, manifest, tools):
    result = restore(path, manifest, tools)
    assert (result.passed, result.problem, result.compared) == (True, "", EVERYTHING)


@pytest.fixture(scope="module")
def saved(etcd_dir, tmp_path_factory):
    with single_etcd.running(tmp_path_factory.mktemp("saved"), etcd_dir) as etcd:
        etcd.put("/plain", "original")
        etcd.put("/rotated", "k8s:enc:aescbc:v1:old:x")
        etcd.put("/rotated", "k8s:enc:aescbc:v1:new:x")
        etcd.put("/deleted", "k8s:enc:secretbox:v1:gone:x")
        etcd.ctl("del", "/deleted")
        etcd.put("/kms", "k8s:enc:kms:v2:vault:x")
        etcd.put("/quoted", "see k8s:enc:aesgcm:v1:text:")
        return etcd.snapshot()


@pytest.mark.slow
@VERSIONS
def test_authentication_alarms_and_an_expired_lease(tmp_path, etcd_dir, version):
    tools = etcds.directory_for(version) if version else etcd_dir
    login = ["--user=root:unknown-to-requorum"]
    with single_etcd.running(tmp_path, tools) as etcd:
        etcd.ctl("compact", "--physical", [etcd.put(f"/{n % 3}") for n in range(9)][4])
        etcd.gateway.call("/v3/lease/grant", {"ID": 77, "TTL": 127})
        etcd.put("/leased", lease=77)
        etcd.gateway.call("/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"})
        etcd.ctl("user", "add", "root:unknown-to-requorum")
        etcd.ctl("auth", "enable")
        path, manifest = etcd.snapshot(*login)
    edit(path, path, b"\x08\x4d\x10\x7f", b"\x08\x4d\x10\x01")  # the lease's TTL
    wait = f'while {tools}/etcdctl "$1" get /leased | grep -q leased; do sleep 0.5; done'
    assert_passes(path, manifest, wrapped_tools(tmp_path / "late", tools, "etcdctl", wait))


@VERSIONS
def test_empty_then_fully_compacted_with_a_corrupt_alarm(tmp_path, etcd_dir, version):
    tools = etcds.directory_for(version) if version else etcd_dir
    with single_etcd.running(tmp_path, tools) as etcd:
        assert_passes(*etcd.snapshot(), tools)
        etcd.put("/a")
        etcd.ctl("compact", "--physical", etcd.put("/a"))
        path, manifest = etcd.snapshot()
        etcd.gateway.call("/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": 1, "alarm": "CORRUPT"})
        etcd.ctl("snapshot", "save", path)
    assert_passes(path, manifest, tools)


def edit(source, target, old, new, *, reseal=True):
    raw = source.read_bytes()
    assert old in raw
    body = raw[:-32].replace(old, new)
    target.write_bytes(body + (hashlib.sha256(body).digest() if reseal else raw[-32:]))
    return target


@pytest.mark.parametrize("field", ["revision", "keys"])
def test_difference_from_the_manifest_is_bad(saved, etcd_dir, field):
    path, manifest = saved
    assert not restore(path, replace(manifest, **{field: getattr(manifest, field) - 1}), etcd_dir).passed


def test_hash_of_another_compaction_is_not_claimed(saved, etcd_dir):
    result = restore(saved[0], replace(saved[1], hash=1, compact_revision=3), etcd_dir)
    assert (result.passed, result.compared) == (True, ("revision", "keys"))


@pytest.mark.parametrize(
    ("old", "new", "reseal", "problem"),
    [
        (b"original", b"0riginal", True, "restored hash"),
        (b"original", b"0riginal", False, "damaged"),
        (b"\x0a\x06/plain", b"\x0f\x06/plain", True, "crashes"),
        (b"\xed\xda\x0c\xed", b"none", True, "not a valid db"),
    ],
    ids=["value", "checksum", "record", "magic"],
)
def test_damaged_snapshot_is_bad(saved, etcd_dir, tmp_path, old, new, reseal, problem):
    result = restore(edit(saved[0], tmp_path / "db", old, new, reseal=reseal), saved[1], etcd_dir)
    assert not result.passed
    assert problem in result.problem


@pytest.mark.parametrize(
    ("name", "script"),
    [("etcd", "kill -9 $$"), ("etcd", "ulimit -f 2000"), ("etcd", "echo panic: always; exit 2")],
)
def test_failing_machine_does_not_condemn_the_snapshot(saved, etcd_dir, tmp_path, name, script):
    with pytest.raises(CouldNotCheck):
        restore(*saved, wrapped_tools(tmp_path / "tools", etcd_dir, name, script))


def test_missing_or_older_etcd_does_not_condemn_the_snapshot(saved, etcd_dir, tmp_path):
    path, manifest = saved
    for version, tools in (("3.5.0", tmp_path), ("3.99.0", etcd_dir), (f"{manifest.etcd_version}99", etcd_dir)):
        with pytest.raises(CouldNotCheck):
            restore(path, replace(manifest, etcd_version=version, hash=1), tools)


def test_only_the_keys_of_live_values_are_needed(saved):
    assert encryption_keys.keys_in(saved[0]) == ("aescbc:new", "kms:vault")
