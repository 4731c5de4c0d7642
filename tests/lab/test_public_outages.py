"""Outages from public reports. One on-call, on a terminal of 80 by 24, must take each to a serving cluster.

Run with ``-rP`` to see each test's questions, rows and screen.
"""

import re
import shutil
import subprocess
from pathlib import Path
from random import Random

import pytest

from requorum.features.rehearsal import damage

from . import disk_damage
from . import host_faults as faults

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.slow]

ROWS_TO_FIRST_QUESTION = 24
ROWS_OF_AN_ORDINARY_OUTAGE = 60
NO_LOSS = re.compile(r"no writes? (is |are |was |were )?lost", re.IGNORECASE)


def write(world, writes=100):
    with world.writing(writes):
        pass


def save_snapshot(world):
    path = world.folder / "snapshot.db"
    lab = world.lab
    tls = [
        "--cacert",
        lab.pki / "ca.pem",
        "--cert",
        lab.pki / "admin-node1.pem",
        "--key",
        lab.pki / "admin-node1-key.pem",
    ]
    etcdctl = [Path(lab.options.etcd_dir, "etcdctl"), "--endpoints", lab.endpoints["node1"], *tls]
    lab.operator([*etcdctl, "snapshot", "save", path], check=True, capture_output=True)
    return path


def on_call(world, **knowledge):
    """Follow one on-call, which must end well."""
    transcript = faults.Follower(world=world, **knowledge).follow()
    print(transcript.summary, transcript.screen, sep="\n\n")
    assert transcript.code in (0, 3), transcript.screen
    return transcript


def assert_serving(world, *hosts):
    """Check that the members are exactly those on ``hosts`` (by default all), and serve every acknowledged write."""
    hosts = hosts or [host.name for host in world.hosts]
    health = world.lab.healthy()
    assert [host for host in hosts if not health[host]] == []
    for host in hosts:
        members = world.lab.etcdctl("member", "list", hosts=[host])["members"]
        assert sorted(member.get("name", "") for member in members) == [world.member(name) for name in hosts]
        assert not any(member.get("isLearner") for member in members)
    assert world.left_over(*hosts) == []
    world.audit_writes(*hosts)


def assert_short(transcript, *, ordinary=True):
    assert transcript.questions[0].row <= ROWS_TO_FIRST_QUESTION, transcript.screen
    assert not ordinary or transcript.rows <= ROWS_OF_AN_ORDINARY_OUTAGE, transcript.screen


def asked_for_backup(transcript):
    return any("backup" in question.text and question.answer.endswith(".db") for question in transcript.questions)


@pytest.mark.kubeadm
def test_damaged_db_of_the_only_master_without_a_backup(up):
    world = up(kubeadm=True, hosts=1)
    objects = faults.create_objects(world)
    world.write_until_cut(100)
    faults.tear_dbs(world)
    world.lab.boot()

    transcript = on_call(world)
    assert_serving(world)
    faults.assert_kubernetes_works(world, objects)
    assert not re.search("(another|other) member", transcript.text)
    assert_short(transcript)


@pytest.mark.kubeadm
def test_old_snapshot_restored_on_one_of_three_masters(up):
    """The restored member is a cluster of its own, and soon has the highest revision. A fork is no ordinary outage."""
    world = up(kubeadm=True)
    write(world)
    snapshot = save_snapshot(world)
    objects = faults.create_objects(world)
    write(world, 20)
    world.lab.cut("node1")
    data_dir = world.disk("node1").data_dir
    shutil.rmtree(data_dir)
    etcdutl = Path(world.lab.options.etcd_dir, "etcdutl")
    subprocess.run([etcdutl, "snapshot", "restore", snapshot, "--data-dir", data_dir], check=True, capture_output=True)
    world.lab.boot("node1")
    world.lab.wait_api()

    def revision(host):
        return world.lab.etcdctl("get", "x", hosts=[host])["header"]["revision"]

    def overtake():
        """Write to node1, as its kubelet and controllers do, and return whether its revision is the higher one."""
        for _ in range(20):
            world.lab.etcdctl("put", "/registry/leases/lab/busy", "", hosts=["node1"])
        return revision("node1") > revision("node2")

    world.wait(overtake, "node1 has the higher revision", seconds=600)

    transcript = on_call(world, source="node2")
    assert_serving(world)
    faults.assert_kubernetes_works(world, objects)
    assert not re.search(r"node1[^.;:]* newer", transcript.text)
    assert re.search(r"only on \d \(node2, node3\): [^:]*3 ConfigMaps(,| and) 3 Secrets", transcript.text)
    assert_short(transcript, ordinary=False)


