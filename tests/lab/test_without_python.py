"""Recovery when no host has a full Python. Losses are checked against the writes that clients saw acknowledged."""

from random import Random

import pytest

from requorum.features.rehearsal import damage

from . import disk_damage
from .test_mixed_damage import hosts_by_wal
from .test_ready import check_ready, finding_names
from .world import break_all_members

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.slow]

ALL = ("node1", "node2", "node3")
WITHOUT_FULL_PYTHON = pytest.mark.parametrize("lack", ["minimal_python", "no_python"])


def copied_files(world):
    """Return the files in the copies directories of all the operator's machines."""
    return [path for path in world.folder.glob("machine-*/*/*/copies/**/*") if path.is_file()]


@WITHOUT_FULL_PYTHON
def test_rebuild_from_a_db_and_its_wal(up, lack):
    """The dbs lag behind their WALs, so a rebuild from a db alone would lose writes.

    The run is killed twice, resumed elsewhere and rolled back.
    """
    world = up(**{lack: ALL})
    with world.writing(100):
        pass
    world.delay_db_commits()
    break_all_members(world, autostart=False)
    before, yes = world.host_states(), world.yes
    plan = world.requorum("plan", "-o", "json").answer
    assert (plan["source"]["kind"], plan["loss_at_most"], plan["unproven"]) == ("own log", 0, "")
    assert plan["without_python"] == (list(ALL) if lack == "no_python" else [])
    assert plan["source"]["revision_exact"] == (lack == "minimal_python")

    child = world.start("recover", *yes)
    child.wait_for_step("build source")
    run = world.run_name()
    copies = world.state / "runs" / run / "copies"
    if lack == "no_python":
        assert copies.stat().st_mode & 0o777 == 0o700
        assert copied_files(world)
    child.kill()
    assert (str(copies) in copies.with_name("plan.json").read_text()) == (lack == "no_python")
    assert copied_files(world) == []

    child = world.resume_elsewhere(run, yes)
    child.wait_for_step("restore beside")
    child.kill()
    report = world.end(world.resume_elsewhere(run, yes)).answer
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    world.assert_recovered(report)
    results = {line["step"]: line["result"] for line in world.children[-1].journal() if "result" in line}
    (audit,) = [result["audit"] for result in results.values() if "audit" in result and result["sha256"]]
    assert (sorted(audit["agree"]), audit["untold"]) == (["etcd1", "etcd2", "etcd3"], [])
    assert not list(world.state.glob("runs/*/copies"))

    world.another_machine()
    world.requorum("rollback", run, *yes)
    assert world.host_states() == before
    assert world.left_over() == []
    world.requorum("cleanup", run, *yes)
    assert copied_files(world) == []


@WITHOUT_FULL_PYTHON
def test_rebuild_from_a_merged_wal(up, lack):
    world = up(**{lack: ALL})
    world.delay_db_commits()
    world.write_until_cut()
    rng, (first, second, third) = Random(1), hosts_by_wal(world)
    damage.root_zeroed(world.disk(first).data_dir, rng)
    damage.tail_flipped(world.disk(second).data_dir, rng)
    damage.last_wal_cut_in_a_record(world.disk(third).data_dir, rng)
    world.no_autostart()
    world.lab.boot()
    report = world.recover()
    assert report["source"].startswith("merged log")
    assert report["predicted_lost_max"] == 0
    world.assert_recovered(report)


@WITHOUT_FULL_PYTHON
def test_start_as_is_and_then_rebuild_from_a_snapshot(up, lack):
    world = up(**{lack: ALL})
    found = finding_names(check_ready(world, 0, 3))
    if lack == "no_python":
        assert found == {(host, "python") for host in ALL}
    else:  # without ctypes, the CRC is slow unless the host has this machine's Python version
        assert found <= {(host, "crc") for host in ALL}
    world.write_until_cut()
    world.no_autostart()
    world.lab.boot()
    report = world.recover()
    assert (report["verdict"], report["predicted_lost_max"]) == ("start as is", 0)
    world.assert_recovered(report)

    snapshot = f"{report['snapshot']['host']}:{report['snapshot']['path']}"
    world.lab.cut()
    for disk in world.disks.values():
        disk_damage.wipe(disk)
    world.lab.boot()
    name = world.requorum("plan", "--snapshot", snapshot, "-o", "json").answer["cluster"]
    args = ["--snapshot", snapshot, "--yes", "--confirm", name, "-o", "json"]
    report = world.requorum("recover", *args, codes=(3,)).answer
    assert report["verdict"] == "rebuild"
    assert report["bump"] > 0
    world.assert_recovered(report)


def test_a_diverged_db_is_found_before_it_is_started(up):
    """Only the copies show the flipped value. The run stops, and continues without that member once the operator agrees."""
    world = up(no_python=ALL)
    world.write_until_cut()
    *others, lowest = hosts_by_wal(world)
    damage.value_flipped(world.disk(lowest).data_dir, Random(3))
    world.no_autostart()
    world.lab.boot()
    yes = world.yes
    world.fails("plan-weaker", "recover", *yes)
    assert not list(world.state.glob("runs/*/copies"))
    run = world.run_name()
    code, screen = world.dialogue(["resume", run], ("Type the cluster's name", yes[-1]))
    assert code == 3, screen
    assert str(world.state / "runs" / run / "copies") in screen.replace("\r\n", "")
    assert not world.lab.healthy()[lowest]
    world.audit_writes(*others)


@pytest.mark.kubeadm
@WITHOUT_FULL_PYTHON
def test_rebuild_of_static_pods(up, lack):
    """etcd's binaries are only in its image."""
    world = up(kubeadm=True, **{lack: ALL})
    break_all_members(world)
    report = world.recover()
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    world.assert_recovered(report)
