"""requorum restores the same data dir as ``etcdutl snapshot restore``, and each etcd version serves it."""

import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from lab.tools import etcds
from requorum.etcd import messages, new_cluster, protowire
from requorum.etcd.mvcc import dbfile
from requorum.etcd.raft import snapfile
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import b64
from requorum.hosts.connection import LocalConnection
from tests.features.backups import single_etcd
from tests.fixtures.restoring import contents, restore_member

pytestmark = [pytest.mark.etcd, pytest.mark.versions]

BUMP = 1_000_000
ROOT = "--user=root:secret"
PEERS = {
    "a": ["https://10.0.0.1:2380"],
    "b": ["https://b.example:2380", "http://10.0.0.2:7001"],
    "c": ["HTTPS://[fd00::3]:2380"],
}


@dataclass(frozen=True)
class Saved:
    version: str
    tools: Path
    snapshot: Path
    revision: int


@pytest.fixture(scope="module", params=["3.4.23", "3.5.1", "3.5.16", "3.6.16", "3.7.3"])
def saved(request, tmp_path_factory):
    """A snapshot with a compaction, a lease, a removed member, a user and an alarm, whose last write is a deletion."""
    root, tools = tmp_path_factory.mktemp("saved"), etcds.directory_for(request.param)
    with single_etcd.running(root, tools, "bcrypt-cost: 4\nstrict-reconfig-check: false\n") as etcd:
        call = etcd.gateway.call
        # Raft drops a membership change that follows another at once, so the writes come between them.
        added = call("/v3/cluster/member/add", {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True})
        for number in range(60):
            etcd.put(f"/key/{number % 40}", "x" * 100 * number)
        call("/v3/kv/compaction", {"revision": 20, "physical": True})
        call("/v3/lease/grant", {"ID": 7, "TTL": 3600})
        etcd.put("/leased", lease=7)
        revision = int(call("/v3/kv/deleterange", {"key": b64("/key/1")})["header"]["revision"])
        call("/v3/cluster/member/remove", {"ID": added["member"]["ID"]})
        call("/v3/auth/user/add", {"name": "root", "password": "secret"})
        call("/v3/auth/role/add", {"name": "root"})
        call("/v3/auth/user/grant", {"user": "root", "role": "root"})
        alarm = {"action": "ACTIVATE", "memberID": added["header"]["member_id"], "alarm": "NOSPACE"}
        call("/v3/maintenance/alarm", alarm)
        call("/v3/auth/enable", {})
        etcd.ctl(ROOT, "snapshot", "save", root / "saved.db")
    buckets = contents(root / "saved.db")
    assert all(buckets[name] for name in (b"lease", b"alarm", b"authUsers", b"authRoles", b"members_removed"))
    return Saved(request.param, tools, root / "saved.db", revision)


def run(*argv, check=True):
    ended = subprocess.run([*map(str, argv)], capture_output=True, text=True, timeout=120, check=False)
    assert not check or ended.returncode == 0, ended.stderr
    return ended.stdout if check else ended.stderr


def decoded_wal(data_dir):
    """Return a WAL's contents. The bytes can differ, because 3.7 omits fields that are zero."""
    wal = waldir.read_log(str(data_dir / "member/wal"))
    entries = [(entry.index, entry.term, messages.decode_conf_change(entry)) for entry in wal.entries.values()]
    order = [record.type for record in waldir.records_of(wal.wal_dir)]
    sizes = [path.stat().st_size for path in Path(wal.wal_dir).iterdir()]
    assert len(entries) == waldir.restored_at(wal) == len(PEERS)
    return wal.member_id, wal.cluster_id, wal.hard_state, wal.marks, wal.damage, entries, order, sizes


def decoded_snap(data_dir):
    """Return a .snap file's contents, without the v2 indexes, which 3.6 assigns in a random order."""
    (path,) = data_dir.glob("member/snap/*.snap")
    snap, raw = snapfile.read_snap(str(path)), path.read_bytes()
    for wanted in (2, 1):
        (raw,) = (bytes(value) for number, _, value in protowire.fields(raw) if number == wanted)
    store = json.loads(re.sub(rb'"(Created|Modified)Index":\d+,', b"", raw))
    return snap.index, snap.term, snap.conf_state, store["Root"], store["CurrentVersion"]


