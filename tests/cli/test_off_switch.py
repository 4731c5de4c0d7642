"""Shutdown and startup of plain processes: what is certified, what is caught, and the way on from every interruption."""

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

from lab import etcds
from requorum.etcdfiles.mvcc import dbfile, verify
from requorum.etcdfiles.wal import waldir
from requorum.hosts.system import processes
from requorum.rehearsal import audit, cluster, damage
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.gateway import RequestFailed
from requorum.rehearsal.load import Load
from tests.limits import patient

from . import clusters
from .clusters import Cluster
from .process import Requorum, wait_until, warning_codes
from .terminal import Ask, dialogue
from .test_alarms import Make, made, put
from .wording import lacks

pytestmark = pytest.mark.etcd

__all__ = ["made"]


def named(live: Cluster) -> Cluster:
    """With the name that confirms it."""
    live.confirm = f"full-{waldir.read_log(str(live.data / 'member/wal')).cluster_id:016x}"[:13]
    return live


def written(live: Cluster, writes: int = 10) -> Cluster:
    """Some keys more."""
    for number in range(writes):
        wait_until(partial(_taken, live, f"/k{number}"), "a write is taken")
    return named(live)


def _taken(live: Cluster, key: str) -> bool:
    try:
        put(live.first, key)
    except RequestFailed:  # an election
        return False
    return True


@pytest.fixture
def live(made: Make) -> Cluster:
    """Three members that serve."""
    return written(made(0, 0, 0))


def do(requorum: Requorum, live: Cluster, *words: object, code: int = 0) -> Any:
    """A command, confirmed: its report, or its error."""
    ended = requorum(*words, "-i", live.inventory, *live.yes, "-o", "json", code=code)
    return json.loads(ended.out) if code in (0, 3) else ended.err


def refused(requorum: Requorum, live: Cluster, *words: object) -> str:
    """All that a startup prints which starts nothing."""
    before = live.disks()
    child = requorum.start("startup", "-i", live.inventory, *live.yes, *words)
    out, err = child.communicate(timeout=300)
    assert (child.returncode, running(live), live.disks()) == (4, [], before), err
    return out + err


def running(live: Cluster) -> list[str]:
    """The members on whose files a process is."""
    return [member.name for member in live.members if processes.find_holders([member.data_dir])]


def change_members(live: Cluster, through: Member, done: str, *words: str) -> None:
    """etcd refuses that for some seconds after members have met: it is typed until it works, or its error says ``done``."""
    argv = [str(live.etcd_dir / "etcdctl"), f"--endpoints={through.client_url}", "member", *words]

    def typed() -> bool:
        ended = subprocess.run(argv, capture_output=True, text=True, timeout=60)
        return not ended.returncode or done in ended.stderr

    wait_until(typed, " ".join(words))


def id_of(member: Member) -> str:
    """As etcdctl takes it."""
    return f"{waldir.read_log(str(member.data_dir / 'member/wal')).member_id:x}"


def replace_by_hand(live: Cluster, member: Member, *flags: str) -> None:
    """As etcd's manual has it."""
    other = next(one for one in live.members if one != member)
    change_members(live, other, "not found", "remove", id_of(member))
    processes.stop_holders([member.data_dir])
    shutil.rmtree(member.data_dir)
    change_members(live, other, "already exists", "add", member.name, f"--peer-urls={member.peer_url}", *flags)
    live.replace_in_config(member, "state: new", "state: existing")
    live.running += cluster.start([member], live.etcd_dir)


def certificate_of(member: Member) -> Path:
    """Its host's copy."""
    return Path(f"{member.data_dir}.requorum/power-off.json")


