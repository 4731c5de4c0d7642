"""Shutdown and startup of plain etcd processes: shutdown records, changed disks, and interrupted runs."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from lab.tools import etcds
from requorum.etcd.mvcc import dbfile, verify
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import audit, cluster, damage
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import RequestFailed
from requorum.features.rehearsal.load import Load
from requorum.hosts.system import processes
from tests.limits import scaled_timeout

from . import clusters
from .clusters import Cluster
from .process import Requorum, wait_until, warning_codes
from .terminal import Ask, dialogue
from .test_alarms import Make, made, put
from .wording import lacks

pytestmark = pytest.mark.etcd

__all__ = ["made"]


def with_confirmation(live: Cluster) -> Cluster:
    """Set the cluster's confirmation name, and return the cluster."""
    live.confirm = f"full-{waldir.read_log(str(live.data / 'member/wal')).cluster_id:016x}"[:13]
    return live


def with_writes(live: Cluster, writes: int = 10) -> Cluster:
    """Write some keys, and return the cluster with its confirmation name set."""
    for number in range(writes):
        wait_until(partial(_try_put, live, f"/k{number}"), "a write is accepted")
    return with_confirmation(live)


def _try_put(live: Cluster, key: str) -> bool:
    try:
        put(live.first, key)
    except RequestFailed:  # an election
        return False
    return True


@pytest.fixture
def live(made: Make) -> Cluster:
    """A running three-member cluster."""
    return with_writes(made(0, 0, 0))


def run_confirmed(requorum: Requorum, live: Cluster, *words: object, code: int = 0) -> Any:
    """Run a confirmed command. Return its report on success, or its stderr on failure."""
    ended = requorum(*words, "-i", live.inventory, *live.yes, "-o", "json", code=code)
    return json.loads(ended.out) if code in (0, 3) else ended.err


def refused_startup(requorum: Requorum, live: Cluster, *words: object) -> str:
    """Assert that ``startup`` refuses without changing anything, and return its output."""
    before = live.disks()
    child = requorum.start("startup", "-i", live.inventory, *live.yes, *words)
    out, err = child.communicate(timeout=300)
    assert (child.returncode, running(live), live.disks()) == (4, [], before), err
    return out + err


def running(live: Cluster) -> list[str]:
    """Return the names of the members whose data dir is in use by a process."""
    return [member.name for member in live.members if processes.find_holders([member.data_dir])]


def change_members(live: Cluster, through: Member, done: str, *words: str) -> None:
    """Retry an ``etcdctl member`` command until it succeeds or its error contains ``done``.

    etcd rejects membership changes for a few seconds after the members connect.
    """
    argv = [str(live.etcd_dir / "etcdctl"), f"--endpoints={through.client_url}", "member", *words]

    def typed() -> bool:
        ended = subprocess.run(argv, capture_output=True, text=True, timeout=60)
        return not ended.returncode or done in ended.stderr

    wait_until(typed, " ".join(words))


def id_of(member: Member) -> str:
    """Return a member's ID in hexadecimal, as etcdctl expects it."""
    return f"{waldir.read_log(str(member.data_dir / 'member/wal')).member_id:x}"


def replace_by_hand(live: Cluster, member: Member, *flags: str) -> None:
    """Replace a member by following etcd's documented procedure."""
    other = next(peer for peer in live.members if peer != member)
    change_members(live, other, "not found", "remove", id_of(member))
    processes.stop_holders([member.data_dir])
    shutil.rmtree(member.data_dir)
    change_members(live, other, "already exists", "add", member.name, f"--peer-urls={member.peer_url}", *flags)
    live.replace_in_config(member, "state: new", "state: existing")
    live.running += cluster.start([member], live.etcd_dir)


def shutdown_record_path(member: Member) -> Path:
    """Return the path of the shutdown record on a member's host."""
    return Path(f"{member.data_dir}.requorum/power-off.json")


