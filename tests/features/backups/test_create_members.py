"""``backup create`` on clusters that are busy, damaged, protected or replaced."""

import contextlib
import json
import shutil
import subprocess

import pytest

from lab.tools import etcds
from requorum.features.rehearsal import cluster
from tests.features.backups.creating import VALUE, finish, running, warning_codes


@pytest.fixture
def three(tmp_path, etcd_dir):
    with running(tmp_path, etcd_dir, 3) as live:
        yield live


@pytest.fixture
def one(tmp_path, etcd_dir):
    with running(tmp_path, etcd_dir, 1) as live:
        yield live


def test_a_diverged_member_is_never_the_source_unless_chosen_in_a_tie(three):
    three.stop(0)
    db = three.members[0].data_dir / "member/snap/db"
    db.write_bytes(db.read_bytes().replace(VALUE.encode(), VALUE.upper().encode()))
    three.restart(0)
    assert three.create("--member=m1", code=4)["error"]["code"] == "member-diverged"
    assert not list(three.store.glob("prod/*"))
    report = three.create("--no-verify", code=3)
    assert report["agreeing"] == ["m2", "m3"]
    assert "members-differ" in warning_codes(report)
    three.stop(2)
    assert three.create(code=4)["error"]["code"] == "member-diverged"
    assert "members-not-compared" in warning_codes(three.create("--no-verify", "--member=m2", code=3))


@pytest.mark.slow
def test_another_member_takes_over_when_etcd_dies_during_the_snapshot(three):
    for number in range(20):
        three.ctl("put", f"/large/{number}", input="x" * 1_000_000)
    pairs = zip(three.members, three.processes, strict=True)
    kills = " ".join(f"*={member.client_url}) kill -9 {process.pid};;" for member, process in pairs)
    script = f"""
        if [[ "$*" = *"snapshot save"* ]] && mkdir {three.work}/once; then
            $real "$@" &
            until [ -s "${{!#}}.part" ] || [ -e "${{!#}}" ]; do :; done
            case $1 in {kills} esac
            wait $!; exit
        fi"""
    assert "backup-source-failed" in warning_codes(three.create(three.wrap(script), code=3))
    assert [(backup.manifest.keys, bool(backup.verified)) for backup in three.backups()] == [(21, True)]
    assert warning_codes(three.create("--no-verify", code=3)) == {"member-not-serving"}


def check_writes_and_compactions(live):
    def after_snapshot(commands):
        return live.wrap(f'case "$*" in *"snapshot save"*) $real "$@" && {commands}; exit;; esac')

    report = live.create(after_snapshot("$real $1 put /later x"))
    assert (report["manifest"]["keys"], len(report["verification"]["compared"])) == (1, 3)
    report = live.create(after_snapshot("$real $1 put /later y && $real $1 compact --physical 4"))
    assert (report["agreeing"], report["verification"]["compared"]) == (["m1", "m2", "m3"], ["revision"])
    assert [note["code"] for note in report["notes"]] == ["backup-hash-unknown"]
    assert len(live.create()["verification"]["compared"]) == 3  # idle at the compact revision
    live.ctl("del", "/later")
    assert live.create(after_snapshot("$real $1 compact --physical 5"))["verification"]["passed"]


@pytest.mark.slow
def test_writes_and_compactions_after_the_snapshot_cause_no_false_alarm(three):
    check_writes_and_compactions(three)


@pytest.mark.versions
@pytest.mark.parametrize("version", ["3.4.23", etcds.WHEEL, "3.6.16", "3.7.3"])
def test_each_version_handles_compactions(tmp_path, version):
    with running(tmp_path, etcds.directory_for(version), 3) as live:
        check_writes_and_compactions(live)