@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_off_and_on(version: str, requorum: Requorum, made: Make) -> None:
    """The certificate says what the files hold, although leases are running out; no configuration changes."""
    live = written(made(0, 0, 0, version=version))
    configs, revision = live.configs(), live.revision()
    live.call("/v3/lease/grant", TTL="60")
    certificate = do(requorum, live, "shutdown")["certificate"]
    assert (running(live), certificate["revision"], certificate["doubts"]) == ([], revision, [])
    for member, snapshot in zip(live.members, certificate["snapshots"], strict=True):
        assert waldir.read_log(str(member.data_dir / "member/wal")).last == (certificate["term"], certificate["index"])
        assert verify.verify_db(snapshot.partition(":")[2]).revision == revision
        assert json.loads(certificate_of(member).read_text()) == certificate
    assert do(requorum, live, "shutdown")["already"]
    assert "requorum startup" in requorum("survey", "-i", live.inventory, code=0).out
    back = do(requorum, live, "startup")
    assert (back["as_certified"], back["recovery"], live.revision(), live.configs()) == (True, None, revision, configs)
    assert "last shutdown record" in requorum("check", "-i", live.inventory, code=3, answers=True).out


@pytest.mark.slow
def test_a_writer_that_cannot_be_shut_out(requorum: Requorum, live: Cluster) -> None:
    """It is reported, and none of its acknowledged writes is lost."""
    urls, inventory = {member.name: member.client_url for member in live.members}, live.inventory.read_text()
    live.inventory.write_text(inventory.replace(str(live.etcd_dir), str(_binaries_that_write(live))))
    load = Load([*urls.values()], writers=2, seed=1)
    load.start()
    try:
        load.wait_for(10, patient(30))
        report = do(requorum, live, "shutdown", code=3)
    finally:
        load.stop()
    live.inventory.write_text(inventory)
    assert "client-still-writing" in warning_codes(report)
    ends = {disk["index"] for disk in report["certificate"]["disks"]}
    assert bool(report["certificate"]["doubts"]) == (len(ends) > 1)
    do(requorum, live, "startup")
    found = audit.audit(load.operations, urls)
    assert found.acknowledged
    assert not found.lost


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


def _anothers(live: Cluster) -> None:
    shutil.rmtree(live.data)
    shutil.copytree(live.members[1].data_dir, live.data)


CHANGES: dict[str, Callable[[Cluster], object]] = {
    "the WAL is missing": lambda live: shutil.rmtree(live.data),
    "the disk belongs to another member": _anothers,
    "the WAL ends at entry": lambda live: clusters.cut_log_below_db(live.first),
    "the db": lambda live: damage.value_flipped(live.data, Random(1)),
}


@pytest.mark.slow
@pytest.mark.parametrize("said", CHANGES)
def test_a_disk_changes_while_it_is_off(said: str, requorum: Requorum, live: Cluster) -> None:
    """Nothing starts, and recover takes the fences over."""
    for number in range(300):
        put(live.first, f"/long{number}", json.dumps({"data": "v" * 200}, separators=(",", ":")))
    do(requorum, live, "shutdown", "--hold")
    CHANGES[said](live)
    output = refused(requorum, live)
    assert f"m1: {said}" in output
    assert "requorum recover" in output
    assert lacks(output, "disks were swapped")
    child = requorum.start("recover", "-i", live.inventory, *live.yes)
    _, err = child.communicate(timeout=300)
    assert child.returncode in (0, 3), err
    put(live.members[1], "/after")


@pytest.mark.slow
def test_two_disks_are_mixed_up(requorum: Requorum, live: Cluster, tmp_path: Path) -> None:
    """Nothing needs a rebuild, and the hint says so."""

    def swap() -> None:
        live.data.rename(tmp_path / "in hand")
        live.members[1].data_dir.rename(live.data)
        (tmp_path / "in hand").rename(live.members[1].data_dir)

    do(requorum, live, "shutdown")
    swap()
    assert "hint: disks were swapped (m1 has m2's disk, m2 has m1's disk); return each disk" in refused(requorum, live)
    assert lacks(refused(requorum, live, "--force"), "no shutdown record was found")
    swap()
    assert do(requorum, live, "startup")["as_certified"]


