"""Every command on a cluster with authentication enabled. Data is checked against what etcd told its clients."""

import gzip
import os
import shutil
import subprocess

import pytest

from lab.tools import etcds
from requorum import operations
from requorum.etcd.wal import scan, waldir
from requorum.features.rehearsal import cluster

from . import secured
from .clusters import db_revision
from .process import finding_codes, wait_until, warning_codes
from .secured import APP, MARK, PASSWORD
from .terminal import dialogue

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(900)]

VERSIONS = pytest.mark.parametrize("version", ["3.4.23", etcds.STABLE, etcds.NEWEST, "3.6.16", "3.7.3"])
STRICT = etcds.NEWEST
"""This version denies even its status without the root role."""


@pytest.fixture
def make(tmp_path):
    created = []

    def start(version=etcds.STABLE, size=3, *, prepare=lambda _: None, enable=True, **settings):
        created.append(live := secured.lay_out(tmp_path / "cluster", etcds.directory_for(version), size, **settings))
        prepare(live)
        live.start()
        if enable:
            live.enable()
            live.write(2)
        return live

    yield start
    for live in created:
        live.end()


def db_of(member):
    return member.data_dir / "member/snap/db"


def break_m3(live):
    cluster.kill_processes_under(live.members[2].directory)
    db_of(live.members[2]).write_bytes(b"damaged" * 9000)
    for member in live.members[:2]:
        wait_until(lambda member=member: not live.ctl("get", "x", member=member, check=False).returncode, "a leader")


def crash_with_old_dbs(live, writes=5):
    """Kill the cluster with its last writes only in the WALs."""
    live.kill()
    old = [db_of(member).read_bytes() for member in live.members]
    live.start()
    live.write(writes)
    live.kill()
    for member, content in zip(live.members, old, strict=True):
        db_of(member).write_bytes(content)


OWN_WAL_SOURCE = ("--source", "m1: db + own log")


@VERSIONS
def test_rebuild_keeps_denied_writes_denied(requorum, make, version):
    live = make(version, 1)
    # Until etcd 3.4 flushes a later write, the db's index predates `auth enable`, so no password can be ruled out.
    wait_until(lambda: db_revision(live.first) >= max(live.acknowledged.values()), "the db has every write")
    crash_with_old_dbs(live)
    before, recover = live.disks(), live.command("recover", *OWN_WAL_SOURCE)
    requorum.fails("auth-failed", *recover, *live.password_file("wrong"))
    assert (live.disks(), requorum.journal()) == (before, "")
    report = requorum.json(*recover, *live.login, code=3)
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    assert warning_codes(report) == ["source-chosen-over-start", "restart-clients"]
    assert report["proof"]["hash"]
    assert report["snapshot"]
    live.assert_intact()


@VERSIONS
def test_recovery_without_credentials(requorum, make, version):
    live = make(version)
    assert "auth-enabled" in finding_codes(requorum.json("survey", "-i", live.inventory))
    requorum.fails("nothing-to-recover", *live.command("recover"))
    live.kill()
    plan = requorum.json("plan", "-i", live.inventory)
    assert (plan["auth_enabled"], warning_codes(plan)) == (True, ["credentials-unconfirmed"])
    report = requorum.json(*live.command("recover"), code=3)
    assert (report["verdict"], report["proof"]["hash"], report["predicted_lost_max"]) == ("start as is", "", 0)
    assert warning_codes(report) == ["members-not-compared", "snapshot-not-saved"]
    assert sum(row["leader"] for row in report["proof"]["rows"]) == 1
    live.assert_intact()
    live.kill()
    for member in live.members:
        db_of(member).write_bytes(b"damaged" * 9000)
    report = requorum.json(*live.command("recover"), code=3)
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    assert {"restart-clients", "members-not-compared"} <= {*warning_codes(report)}
    live.assert_intact()
    rollback = requorum.json(*live.command("rollback", report["run"]))
    assert (rollback["restart_clients"], rollback["set_aside_writes"] <= 1) == (True, True)