@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_shutdown_record_matches_the_disks_and_startup_verifies_it(
    version: str, requorum: Requorum, made: Make
) -> None:
    """A lease is counting down during the shutdown. No configuration changes."""
    live = with_writes(made(0, 0, 0, version=version))
    configs, revision = live.configs(), live.revision()
    live.call("/v3/lease/grant", TTL="60")
    certificate = run_confirmed(requorum, live, "shutdown")["certificate"]
    assert (running(live), certificate["revision"], certificate["doubts"]) == ([], revision, [])
    for member, snapshot in zip(live.members, certificate["snapshots"], strict=True):
        assert waldir.read_log(str(member.data_dir / "member/wal")).last == (certificate["term"], certificate["index"])
        assert verify.verify_db(snapshot.partition(":")[2]).revision == revision
        assert json.loads(shutdown_record_path(member).read_text()) == certificate
    assert run_confirmed(requorum, live, "shutdown")["already"]
    assert "requorum startup" in requorum("survey", "-i", live.inventory, code=0).out
    report = run_confirmed(requorum, live, "startup")
    assert (report["as_certified"], report["recovery"], live.revision(), live.configs()) == (
        True,
        None,
        revision,
        configs,
    )
    assert "last shutdown record" in requorum("check", "-i", live.inventory, code=3, answers=True).out


@pytest.mark.slow
def test_unblockable_writer_is_reported_and_loses_no_write(requorum: Requorum, live: Cluster) -> None:
    urls, inventory = {member.name: member.client_url for member in live.members}, live.inventory.read_text()
    live.inventory.write_text(inventory.replace(str(live.etcd_dir), str(_binaries_that_write(live))))
    load = Load([*urls.values()], writers=2, seed=1)
    load.start()
    try:
        load.wait_for(10, scaled_timeout(30))
        report = run_confirmed(requorum, live, "shutdown", code=3)
    finally:
        load.stop()
    live.inventory.write_text(inventory)
    assert "client-still-writing" in warning_codes(report)
    ends = {disk["index"] for disk in report["certificate"]["disks"]}
    assert bool(report["certificate"]["doubts"]) == (len(ends) > 1)
    run_confirmed(requorum, live, "startup")
    audited = audit.audit(load.operations, urls)
    assert audited.acknowledged
    assert not audited.lost


def _binaries_that_write(live: Cluster) -> Path:
    """Return binaries whose etcdctl writes a key before each status request.

    Ordinary writers can stall for seconds after a leader change, and the cluster would then look quiet.
    """
    directory, etcdctl = live.root / "binaries", live.etcd_dir / "etcdctl"
    directory.mkdir()
    for name in ("etcd", "etcdutl"):
        (directory / name).symlink_to(live.etcd_dir / name)
    write = f"{etcdctl} --endpoints={live.first.client_url} --command-timeout=2s put /late x >/dev/null 2>&1"
    (directory / "etcdctl").write_text(
        f'#!/bin/sh\ncase "$*" in *"endpoint status"*) {write};; esac\nexec {etcdctl} "$@"\n'
    )
    (directory / "etcdctl").chmod(0o755)
    return directory


def _copy_peer_disk(live: Cluster) -> None:
    shutil.rmtree(live.data)
    shutil.copytree(live.members[1].data_dir, live.data)


CHANGES: dict[str, Callable[[Cluster], object]] = {
    "the WAL is missing": lambda live: shutil.rmtree(live.data),
    "the disk belongs to another member": _copy_peer_disk,
    "the WAL ends at entry": lambda live: clusters.truncate_wal_before_db(live.first),
    "the db": lambda live: damage.value_flipped(live.data, Random(1)),
}


@pytest.mark.slow
@pytest.mark.parametrize("message", CHANGES)
def test_changed_disk_blocks_startup_but_can_be_recovered(message: str, requorum: Requorum, live: Cluster) -> None:
    for number in range(300):
        put(live.first, f"/long{number}", json.dumps({"data": "v" * 200}, separators=(",", ":")))
    run_confirmed(requorum, live, "shutdown", "--hold")
    CHANGES[message](live)
    output = refused_startup(requorum, live)
    assert f"m1: {message}" in output
    assert "requorum recover" in output
    assert lacks(output, "disks were swapped")
    child = requorum.start("recover", "-i", live.inventory, *live.yes)
    _, err = child.communicate(timeout=300)
    assert child.returncode in (0, 3), err
    put(live.members[1], "/after")