@pytest.mark.slow
def test_every_disk_is_set_back(requorum: Requorum, live: Cluster, tmp_path: Path) -> None:
    """With their older certificates and their logs, as virtual machines are: only the operator's copy tells."""
    do(requorum, live, "shutdown")
    shutil.copytree(live.root, tmp_path / "then")
    do(requorum, live, "startup")
    do(requorum, written(live), "shutdown")
    shutil.rmtree(live.root)
    (tmp_path / "then").rename(live.root)
    output = refused(requorum, live)
    assert "the WAL ends at entry" in output
    assert lacks(output, "no write lost")
    do(requorum, live, "shutdown", "--force", code=3)
    assert "the WAL ends at entry" in refused(requorum, live), "a second certificate does not make them good"
    assert not do(requorum, live, "startup", "--force")["as_certified"]


@pytest.mark.slow
def test_a_disk_is_set_back_beside_a_quorum(requorum: Requorum, live: Cluster, tmp_path: Path) -> None:
    """It is not started, by a second startup either."""
    do(requorum, live, "shutdown")
    shutil.copytree(live.data, tmp_path / "then")
    do(requorum, live, "startup")
    do(requorum, written(live), "shutdown")
    shutil.rmtree(live.data)
    (tmp_path / "then").rename(live.data)
    do(requorum, live, "startup", "--powered-off", "m1", code=3)
    assert "the WAL ends at entry" in do(requorum, live, "startup", code=3)["warnings"][0]
    assert running(live) == ["m2", "m3"]


@pytest.mark.slow
def test_certificates_that_do_not_count_and_a_wrong_clock(requorum: Requorum, live: Cluster) -> None:
    """Another cluster's, an older one, and one that is none are named. A clock a year before the shutdown starts nothing."""
    own = do(requorum, live, "shutdown")["certificate"]
    later = [{**disk, "clock": disk["clock"] + 365 * 86400} for disk in own["disks"]]
    certificate_of(live.first).write_text(json.dumps({**own, "serial": 2, "disks": later}))
    assert "it shows a time 365 days before the shutdown" in refused(requorum, live)
    others = [{**own, "cluster_id": 7, "serial": 9, "disks": []}, {**own, "run": "before-off", "serial": 0}, [1]]
    for member, other in zip(live.members, others, strict=True):
        certificate_of(member).write_text(json.dumps(other))
    back = do(requorum, live, "startup", code=3)
    assert back["as_certified"]
    for warning, said in zip(
        back["warnings"], ("another cluster", "an earlier shutdown", "cannot be read"), strict=True
    ):
        assert said in warning


@pytest.mark.slow
def test_after_a_plain_power_cut(requorum: Requorum, three: Cluster) -> None:
    """A start as is, with a recovery's precautions."""
    back = do(requorum, three, "startup")
    assert (back["recovery"]["verdict"], back["certificate"], len(running(three))) == ("start as is", None, 3)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
def test_the_power_fails_as_etcd_opens_its_log(count: int, requorum: Requorum, live: Cluster) -> None:
    """It has cut the file behind the last record, and not yet reserved the room again."""
    do(requorum, live, "shutdown")
    for member in live.members[:count]:
        *_, last = waldir.records_of(str(member.data_dir / "member/wal"))
        os.truncate(last.path, last.end)
    assert "try `requorum startup" in requorum("survey", "--verify", "-i", live.inventory, "-o", "json", code=0).out
    assert do(requorum, live, "startup")["as_certified"]


@pytest.mark.slow
def test_a_recovery_is_taken_back(requorum: Requorum, made: Make) -> None:
    """The certificate holds again."""
    live = written(made(0))
    certificate = do(requorum, live, "shutdown")["certificate"]
    do(requorum, live, "rollback", do(requorum, live, "recover")["run"])
    assert json.loads(certificate_of(live.first).read_text()) == certificate
    assert do(requorum, live, "startup")["as_certified"]