@VERSIONS
def test_commands_on_a_serving_cluster(requorum, make, version):
    live = make(version)
    requorum.fails("auth-enabled", *live.command("maintain"))
    requorum.fails("auth-failed", *live.command("maintain"), *live.password_file("wrong"))
    requorum.fails(
        "auth-failed", *live.command("member", "replace", "m3"), "--etcd-user", "app", *live.password_file(APP[1])
    )
    assert "--etcd-password-file" in requorum(*live.command("shutdown"), code=4).err
    assert not requorum.journal()
    requorum.more = {"ETCDCTL_USER": f"root:{PASSWORD}"}
    requorum(*live.command("harden"), code=0)
    assert requorum.json("check", "-i", live.inventory, code=(0, 3))["hash"]
    assert len(requorum.json(*live.command("maintain"))["done"]) == 4
    assert requorum.json(*live.command("shutdown"))["certificate"]["hash"]
    assert requorum.json(*live.command("startup"))["as_certified"]
    break_m3(live)
    assert len(requorum.json(*live.command("member", "replace", "m3"))["proof"]["rows"]) == 3
    live.assert_intact()


@VERSIONS
def test_the_announced_loss_covers_the_real_one(requorum, make, version):
    """m1's WAL ends early and has more denied writes than it lacks acknowledged ones."""
    live = make(version)
    live.kill()
    old = live.db.read_bytes()
    live.start()
    for _ in range(3):
        live.write(1)
    live.write(3)
    live.ctl("defrag", "--cluster")  # commits every db
    live.kill()
    live.db.write_bytes(old)
    records = waldir.records_of(str(live.wal.parent))
    last = next(record for record in records if record.type == scan.ENTRY and b"/app/4" in bytes(record.data))
    size = live.wal.stat().st_size
    os.truncate(live.wal, last.end)
    os.truncate(live.wal, size)
    assert requorum.json("plan", "-i", live.inventory, "--source", "m1: bare db")["loss_at_most"] >= 6
    report = requorum.json(*live.command("recover", *OWN_WAL_SOURCE), *live.login, code=3)
    stored = live.stored(live.first)
    assert stored.items() <= live.acknowledged.items()
    assert 3 == len(live.acknowledged) - len(stored) <= report["predicted_lost_max"]


def test_denied_writes_do_not_hide_a_newer_backup(requorum, make):
    live = make(size=1)
    crash_with_old_dbs(live, writes=1)
    image = {path: path.read_bytes() for path in (live.db, live.wal)}
    live.start()
    live.write(1)
    live.ctl("snapshot", "save", live.saved)
    live.kill()
    for path, content in image.items():
        path.write_bytes(content)
    report = requorum.json("survey", "--verify", "-i", live.inventory, "--snapshot", live.saved, code=(0, 3))
    assert "snapshot-ahead" in finding_codes(report)
    assert report["verdict"]["kind"] != "start as is"
    assert all(source["loss"]["at_most"] for source in report["verdict"]["sources"] if source["kind"] != "snapshot")


def test_a_missing_password_file_does_not_prevent_a_shutdown_with_a_deadline(requorum, make):
    live = make(size=1)
    shutdown = (*live.command("shutdown"), "--etcd-password-file", live.root / "missing")
    requorum(*shutdown, code=2)
    assert "missing" in requorum(*shutdown, "--within", "300", code=3).err
    wait_until(lambda: live.running[0].poll() is not None, "etcd has stopped")


def test_the_password_is_written_nowhere(requorum, make, tmp_path):
    live = make(size=1)
    live.kill()
    tools = tmp_path / "tools"
    tools.mkdir()
    for name in ("etcd", "etcdutl"):
        (tools / name).symlink_to(live.etcd_dir / name)
    (tools / "etcdctl").write_text(f'#!/bin/sh\necho "$@" >> {tmp_path}/argv\nexec {live.etcd_dir}/etcdctl "$@"\n')
    (tools / "etcdctl").chmod(0o755)
    live.inventory.write_text(live.inventory.read_text() + "after_recovery:\n  - command: [sh, -c, 'env; exit 1']\n")
    requorum.more = {"ETCDCTL_USER": "root", "ETCDCTL_PASSWORD": PASSWORD}
    ended = requorum("-vv", *live.command("recover"), "--etcd-dir", tools, code=3)
    requorum("evidence", requorum.run_name(), "--save", tmp_path / "evidence.tgz", code=0)
    assert "hashkv" in (tmp_path / "argv").read_text()
    assert MARK not in ended.out + ended.err
    assert MARK.encode() not in gzip.decompress((tmp_path / "evidence.tgz").read_bytes())
    for text, status in (("REQUORUM_STATE_DIR=", 0), (MARK, 1)):  # the first shows that the hook's output was searched
        assert subprocess.run(["grep", "-rl", text, tmp_path], check=False).returncode == status