@pytest.mark.slow
def test_swapped_disks_start_once_they_are_swapped_back(requorum: Requorum, live: Cluster, tmp_path: Path) -> None:

    def swap() -> None:
        live.data.rename(tmp_path / "in hand")
        live.members[1].data_dir.rename(live.data)
        (tmp_path / "in hand").rename(live.members[1].data_dir)

    run_confirmed(requorum, live, "shutdown")
    swap()
    assert "hint: disks were swapped (m1 has m2's disk, m2 has m1's disk); return each disk" in refused_startup(
        requorum, live
    )
    assert lacks(refused_startup(requorum, live, "--force"), "no shutdown record was found")
    swap()
    assert run_confirmed(requorum, live, "startup")["as_certified"]


@pytest.mark.slow
def test_local_shutdown_record_reveals_that_all_hosts_were_reverted(
    requorum: Requorum, live: Cluster, tmp_path: Path
) -> None:
    """As with VM snapshots, the hosts' shutdown records and server logs are reverted too."""
    run_confirmed(requorum, live, "shutdown")
    shutil.copytree(live.root, tmp_path / "then")
    run_confirmed(requorum, live, "startup")
    run_confirmed(requorum, with_writes(live), "shutdown")
    shutil.rmtree(live.root)
    (tmp_path / "then").rename(live.root)
    output = refused_startup(requorum, live)
    assert "the WAL ends at entry" in output
    assert lacks(output, "no write lost")
    run_confirmed(requorum, live, "shutdown", "--force", code=3)
    assert "the WAL ends at entry" in refused_startup(requorum, live), "a second shutdown must not hide the mismatch"
    assert not run_confirmed(requorum, live, "startup", "--force")["as_certified"]


@pytest.mark.slow
def test_reverted_member_is_not_started_next_to_a_live_quorum(
    requorum: Requorum, live: Cluster, tmp_path: Path
) -> None:
    run_confirmed(requorum, live, "shutdown")
    shutil.copytree(live.data, tmp_path / "then")
    run_confirmed(requorum, live, "startup")
    run_confirmed(requorum, with_writes(live), "shutdown")
    shutil.rmtree(live.data)
    (tmp_path / "then").rename(live.data)
    run_confirmed(requorum, live, "startup", "--powered-off", "m1", code=3)
    assert "the WAL ends at entry" in run_confirmed(requorum, live, "startup", code=3)["warnings"][0]
    assert running(live) == ["m2", "m3"]


@pytest.mark.slow
def test_wrong_clock_blocks_startup_and_invalid_records_are_ignored(requorum: Requorum, live: Cluster) -> None:
    record = run_confirmed(requorum, live, "shutdown")["certificate"]
    later = [{**disk, "clock": disk["clock"] + 365 * 86400} for disk in record["disks"]]
    shutdown_record_path(live.first).write_text(json.dumps({**record, "serial": 2, "disks": later}))
    before = live.disks()
    refused = requorum.fails("clock-wrong", "startup", "-i", live.inventory, *live.yes)
    assert "it is 365 days behind the time recorded at shutdown" in refused.err
    assert (running(live), live.disks()) == ([], before)
    others = [{**record, "cluster_id": 7, "serial": 9, "disks": []}, {**record, "run": "before-off", "serial": 0}, [1]]
    for member, other in zip(live.members, others, strict=True):
        shutdown_record_path(member).write_text(json.dumps(other))
    report = run_confirmed(requorum, live, "startup", code=3)
    assert report["as_certified"]
    for warning, message in zip(
        report["warnings"], ("another cluster", "an earlier shutdown", "cannot be read"), strict=True
    ):
        assert message in warning


@pytest.mark.slow
def test_startup_after_a_power_failure_recovers_as_is(requorum: Requorum, three: Cluster) -> None:
    report = run_confirmed(requorum, three, "startup")
    assert (report["recovery"]["verdict"], report["certificate"], len(running(three))) == ("start as is", None, 3)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
def test_startup_accepts_a_wal_without_preallocated_space(count: int, requorum: Requorum, live: Cluster) -> None:
    """When etcd opens a WAL, it truncates the file and preallocates it again. The power fails in between."""
    run_confirmed(requorum, live, "shutdown")
    for member in live.members[:count]:
        *_, last = waldir.records_of(str(member.data_dir / "member/wal"))
        os.truncate(last.path, last.end)
    assert "try `requorum startup" in requorum("survey", "--verify", "-i", live.inventory, "-o", "json", code=0).out
    assert run_confirmed(requorum, live, "startup")["as_certified"]