@pytest.mark.slow
def test_a_cluster_with_users(requorum: Requorum, live: Cluster) -> None:
    """Nobody may compare the members; their disks are certified all the same."""
    live.call("/v3/auth/user/add", name="root", password="secret")
    live.call("/v3/auth/role/add", name="root")
    live.call("/v3/auth/user/grant", user="root", role="root")
    live.call("/v3/auth/enable")
    assert "--force" in do(requorum, live, "shutdown", code=4)
    assert len(do(requorum, live, "shutdown", "--force", code=3)["certificate"]["disks"]) == 3
    assert "members-not-compared" in warning_codes(do(requorum, live, "startup", code=3))
    assert len(running(live)) == 3


@pytest.mark.slow
def test_a_supervisor_starts_it_again(requorum: Requorum, made: Make) -> None:
    """Its host is not called safe, unless it is held."""
    live = written(made(0))
    live.kill()
    loop = 'for _ in $(seq 900); do "$0" --config-file "$1" >/dev/null 2>&1; sleep 0.3; done'
    live.running.append(subprocess.Popen(["sh", "-c", loop, live.etcd_dir / "etcd", live.first.config]))
    written(live)
    child = requorum.start("shutdown", "-i", live.inventory, *live.yes, "--force")
    out, err = child.communicate(timeout=300)
    assert (child.returncode, "safe to" in out, "restarted unexpectedly on m1" in err) == (7, False, True), out + err
    child = requorum.start("shutdown", "-i", live.inventory, *live.yes, "--force", "--hold")
    assert "safe to" in child.communicate(timeout=300)[0]
    assert running(live) == []


@pytest.mark.versions
@pytest.mark.slow
def test_what_is_under_way(requorum: Requorum, made: Make) -> None:
    """A member that runs a newer etcd, and a learner that has not started."""
    live = written(made(0, 0, 0, version="3.5.21"))
    processes.stop_holders([live.members[2].data_dir])
    live.running += cluster.start(live.members[2:], etcds.directory_for("3.5.30"))
    change_members(live, live.first, "already exists", "add", "m4", "--learner", "--peer-urls=http://127.0.0.1:1")
    codes = warning_codes(do(requorum, live, "shutdown", "--dry-run", code=3))
    assert {"member-change-in-progress", "upgrade-in-progress"} <= {*codes}


@pytest.mark.slow
def test_nobody_typed_startup(requorum: Requorum, live: Cluster) -> None:
    """The cluster booted, and a member was replaced: the old certificate binds it no more, and the old run lifts no new hold."""
    old = do(requorum, live, "shutdown")["run"]
    live.start()
    replace_by_hand(live, live.members[2])
    do(requorum, live, "shutdown", "--hold")
    requorum.fails("shut-down-since", "rollback", old, "-i", live.inventory, *live.yes)
    assert do(requorum, live, "startup")["as_certified"]


@pytest.mark.slow
def test_a_member_serves_on_a_damaged_log(requorum: Requorum, live: Cluster) -> None:
    """Once stopped it would never start. It is replaced first, and not stopped for that unasked."""
    wait_until(lambda: dbfile.read_facts(str(live.db)).revision > 10, "its db has the writes")
    clusters.spoil_log(live.first)
    for said in (do(requorum, live, "shutdown", code=4), requorum("check", "-i", live.inventory, code=3).out):
        assert "m1: the member is running but would fail to restart" in said
        assert "requorum member replace m1" in said
    code, screen = dialogue(requorum, ("member", "replace", "m1", "-i", live.inventory), (") to continue:", ""))
    assert (code, len(running(live))) == (4, 3), screen
    do(requorum, live, "member", "replace", "m1")
    assert not do(requorum, live, "shutdown")["certificate"]["doubts"]


@pytest.mark.slow
def test_a_peer_url_is_stale(requorum: Requorum, live: Cluster) -> None:
    """The connections that stand hide it, until they end."""
    change_members(live, live.first, "updated", "update", id_of(live.members[2]), "--peer-urls=http://127.0.0.1:1")
    assert "the cluster lists m3 at http://127.0.0.1:1" in do(requorum, live, "shutdown", code=4)


