"""Recover clusters after a power cut, and check every acknowledged write on every member."""

import pytest

from . import disk_damage
from .world import WRITES, World, break_all_members

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

DONE, WITH_WARNINGS, REFUSED = 0, 3, 4


def test_cluster_that_restarted_by_itself_is_left_alone(world: World) -> None:
    world.write_until_cut()
    world.lab.boot()
    world.lab.wait_healthy()
    world.fails("nothing-to-recover", "recover", *world.yes)
    assert world.left_over() == []
    world.audit_writes()


def test_bit_flips_in_applied_entries_lose_nothing(world: World) -> None:
    """No member can start, so the cluster is rebuilt. The old data is kept until cleanup."""
    world.ansible = True
    break_all_members(world)
    before = world.fingerprints()
    yes = world.yes
    report = world.requorum("recover", *yes, "-o", "json").answer
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    world.assert_recovered(report)
    run = report["run"]
    assert {name: world.set_aside_data(run, name) for name in before} == before
    world.requorum("cleanup", run, *yes)
    for host in world.hosts:
        assert not (host.root / "var/lib/etcd.requorum").exists()
        assert not list((host.root / "etc").rglob(f"*{run}*"))
    world.audit_writes()


def test_bit_flips_in_unapplied_entries_lose_no_more_than_predicted(world: World) -> None:
    world.write_until_cut()
    for disk in world.disks.values():
        disk_damage.corrupt_unapplied_entry(disk)
    world.lab.boot()
    report = world.recover(codes=(DONE, WITH_WARNINGS))
    assert report["verdict"] == "rebuild"
    assert report["predicted_lost_max"] is not None
    world.assert_recovered(report, lost_max=report["predicted_lost_max"])


def test_rebuild_from_a_db_alone_does_not_claim_a_proven_loss(world: World) -> None:
    world.write_until_cut()
    applied_index = max(disk.consistent_index for disk in world.disks.values())
    for disk in world.disks.values():
        disk_damage.delete_wal(disk)
    world.lab.boot()
    source = world.survey("--verify")["verdict"]["sources"][0]
    assert source["kind"] == "bare db"
    assert source["loss"]["unproven"] or not source["loss"]["known"]
    report = world.recover(codes=(DONE, WITH_WARNINGS))
    assert report["verdict"] == "rebuild"
    predicted = report["predicted_lost_max"]
    world.assert_recovered(report, lost_max=WRITES if predicted is None or source["loss"]["unproven"] else predicted)
    assert report["proof"]["revision"] >= applied_index // 2


@pytest.mark.parametrize("where", ["operator", "host"])
def test_rebuild_from_a_snapshot_when_all_data_dirs_are_lost(world: World, where: str) -> None:
    with world.writing():
        pass
    saved = world.folder / "backup.db"
    on_host = world.lab.host("node2").root / "root/backup.db"
    world.lab.ssh("node2", "set -a; . /etc/etcd.env; ETCDCTL_API=3 etcdctl snapshot save /root/backup.db")
    if where == "operator":
        saved.write_bytes(on_host.read_bytes())
        on_host.unlink()
    world.write_until_cut(50)
    later = world.operations.pop()
    for disk in world.disks.values():
        disk_damage.wipe(disk)
    world.lab.boot()
    snapshot = str(saved) if where == "operator" else "node2:/root/backup.db"
    name = world.requorum("plan", "--snapshot", snapshot, "-o", "json").answer["cluster"]
    args = ["--snapshot", snapshot, "--yes", "--confirm", name, "-o", "json"]
    report = world.requorum("recover", *args, codes=(DONE, WITH_WARNINGS)).answer
    assert report["verdict"] == "rebuild"
    assert report["predicted_lost_max"] is None, "no disk shows what was written after the snapshot"
    assert report["bump"] > 0
    assert later.exists()
    world.assert_recovered(report)


def test_one_lost_wal_needs_no_rebuild(world: World) -> None:
    """Two members start as is, and the third rejoins in the same run. A rollback undoes both.

    Disabled units are started, but stay disabled.
    """
    world.write_until_cut()
    disk_damage.delete_wal(world.disk("node1"))
    world.no_autostart()
    world.lab.boot()
    before, states = world.fingerprints(), world.host_states()
    yes = world.yes
    report = world.recover()
    assert (report["verdict"], report["predicted_lost_max"], report["left_fenced"]) == ("start as is", 0, [])
    world.assert_recovered(report)
    assert world.set_aside_data(report["run"], "node1") == before["node1"]
    assert world.lab.ssh("node2", "systemctl is-enabled etcd", check=False).strip() == "disabled"
    world.requorum("rollback", report["run"], *yes)
    assert world.host_states() == states
    assert world.left_over() == []


def test_silently_truncated_wal_forces_a_rebuild(world: World) -> None:
    """The leader and one follower acknowledge writes that the third member never receives.

    The follower's WAL is then truncated at a record boundary, and the leader's is damaged so that it cannot start. The
    two WALs that look intact form a majority. Starting them would overwrite the writes that only the leader has.
    """
    with world.writing():
        pass
    world.delay_db_commits()
    status = {status["Endpoint"]: status["Status"] for status in world.lab.etcdctl("endpoint", "status")}
    leader_id = next(iter(status.values()))["leader"]
    by_url = {url: name for name, url in world.lab.endpoints.items()}
    leader = next(by_url[url] for url, value in status.items() if value["header"]["member_id"] == leader_id)
    slow, follower = (name for name in by_url.values() if name != leader)
    world.lab.ssh(slow, "systemctl stop etcd")
    world.write_until_cut(300)
    leader_disk, follower_disk, slow_disk = world.disk(leader), world.disk(follower), world.disk(slow)
    index = max(follower_disk.consistent_index, slow_disk.last[1] + 1)
    assert leader_disk.last[1] - index >= 30, "too few entries would exist only in the leader's WAL"
    disk_damage.truncate_after(follower_disk, index)
    disk_damage.corrupt_applied_entry(leader_disk)
    world.no_autostart()
    world.lab.boot()
    report = world.recover(codes=(DONE, WITH_WARNINGS))
    assert report["verdict"] == "rebuild"
    world.assert_recovered(report, lost_max=report["predicted_lost_max"])


def test_rollback_restores_the_hosts_exactly(world: World) -> None:
    """The dbs, WALs, configuration, owners, modes and units are restored, and another machine can recover again."""
    break_all_members(world, autostart=False)
    before = world.host_states()
    yes = world.yes
    report = world.requorum("recover", *yes, "-o", "json").answer
    world.assert_recovered(report)
    world.requorum("rollback", report["run"], *yes)
    assert world.host_states() == before
    assert world.left_over() == []
    world.wait(
        lambda: all(
            set(world.lab.ssh(host.name, "systemctl is-active kubelet kube-apiserver", check=False).split())
            == {"active"}
            for host in world.hosts
        ),
        "the services run as before",
    )
    world.another_machine()
    world.assert_recovered(world.recover())