@pytest.mark.slow
def test_rolling_back_a_recovery_restores_the_shutdown_record(requorum: Requorum, made: Make) -> None:
    live = with_writes(made(0))
    certificate = run_confirmed(requorum, live, "shutdown")["certificate"]
    run_confirmed(requorum, live, "rollback", run_confirmed(requorum, live, "recover")["run"])
    assert json.loads(shutdown_record_path(live.first).read_text()) == certificate
    assert run_confirmed(requorum, live, "startup")["as_certified"]


@pytest.mark.slow
def test_forced_shutdown_records_the_disks_without_credentials(requorum: Requorum, live: Cluster) -> None:
    live.call("/v3/auth/user/add", name="root", password="secret")
    live.call("/v3/auth/role/add", name="root")
    live.call("/v3/auth/user/grant", user="root", role="root")
    live.call("/v3/auth/enable")
    assert "--force" in run_confirmed(requorum, live, "shutdown", code=4)
    assert len(run_confirmed(requorum, live, "shutdown", "--force", code=3)["certificate"]["disks"]) == 3
    assert "members-not-compared" in warning_codes(run_confirmed(requorum, live, "startup", code=3))
    assert len(running(live)) == 3


@pytest.mark.slow
def test_supervised_etcd_is_safe_to_power_off_only_with_hold(requorum: Requorum, made: Make) -> None:
    live = with_writes(made(0))
    live.kill()
    loop = 'for _ in $(seq 900); do "$0" --config-file "$1" >/dev/null 2>&1; sleep 0.3; done'
    live.running.append(subprocess.Popen(["sh", "-c", loop, live.etcd_dir / "etcd", live.first.config]))
    with_writes(live)
    child = requorum.start("shutdown", "-i", live.inventory, *live.yes, "--force")
    out, err = child.communicate(timeout=300)
    assert (child.returncode, "safe to" in out, "restarted unexpectedly on m1" in err) == (7, False, True), out + err
    child = requorum.start("shutdown", "-i", live.inventory, *live.yes, "--force", "--hold")
    assert "safe to" in child.communicate(timeout=300)[0]
    assert running(live) == []


@pytest.mark.versions
@pytest.mark.slow
def test_shutdown_warns_of_an_upgrade_and_a_membership_change(requorum: Requorum, made: Make) -> None:
    live = with_writes(made(0, 0, 0, version="3.5.21"))
    processes.stop_holders([live.members[2].data_dir])
    live.running += cluster.start(live.members[2:], etcds.directory_for("3.5.30"))
    change_members(live, live.first, "already exists", "add", "m4", "--learner", "--peer-urls=http://127.0.0.1:1")
    codes = warning_codes(run_confirmed(requorum, live, "shutdown", "--dry-run", code=3))
    assert {"member-change-in-progress", "upgrade-in-progress"} <= {*codes}


@pytest.mark.slow
def test_old_shutdown_is_obsolete_after_a_boot_without_startup(requorum: Requorum, live: Cluster) -> None:
    """A member was replaced since. The old record no longer applies, and the old run cannot lift a new fence."""
    old = run_confirmed(requorum, live, "shutdown")["run"]
    live.start()
    replace_by_hand(live, live.members[2])
    run_confirmed(requorum, live, "shutdown", "--hold")
    requorum.fails("shut-down-since", "rollback", old, "-i", live.inventory, *live.yes)
    assert run_confirmed(requorum, live, "startup")["as_certified"]


@pytest.mark.slow
def test_running_member_with_a_damaged_wal_blocks_shutdown(requorum: Requorum, live: Cluster) -> None:
    """It would fail to restart, so it must be replaced first. The replacement asks before stopping it."""
    wait_until(lambda: dbfile.read_facts(str(live.db)).revision > 10, "its db has the writes")
    clusters.corrupt_wal(live.first)
    for message in (
        run_confirmed(requorum, live, "shutdown", code=4),
        requorum("check", "-i", live.inventory, code=3).out,
    ):
        assert "m1: the member is running but would fail to restart" in message
        assert "requorum member replace m1" in message
    code, screen = dialogue(requorum, ("member", "replace", "m1", "-i", live.inventory), (") to continue:", ""))
    assert (code, len(running(live))) == (4, 3), screen
    run_confirmed(requorum, live, "member", "replace", "m1")
    assert not run_confirmed(requorum, live, "shutdown")["certificate"]["doubts"]