def test_resume_needs_credentials_and_repeats_them_in_suggestions(requorum, make):
    live = make(STRICT)
    break_m3(live)
    requorum.killed_at("done", "add-learner", 1, *live.command("member", "replace", "m3"), *live.login)
    run = requorum.run_name()
    for command in ("resume", "rollback"):
        requorum.fails("auth-enabled", *live.command(command, run))
    ended = requorum(*live.command("resume", run), *live.login, code=0)
    assert f"requorum cleanup {run} --etcd-password-file {live.login[1]}" in ended.out
    live.assert_intact()
    requorum(*live.command("cleanup", run), *live.login, code=0)


def test_a_saved_plan_is_resumed_without_credentials(requorum, make):
    live = make(STRICT, 1)
    crash_with_old_dbs(live)
    plan = live.root / "plan.json"
    requorum("plan", "-i", live.inventory, *OWN_WAL_SOURCE, *live.login, "--save", plan, code=0)
    recover = live.command("recover", "--plan", plan)
    requorum.fails("auth-failed", *recover, *live.password_file("wrong"))
    requorum.killed_at("done", "move-in", 1, *recover, *live.login)
    ended = requorum("resume", requorum.run_name(), *recover[-3:], code=3)
    assert "no credentials were given" in ended.err
    live.assert_intact()


def test_a_damaged_member_rejoins_only_with_credentials(requorum, make):
    live = make(STRICT)
    live.kill()
    db_of(live.members[2]).write_bytes(b"damaged" * 9000)
    assert "member-not-rejoined" in warning_codes(requorum.json(*live.command("recover"), code=3))
    requorum(*live.command("member", "replace", "m3"), *live.login, code=0)
    live.assert_intact()


def test_a_member_without_quorum_cannot_log_in(requorum, make):
    live = make(STRICT)
    for process in live.running[1:]:
        process.kill()
    survey = ("survey", "-i", live.inventory, *live.login)
    wait_until(
        lambda: requorum.json(*survey, code=(0, 3))["survey"]["members"][0]["live"].get("leader") == 0, "no leader"
    )
    assert requorum.json(*live.command("recover"), *live.login)["proof"]["hash"]
    live.assert_intact()


def test_a_backup_has_its_own_password(requorum, make):
    live = make(size=1)
    live.ctl("snapshot", "save", live.saved)
    live.ctl("user", "passwd", "root", "--interactive=false", given="newer\n")
    live.kill()
    recover = live.command("recover", "--snapshot", live.saved)
    sources = requorum.json("survey", "-i", live.inventory, "--snapshot", live.saved)["verdict"]["sources"]
    recover += ("--source", next(source["id"] for source in sources if source["kind"] == "snapshot"))
    requorum.fails("auth-failed", *recover, *live.password_file("newer"))
    assert requorum.json(*recover, *live.login, code=3)["proof"]["hash"]


def test_password_change_only_in_the_wal_is_honored(requorum, make):
    live = make(size=1)
    live.kill()
    old = live.db.read_bytes()
    live.start()
    live.ctl("user", "passwd", "root", "--interactive=false", given="newer\n")
    live.kill()
    live.db.write_bytes(old)
    assert requorum.json(*live.command("recover"), *live.password_file("newer"))["proof"]["hash"]