def modes(data_dir):
    return {path.relative_to(data_dir): path.stat().st_mode for path in data_dir.rglob("*") if path.suffix != ".snap"}


@pytest.mark.parametrize("bump", [0, BUMP])
def test_files_match_etcdutl(saved, tmp_path, bump):
    """3.4 has no etcdutl, and that of 3.5.1 cannot bump, so a later 3.5 is their reference."""
    etcdutl = etcds.directory_for(etcds.STABLE if saved.version < "3.6" else saved.version) / "etcdutl"
    ours, theirs = tmp_path / "ours", tmp_path / "theirs"
    flags = ["--name=b", f"--initial-advertise-peer-urls={','.join(PEERS['b'])}", "--initial-cluster-token=t"]
    flags += ["--initial-cluster", ",".join(f"{name}={url}" for name, urls in PEERS.items() for url in urls)]
    flags += [f"--bump-revision={bump}", "--mark-compacted"] if bump else []
    run(etcdutl, "snapshot", "restore", saved.snapshot, "--data-dir", theirs, *flags)
    new = new_cluster.define(PEERS.items(), "t")
    restore_member(LocalConnection(), saved.snapshot, ours, new, "b", bump=bump, version=saved.version)
    for read in (decoded_wal, decoded_snap, modes):
        assert read(ours) == read(theirs)
    expected, is_34 = contents(theirs / "member/snap/db"), saved.version.startswith("3.4.")
    if is_34:  # etcd 3.4 stores no term, and would never update one
        expected[b"meta"] = [item for item in expected[b"meta"] if item[0] != b"term"]
    assert contents(ours / "member/snap/db") == expected
    # `snapshot status` runs bbolt's own integrity check, and hashes every bucket.
    statuses = [run(etcdutl, "snapshot", "status", "-wjson", path / "member/snap/db") for path in (ours, theirs)]
    assert is_34 or json.loads(statuses[0])["hash"] == json.loads(statuses[1])["hash"]


def test_etcd_serves_the_bumped_data_and_restarts(saved, tmp_path):
    members = cluster.write_configs(tmp_path, 3, saved.tools, "new")
    new = new_cluster.define([(member.name, [member.peer_url]) for member in members], "new")
    for member in members:
        member.config.write_text(f"{member.config.read_text()}heartbeat-interval: 50\nelection-timeout: 500\n")
        restore_member(
            LocalConnection(), saved.snapshot, member.data_dir, new, member.name, bump=BUMP, version=saved.version
        )
    ctl = [saved.tools / "etcdctl", f"--endpoints={members[0].client_url}", "--dial-timeout=60s"]
    ctl += ["--command-timeout=60s"]

    def start():
        commands = ([saved.tools / "etcd", "--config-file", member.config] for member in members)
        with (tmp_path / "etcd.log").open("ab") as log:
            return [subprocess.Popen(argv, stdout=log, stderr=log, start_new_session=True) for argv in commands]

    def count_and_revision():
        found = json.loads(run(*ctl, ROOT, "get", "/", "--prefix", "--keys-only", "-wjson"))
        return found["count"], found["header"]["revision"]

    running = start()
    try:
        assert count_and_revision() == (40, saved.revision + BUMP)
        assert "user name is empty" in run(*ctl, "get", "/leased", check=False)
        assert "compacted" in run(*ctl, ROOT, "get", "/leased", f"--rev={saved.revision}", check=False)
        assert "/leased" in run(*ctl, ROOT, "lease", "timetolive", "7", "--keys")
        assert "NOSPACE" in run(*ctl, ROOT, "alarm", "disarm")
        listed = json.loads(run(*ctl, ROOT, "member", "list", "-wjson"))["members"]
        assert {item["name"]: item["ID"] for item in listed} == {member.name: member.id for member in new.members}
        run(*ctl, ROOT, "put", "/after", "the restore")
        cluster.kill_at_once(running)
        running = start()
        assert count_and_revision() == (41, saved.revision + BUMP + 1)
    finally:
        cluster.kill_at_once(running)
    db = members[0].data_dir / "member/snap/db"
    run(saved.tools / "etcdutl", "snapshot", "status", db)
    assert dbfile.read_facts(str(db)).compact_revision == saved.revision + BUMP