def test_authentication_and_nospace(tmp_path, etcd_dir):
    with running(tmp_path, etcd_dir, 1, "quota-backend-bytes: 500000\nbcrypt-cost: 4\n") as live:
        live.ctl("user", "add", "root:hunter2")
        live.ctl("auth", "enable")
        with contextlib.suppress(subprocess.CalledProcessError):
            live.ctl("--user=root:hunter2", "put", "/large", input="x" * 1_000_000)
        assert live.create(code=4)["error"]["code"] == "auth-enabled"
        (tmp_path / "password").write_text("hunter2")
        report = live.create("--etcd-password-file=password", code=3)
        assert warning_codes(report) == {"alarm-active"}
        assert len(report["verification"]["compared"]) == 3


@pytest.mark.slow
@pytest.mark.parametrize("kubernetes", [False, True])
def test_a_wiped_cluster_needs_new_cluster_once(one, kubernetes):
    def bootstrap(uid):
        if kubernetes:
            one.ctl("put", "/registry/namespaces/kube-system", f'{{"metadata": {{"uid": "{uid}"}}}}')

    bootstrap("old")
    one.create("--no-verify")
    one.stop(0)
    shutil.rmtree(one.members[0].data_dir)
    one.restart(0)
    for _ in range(3):
        bootstrap("new")
    error = one.create("--no-verify", code=4)["error"]
    assert error["code"] == "store-other-cluster"
    assert all(word in error["hint"] for word in ("backups.name", "restore", "--new-cluster"))
    one.create("--new-cluster")
    newest = one.create("--no-verify")
    assert len(one.backups()) == 3
    assert newest["manifest"]["reset_time"] == one.backups()[1].manifest.time
    assert json.loads(one.backup("list"))["latest"] == newest["id"]
    one.backup("prune", "--keep-last=1")
    assert len(one.backups()) == 3  # the old cluster's, the last verified one, and the newest


@pytest.mark.slow
def test_list_verify_and_prune_keep_two_clusters_apart(one, etcd_dir):
    with running(one.root / "events", etcd_dir, 1) as events:
        events.ctl("put", "/event", "x")
        others = {"events": {"deployment": "process", "config": str(events.members[0].config)}}
        with (one.work / "requorum.yaml").open("a") as file:
            file.write(f"clusters: {json.dumps(others)}\n")

        def each(command, field, *words):
            return one.backup(command, "--cluster=all", f"-ojsonpath={{{field}}} ", *words).split()

        assert each("create", ".manifest.keys", "--no-verify") == ["1", "2"]
        newest = each("create", ".id", "--no-verify")
        assert each("list", ".latest") == each("verify", ".copies[*].id") == newest
        assert each("prune", ".cluster", "--keep-last=1") == ["prod", "prod-events"]
        assert {backup.entry.id: bool(backup.verified) for backup in one.backups()} == dict.fromkeys(newest, True)


@pytest.mark.slow
def test_backups_continue_after_a_restore_of_an_older_one(one):
    one.configure(every="1d", keep={"last": 1})
    older = one.create()["id"]
    one.ctl("put", "/mistake", "x")
    one.create()
    confirm = f"--confirm=prod-{one.status()['header']['cluster_id']:016x}"[:-8]
    one.stop(0)
    finish(one.start(older, "--yes", confirm, command=["restore"]), 0, 3)
    report = one.create("--if-due", "--prune")
    assert report["manifest"]["keys"] == 1
    assert json.loads(one.backup("list"))["latest"] == report["id"]
    assert report["id"] in finish(one.start(command=["check"]), 0, 3)[0]


@pytest.mark.slow
def test_a_cluster_restored_at_new_addresses_keeps_its_store(one, etcd_dir):
    one.create()
    store = one.store
    one.stop(0)
    one.root = one.work = one.root / "moved"
    cluster.write_configs(one.root, 1, etcd_dir, "prod")
    one.configure(stores=[str(store)])
    finish(one.start("latest", "--yes", "--confirm=prod-00000000", command=["restore"]), 0, 3)
    shutil.rmtree(one.work / "state")  # only the member has the run's records
    assert one.create()["verification"]["passed"]