@pytest.mark.slow
def test_a_member_was_damaged_before(requorum: Requorum, live: Cluster) -> None:
    """The certificate knows, so it keeps nobody else off."""
    processes.stop_holders([live.members[2].data_dir])
    clusters.spoil_log(live.members[2])
    do(requorum, live, "shutdown", "--force", code=3)
    child = requorum.start("startup", "-i", live.inventory, *live.yes)
    _, err = child.communicate(timeout=300)
    assert (child.returncode in (0, 3), running(live)[:2]) == (True, ["m1", "m2"]), err


@pytest.mark.slow
def test_the_login_ends_under_a_time_limit(requorum: Requorum, made: Make) -> None:
    """It goes on; a check tells of a shutdown that is half done, and of one that is whole."""
    live = written(made(0))
    child = requorum.stopped_at("begin", "settle", 1, "shutdown", "-i", live.inventory, *live.yes, "--within=10m")
    assert "[unfinished]" in requorum.start("check", "-i", live.inventory).communicate(timeout=300)[0]
    for number in (signal.SIGHUP, signal.SIGTERM, signal.SIGCONT):
        child.send_signal(number)
    requorum.end(child, code=0)
    assert "requorum startup" in requorum.start("check", "-i", live.inventory).communicate(timeout=300)[0]


@pytest.mark.slow
def test_the_second_of_two_clusters_fails(requorum: Requorum, made: Make) -> None:
    """Once the first is changed, no exit code says that nothing was; the same command does what is left."""
    live = written(made(0))
    (other,) = cluster.write_configs(live.root / "events", 1, live.etcd_dir, "events")
    live.running += cluster.start([other], live.etcd_dir)
    with live.inventory.open("a") as file:
        file.write(f"clusters: {{events: {{deployment: process, config: {other.config}}}}}\n")
    where = ("-i", live.inventory, "--cluster=all")
    names = requorum("shutdown", *where, "--dry-run", "-o", "name", code=0).out.split()
    yes = ("--yes", "--confirm", ",".join(names))
    child = requorum.stopped_at("done", "unlock", 1, "shutdown", *where, *yes)
    (in_the_way := Path(f"{other.data_dir}.requorum")).touch()
    child.send_signal(signal.SIGCONT)
    ended = requorum.end(child, code=7)
    assert (f"changed: {names[0]} is shut down" in ended.err, "safe to" in ended.out) == (True, False), ended
    in_the_way.unlink()
    assert requorum("shutdown", *where, *yes, code=0).out.count("safe to") == 1
    code, screen = dialogue(requorum, ("startup", *where), (") to continue:", names[1]), (") to continue:", ""))
    assert (code, f"changed: {names[1]} is up" in screen, running(live)) == (7, True, []), screen
    assert requorum("startup", *where, *yes, code=0).out.count(" is up") == 2


def test_etcd_comes_up_while_a_start_is_offered(requorum: Requorum, one: Cluster) -> None:
    """As after a slow boot: the startup looks again, and does the rest."""
    child = requorum.stopped_at("begin", "lock", 1, "startup", "-i", one.inventory, *one.yes)
    one.start()
    child.send_signal(signal.SIGCONT)
    assert "etcd was already serving" in requorum.end(child, code=0).out


def test_a_startup_never_rebuilds(requorum: Requorum, one: Cluster) -> None:
    """Not when it is forced, either."""
    one.db.write_bytes(b"")
    assert "rebuild" in refused(requorum, one, "--force")


@pytest.mark.slow
def test_a_cluster_that_is_not_healthy(requorum: Requorum, live: Cluster) -> None:
    """Refused; forced, it says what is not certain, and the member that lagged comes back too."""
    processes.stop_holders([live.members[2].data_dir])
    written(live)
    assert "not healthy" in do(requorum, live, "shutdown", code=4)
    assert running(live) == ["m1", "m2"]
    assert "different entries" in do(requorum, live, "shutdown", "--force", code=3)["certificate"]["doubts"][0]
    assert len(do(requorum, live, "startup")["proof"]["rows"]) == 3