@VERSIONS
def test_client_certificate_authentication(requorum, make, version):
    live = make(version, 1, prepare=secured.Secured.use_tls)

    def options(name, **how):
        cert, key = live.certificate(name, **how)
        return "--etcd-cert", cert, "--etcd-key", key

    requorum.fails("auth-enabled", *live.command("maintain"))
    requorum.fails("auth-failed", *live.command("maintain"), *options("root", signed=False))
    requorum(*live.command("maintain"), *live.login, code=0)
    live.kill()
    requorum.fails("auth-failed", *live.command("recover"), *options("app"))
    assert requorum.json(*live.command("recover"), *options("root"))["proof"]["hash"]
    live.assert_intact()


@pytest.mark.parametrize("version", [STRICT, "3.7.3"])
def test_shutdown_and_startup_with_a_learner(requorum, tmp_path, request, version):
    live = secured.lay_out(tmp_path / "cluster", etcds.directory_for(version), 2, later=1)
    request.addfinalizer(live.end)
    learner = live.members.pop()
    live.start()
    live.enable()
    live.ctl("member", "add", "m2", "--learner", f"--peer-urls={learner.peer_url}")
    live.launch([learner])
    survey = ("survey", "-i", live.inventory, *live.login)
    wait_until(lambda: requorum.json(*survey, code=(0, 3))["survey"]["members"][1]["live"].get("learner"), "it joins")
    assert requorum.json(*live.command("shutdown"), *live.login, code=(0, 3))["certificate"]["hash"]
    assert requorum.json(*live.command("startup"), *live.login, code=(0, 3))["as_certified"]


@pytest.mark.parametrize("version", ["3.4.23", STRICT, "3.7.3"])
def test_clearing_nospace_needs_credentials(requorum, make, version):
    live = make(version, 1, quota_backend_bytes="3000000")
    wait_until(lambda: live.ctl("put", "large", given="x" * 300_000, check=False).returncode, "the quota is used up")
    live.ctl("defrag")
    live.kill()
    assert "alarm-active" in warning_codes(requorum.json(*live.command("recover"), code=3))
    assert not requorum.json(*live.command("maintain"), *live.login)["alarms_left"]
    live.write(1)


def test_commands_work_without_access_to_status_or_metrics(requorum, make):
    live = make(STRICT, prepare=secured.Secured.move_http)
    requorum.fails("nothing-to-recover", *live.command("recover"))
    live.kill()
    assert "members-not-compared" in warning_codes(requorum.json(*live.command("recover"), code=3))
    live.assert_intact()
    assert "leader-unknown" in warning_codes(requorum.json(*live.command("shutdown", "--force"), code=3))


def test_on_call_asks_once(requorum, make):
    live = make(STRICT, 1)
    live.kill()
    script = [("Do you have", "y"), ("Password for", PASSWORD), ("Recover the", "y"), ("Begin the", "y")]
    code, shown = dialogue(requorum, ["on-call", "-i", live.inventory], *script, (") to continue", live.command()[-1]))
    assert code == 0, shown
    assert MARK not in shown
    assert "--ask-etcd-pass" in shown


def test_on_call_asks_for_the_password_of_a_backup(requorum, make):
    live = make(size=1)
    live.ctl("snapshot", "save", live.saved)
    live.kill()
    shutil.rmtree(live.members[0].data_dir / "member")
    script = [("Your newest backup", str(live.saved)), ("Do you have", "y"), ("Password for", PASSWORD)]
    script += [
        ("Recover the", "y"),
        ("Begin the", "y"),
        (") to continue", "secured-00000000"),
    ]
    code, shown = dialogue(requorum, ["on-call", "-i", live.inventory], *script)
    assert (code, "no credentials" in shown) == (3, False), shown


def test_python_api_uses_credentials_without_exposing_them(make, tmp_path, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    live = make(size=1)
    for password, levels in ((PASSWORD, []), ("", ["warning"]), ("wrong", ["danger"])):
        auth = operations.credentials.EtcdAuth(password=password)
        with operations.hosts.open_cluster(
            operations.hosts.HostSelection(inventory_path=live.inventory, etcd_auth=auth)
        ) as access:
            assert bool(operations.check.check(access).proof) == (not levels)
            findings = operations.ready.check_ready(access).findings
            assert [finding.level for finding in findings if finding.code == "auth-enabled"] == levels
            assert MARK not in repr((access, access.connections["m1"].credentials))