@pytest.mark.kubeadm
def test_reinstalled_master(up):
    """The host has Kubernetes' programs again, but none of its files, and the cluster still lists its member."""
    world = up(kubeadm=True)
    objects = faults.create_objects(world)
    write(world)
    world.lab.cut("node3")
    root = world.lab.host("node3").root
    for directory in ("etc/kubernetes", "var/lib/etcd", "var/lib/kubelet", "var/log/pods"):
        shutil.rmtree(root / directory)
    world.lab.boot("node3")

    transcript = on_call(world, lost={"node3": "reinstalled"})
    assert_serving(world)
    del objects["Node/None/node3"]  # the join registers a new one
    del objects["Secret/kube-system/kubeadm-certs"]  # the join uploads the CAs again, and then deletes them
    faults.assert_kubernetes_works(world, objects)
    assert_short(transcript)


def test_data_dirs_emptied_under_running_members(world):
    """``kubeadm reset`` empties them. The first etcd to restart still finds its peers, and creates an empty db."""
    write(world)
    snapshot = save_snapshot(world)
    write(world, 20)
    for disk in world.disks.values():
        disk_damage.wipe(disk)
    world.lab.ssh("node2", "systemctl kill -s KILL etcd; systemctl restart --no-block etcd")
    world.wait(world.disk("node2").db.exists, "node2 creates a db")
    world.wait(lambda: all(disk.db.exists() for disk in world.disks.values()), "every etcd restarts", seconds=120)
    # The leader sometimes sends node2 its open db before it exits. The recovery must then keep every write.
    is_gone = all(member["db"].get("revision", 0) <= 1 for member in world.survey()["survey"]["members"])
    if is_gone:
        world.operations.pop()  # no disk and no backup has the last writes

    transcript = on_call(world, backup=str(snapshot))
    assert_serving(world)
    assert asked_for_backup(transcript)
    assert ("data is gone" in transcript.text.partition("Your newest backup")[0]) == is_gone, transcript.screen
    assert not (is_gone and NO_LOSS.search(transcript.text)), transcript.screen
    assert_short(transcript)


def test_restore_playbook_failed_after_deleting_every_member_dir(world):
    write(world)
    snapshot = save_snapshot(world)
    write(world, 20)
    world.operations.pop()  # no disk and no backup has these writes
    for host in world.hosts:
        world.lab.ssh(host.name, "systemctl stop etcd && rm -r /var/lib/etcd/member")

    transcript = on_call(world, backup=str(snapshot))
    assert_serving(world)
    assert asked_for_backup(transcript)
    assert not NO_LOSS.search(transcript.text), transcript.screen
    assert_short(transcript)


def test_one_of_three_hosts_is_gone(world):
    write(world)
    world.lab.cut("node3")
    world.wait(lambda: sum(world.lab.healthy().values()) == 2, "the others have a leader")

    transcript = on_call(world, lost={"node3": "gone"})
    assert_serving(world, "node1", "node2")
    assert_short(transcript)


def test_damaged_wal_of_the_only_member_was_removed(up):
    """etcd then starts a new WAL beside its old db, and elects itself."""
    world = up(hosts=1)
    write(world)
    world.lab.ssh("node1", "systemctl stop etcd && sed -i s/STATE=existing/STATE=new/ /etc/etcd.env")
    world.lab.ssh("node1", "rm -r /var/lib/etcd/member/wal && systemctl start --no-block etcd")

    def has_leader():
        statuses = world.lab.etcdctl("endpoint", "status", check=False)
        return statuses and statuses[0]["Status"].get("leader")

    world.wait(has_leader, "the member elects itself", seconds=60)

    transcript = on_call(world)
    assert_serving(world)
    write(world, 20)  # etcd would skip new entries as already applied
    world.audit_writes()
    assert not re.search("(another|other) member|Number of the source", transcript.text)
    assert_short(transcript)


def test_two_of_three_dbs_panic_after_a_power_cut(world):
    world.write_until_cut()
    for host in ("node1", "node2"):
        damage.key_root_zeroed(world.disk(host).data_dir, Random(1))
    world.lab.boot()

    transcript = on_call(world)
    assert_serving(world)
    assert_short(transcript)