@pytest.mark.slow
def test_bad_words_and_a_second_shutdown(requorum: Requorum, made: Make, on_terminal: Ask) -> None:
    """None of them stops anything; of the snapshots of many shutdowns three stay."""
    live = written(made(0))
    for words in (["--back-by", "2001-01-01"], ["--kubeconfig", "/nowhere"], ["--within", "9"]):
        requorum("shutdown", "-i", live.inventory, *words, code=2)
    assert "has no Kubernetes data" in do(requorum, live, "shutdown", "--drain", code=4)
    assert "snapshot save" in requorum("shutdown", "-i", live.inventory, "--dry-run", code=0).out
    assert on_terminal(b"\n", "shutdown", "-i", live.inventory)[0] == 4
    first = requorum.stopped_at("begin", "settle", 1, "shutdown", "-i", live.inventory, *live.yes, "--suspend")
    for command in ("shutdown", "startup", "maintain"):
        requorum.fails("shutdown-in-progress", command, "-i", live.inventory, *live.yes, code=8)
    assert running(live) == ["m1"]
    work = certificate_of(live.first).parent
    for day in "123":
        (work / f"2001010{day}-off").mkdir()
        (work / f"2001010{day}-off/shutdown.db").touch()
    first.send_signal(signal.SIGCONT)
    assert "safe to suspend" in requorum.end(first, code=0).out
    assert sorted(path.parent.name for path in work.glob("*/shutdown.db"))[:-1] == ["20010102-off", "20010103-off"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("within", "code", "said"), [("10m", 0, ""), ("30s", 3, "no snapshot"), ("0s", 3, "cut short")]
)
def test_what_must_happen_comes_first(within: str, code: int, said: str, requorum: Requorum, made: Make) -> None:
    """However little time there is, etcd is stopped."""
    live = written(made(0))
    assert said in " ".join(do(requorum, live, "shutdown", "--within", within, code=code)["warnings"])
    assert running(live) == []
    do(requorum, live, "startup")


@pytest.mark.slow
@pytest.mark.parametrize("way", ["resume", "rollback", "startup"])
@pytest.mark.parametrize("event", ["begin", "done"])
@pytest.mark.parametrize("kind", ["lock", "back-up", "settle", "stop-etcd", "certify", "unlock"])
def test_a_shutdown_is_killed(kind: str, event: str, way: str, requorum: Requorum, live: Cluster) -> None:
    """Each of the three commands leads on, and leaves no fence and no lock."""
    configs, revision = live.configs(), live.revision()
    requorum.killed_at(event, kind, 1, "shutdown", "-i", live.inventory, *live.yes, "--hold")
    if way != "startup":
        do(requorum, live, way, requorum.run_name())
        assert len(running(live)) == (3 if way == "rollback" else 0)
    if way != "rollback":
        do(requorum, live, "startup")
    assert (live.configs(), live.revision(), len(running(live))) == (configs, revision, 3)
    assert not list(live.root.glob("*/*.requorum/lock.json"))


@pytest.mark.slow
@pytest.mark.parametrize("event", ["begin", "done"])
@pytest.mark.parametrize("kind", ["lock", "switch-on", "prove-return", "uncordon", "unlock"])
def test_a_startup_is_killed(kind: str, event: str, requorum: Requorum, live: Cluster) -> None:
    """And etcd with it, as by a power cut."""
    revision = live.revision()
    do(requorum, live, "shutdown", "--hold")
    requorum.killed_at(event, kind, 1, "startup", "-i", live.inventory, *live.yes)
    cluster.kill_processes_under(live.root)
    wait_until(lambda: not running(live), "etcd has ended")
    (run,) = requorum.state.glob("runs/*-on")
    do(requorum, live, "resume", run.name)
    assert (live.revision(), len(running(live))) == (revision, 3)
    assert {row["state"].partition(" by ")[0] for row in requorum.json("runs")["runs"]} <= {"finished", "taken over"}