@pytest.mark.slow
def test_stale_peer_url_blocks_shutdown(requorum: Requorum, live: Cluster) -> None:
    """Existing peer connections hide the problem until a restart."""
    change_members(live, live.first, "updated", "update", id_of(live.members[2]), "--peer-urls=http://127.0.0.1:1")
    assert "the cluster lists m3 at http://127.0.0.1:1" in run_confirmed(requorum, live, "shutdown", code=4)


@pytest.mark.slow
def test_member_damaged_before_shutdown_does_not_block_startup(requorum: Requorum, live: Cluster) -> None:
    processes.stop_holders([live.members[2].data_dir])
    clusters.corrupt_wal(live.members[2])
    run_confirmed(requorum, live, "shutdown", "--force", code=3)
    child = requorum.start("startup", "-i", live.inventory, *live.yes)
    _, err = child.communicate(timeout=300)
    assert (child.returncode in (0, 3), running(live)[:2]) == (True, ["m1", "m2"]), err


@pytest.mark.slow
def test_shutdown_with_a_deadline_survives_logout(requorum: Requorum, made: Make) -> None:
    """``check`` reports the shutdown both during and after the run."""
    live = with_writes(made(0))
    child = requorum.stopped_at("begin", "settle", 1, "shutdown", "-i", live.inventory, *live.yes, "--within=10m")
    assert "[unfinished]" in requorum.start("check", "-i", live.inventory).communicate(timeout=300)[0]
    for number in (signal.SIGHUP, signal.SIGTERM, signal.SIGCONT):
        child.send_signal(number)
    requorum.end(child, code=0)
    assert "requorum startup" in requorum.start("check", "-i", live.inventory).communicate(timeout=300)[0]


@pytest.mark.slow
def test_failure_on_the_second_cluster_exits_7_and_can_be_rerun(requorum: Requorum, made: Make) -> None:
    """The first cluster has changed, so the exit code must not claim that nothing was changed."""
    live = with_writes(made(0))
    (other,) = cluster.write_configs(live.root / "events", 1, live.etcd_dir, "events")
    live.running += cluster.start([other], live.etcd_dir)
    with live.inventory.open("a") as file:
        file.write(f"clusters: {{events: {{deployment: process, config: {other.config}}}}}\n")
    options = ("-i", live.inventory, "--cluster=all")
    names = requorum("shutdown", *options, "--dry-run", "-o", "name", code=0).out.split()
    yes = ("--yes", "--confirm", ",".join(names))
    child = requorum.stopped_at("done", "unlock", 1, "shutdown", *options, *yes)
    (in_the_way := Path(f"{other.data_dir}.requorum")).touch()
    child.send_signal(signal.SIGCONT)
    ended = requorum.end(child, code=7)
    assert (f"changed: {names[0]} is shut down" in ended.err, "safe to" in ended.out) == (True, False), ended
    in_the_way.unlink()
    assert requorum("shutdown", *options, *yes, code=0).out.count("safe to") == 1
    code, screen = dialogue(requorum, ("startup", *options), (") to continue:", names[1]), (") to continue:", ""))
    assert (code, f"changed: {names[1]} is up" in screen, running(live)) == (7, True, []), screen
    assert requorum("startup", *options, *yes, code=0).out.count(" is up") == 2


def test_startup_continues_if_etcd_starts_on_its_own(requorum: Requorum, one: Cluster) -> None:
    """This happens after a slow boot."""
    child = requorum.stopped_at("begin", "lock", 1, "startup", "-i", one.inventory, *one.yes)
    one.start()
    child.send_signal(signal.SIGCONT)
    assert "etcd was already serving" in requorum.end(child, code=0).out


def test_startup_never_rebuilds_even_with_force(requorum: Requorum, one: Cluster) -> None:
    one.db.write_bytes(b"")
    assert "rebuild" in refused_startup(requorum, one, "--force")


@pytest.mark.slow
def test_unhealthy_cluster_shuts_down_only_with_force(requorum: Requorum, live: Cluster) -> None:
    """The record notes that the WALs differ, and the lagging member starts again with the others."""
    processes.stop_holders([live.members[2].data_dir])
    with_writes(live)
    assert "not healthy" in run_confirmed(requorum, live, "shutdown", code=4)
    assert running(live) == ["m1", "m2"]
    assert (
        "different entries" in run_confirmed(requorum, live, "shutdown", "--force", code=3)["certificate"]["doubts"][0]
    )
    assert len(run_confirmed(requorum, live, "startup")["proof"]["rows"]) == 3


@pytest.mark.slow
def test_invalid_or_concurrent_commands_stop_nothing(requorum: Requorum, made: Make, on_terminal: Ask) -> None:
    """The shutdown that finally completes keeps only the three newest snapshots."""
    live = with_writes(made(0))
    for words in (["--back-by", "2001-01-01"], ["--kubeconfig", "/nowhere"], ["--within", "9"]):
        requorum("shutdown", "-i", live.inventory, *words, code=2)
    assert "has no Kubernetes data" in run_confirmed(requorum, live, "shutdown", "--drain", code=4)
    assert "snapshot save" in requorum("shutdown", "-i", live.inventory, "--dry-run", code=0).out
    assert on_terminal(b"\n", "shutdown", "-i", live.inventory)[0] == 4
    first = requorum.stopped_at("begin", "settle", 1, "shutdown", "-i", live.inventory, *live.yes, "--suspend")
    for command in ("shutdown", "startup", "maintain"):
        requorum.fails("shutdown-in-progress", command, "-i", live.inventory, *live.yes, code=8)
    assert running(live) == ["m1"]
    work = shutdown_record_path(live.first).parent
    for day in "123":
        (work / f"2001010{day}-off").mkdir()
        (work / f"2001010{day}-off/shutdown.db").touch()
    first.send_signal(signal.SIGCONT)
    assert "safe to suspend" in requorum.end(first, code=0).out
    assert sorted(path.parent.name for path in work.glob("*/shutdown.db"))[:-1] == ["20010102-off", "20010103-off"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("within", "code", "message"), [("10m", 0, ""), ("30s", 3, "no snapshot"), ("0s", 3, "cut short")]
)
def test_shutdown_stops_etcd_however_short_the_deadline(
    within: str, code: int, message: str, requorum: Requorum, made: Make
) -> None:
    live = with_writes(made(0))
    assert message in " ".join(run_confirmed(requorum, live, "shutdown", "--within", within, code=code)["warnings"])
    assert running(live) == []
    run_confirmed(requorum, live, "startup")


@pytest.mark.slow
@pytest.mark.parametrize("way", ["resume", "rollback", "startup"])
@pytest.mark.parametrize("event", ["begin", "done"])
@pytest.mark.parametrize("kind", ["lock", "back-up", "settle", "stop-etcd", "certify", "unlock"])
def test_killed_shutdown_can_be_resumed_rolled_back_or_started(
    kind: str, event: str, way: str, requorum: Requorum, live: Cluster
) -> None:
    """No fence or lock remains afterward."""
    configs, revision = live.configs(), live.revision()
    requorum.killed_at(event, kind, 1, "shutdown", "-i", live.inventory, *live.yes, "--hold")
    if way != "startup":
        run_confirmed(requorum, live, way, requorum.run_name())
        assert len(running(live)) == (3 if way == "rollback" else 0)
    if way != "rollback":
        run_confirmed(requorum, live, "startup")
    assert (live.configs(), live.revision(), len(running(live))) == (configs, revision, 3)
    assert not list(live.root.glob("*/*.requorum/lock.json"))


@pytest.mark.slow
@pytest.mark.parametrize("event", ["begin", "done"])
@pytest.mark.parametrize("kind", ["lock", "switch-on", "prove-return", "uncordon", "unlock"])
def test_killed_startup_can_be_resumed(kind: str, event: str, requorum: Requorum, live: Cluster) -> None:
    """etcd is killed too, as in a power failure."""
    revision = live.revision()
    run_confirmed(requorum, live, "shutdown", "--hold")
    requorum.killed_at(event, kind, 1, "startup", "-i", live.inventory, *live.yes)
    cluster.kill_processes_under(live.root)
    wait_until(lambda: not running(live), "etcd has ended")
    (run,) = requorum.state.glob("runs/*-on")
    run_confirmed(requorum, live, "resume", run.name)
    assert (live.revision(), len(running(live))) == (revision, 3)
    assert {row["state"].partition(" by ")[0] for row in requorum.json("runs")["runs"]} <= {"finished", "taken over"}
