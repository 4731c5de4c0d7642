"""A kubeadm cluster with a timer and an archiver on every node loses all of its etcd disks three times."""

import base64
import contextlib
import itertools
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pytest

from lab.programs import LabError

from . import disk_damage
from .test_backup_schedule import archive_settings, column, install_on_nodes, problems, s3_store, schedule
from .test_kubernetes import config_map_revisions, create_config_maps
from .world import work_directory

pytestmark = [pytest.mark.etcd, pytest.mark.kubeadm, pytest.mark.slow, pytest.mark.timeout(5400)]

INTERVAL_SECONDS = 10
PREFIX = "/acked/"
PATIENT = ("--dial-timeout=15s", "--command-timeout=15s")


@contextlib.contextmanager
def writing(world, batch):
    """Write through node3 during the block. Yield the time at which each key was acknowledged."""
    acknowledged, stop = {}, threading.Event()

    def write():
        for number in itertools.count():
            key = f"{PREFIX}{batch}/{number}"
            with contextlib.suppress(LabError):
                world.lab.etcdctl("put", key, "value", *PATIENT, hosts=["node3"])
                acknowledged[key] = time.time()
            if stop.wait(0.2):
                return

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            world.wait(lambda: len(acknowledged) >= 10, "writes are acknowledged", seconds=120)
            yield acknowledged
        finally:
            stop.set()
        writer.result()


def stored_keys(world, host, prefix=PREFIX):
    answer = world.lab.etcdctl("get", prefix, "--prefix", "--keys-only", *PATIENT, hosts=[host])
    return {base64.b64decode(record["key"]).decode() for record in answer.get("kvs", ())}


def last_shipment(world):
    """Return the time before which the store has every write, or 0."""
    archive = world.requorum("backup", "list", "-o", "json", codes=(0, 3)).answer["archive"] or {"periods": []}
    return max((datetime.fromisoformat(period["until"]).timestamp() for period in archive["periods"]), default=0)


def wait_for_next_shipment(world):
    """Wait until the writes up to now are shipped, and return that time."""
    now = time.time()
    world.wait(lambda: last_shipment(world) > now, "an archiver ships", seconds=180)
    return now


def wait_for_empty_cluster(world):
    """Wait until node1 runs a new Kubernetes, and its archiver has refused it."""

    def has_kubernetes():
        with contextlib.suppress(LabError):
            return stored_keys(world, "node1", "/registry/namespaces/kube-system")

    world.wait(has_kubernetes, "an empty Kubernetes starts", seconds=210)
    assert not stored_keys(world, "node1")
    log = "journalctl -u requorum-archive-lab.service -o cat --no-pager"
    world.wait(lambda: "--new-cluster" in world.lab.ssh("node1", log), "node1's archiver refuses it", seconds=180)


def lose_disks(world, disaster):
    """Cause a disaster under load. Return the writes, the time of the last shipment, and that of the power cut."""
    with writing(world, disaster) as acknowledged:
        wait_for_next_shipment(world)  # this may be a new base, so only the next one must be replayed
        if disaster == "node-by-node":
            world.lab.cut("node1")
        shipped = wait_for_next_shipment(world)
        cut = time.time()
        world.lab.cut(*(host.name for host in world.hosts if host.pid))
    shipped = max(shipped, last_shipment(world))
    for disk in world.disks.values():
        disk_damage.wipe(disk)
        if disaster == "node-by-node":  # the earlier runs' plans and snapshots go too
            shutil.rmtree(work_directory(disk.data_dir), ignore_errors=True)
    world.lab.boot()
    if disaster == "came-back-empty":
        wait_for_empty_cluster(world)
    else:
        world.another_machine()
    return acknowledged, shipped, cut


def test_each_disaster_loses_only_the_writes_since_the_last_shipment(up, monkeypatch, capsys):
    world = up(kubeadm=True)
    nodes = [host.name for host in world.hosts]
    install_on_nodes(world, *nodes)
    settings, decrypt = archive_settings(world)
    settings["archive"] = {"every": f"{INTERVAL_SECONDS}s"}
    # Only the first can come back empty: a run configures the members not to bootstrap a new cluster.
    commands = {"came-back-empty": "restore latest", "crash-loop": "restore latest", "node-by-node": "recover"}
    kept, config_maps = set(), {}
    with s3_store(world, monkeypatch, **settings) as (_, keys):
        report = schedule(world, "--on", "all", "--env-file", keys)
        assert (problems(report), column(report, "archiver")) == ([], ["active"] * 3), report["warnings"]
        for disaster, command in commands.items():
            config_maps |= create_config_maps(world, "node1", disaster)
            acknowledged, shipped, cut = lose_disks(world, disaster)

            world.requorum(*command.split(), *decrypt, *world.yes, codes=(0, 3), seconds=900)

            found, *others = (stored_keys(world, node) for node in nodes)
            lost = sorted(moment for key, moment in acknowledged.items() if key not in found)
            oldest = f"{max(cut - lost[0], 0):.1f} s" if lost else "none"
            with capsys.disabled():
                print(
                    f"\n{disaster}, {command}: interval {INTERVAL_SECONDS} s; lost {len(lost)} of {len(acknowledged)} "
                    f"writes; age of the oldest lost write: {oldest}"
                )
            assert others == [found, found]
            assert not [moment for moment in lost if moment < shipped], f"writes from before {shipped} were shipped"
            assert {key for key in found if not key.startswith(f"{PREFIX}{disaster}/")} == kept
            kept = found
            world.lab.wait_api()
            assert config_maps.items() <= config_map_revisions(world, "node3").items()
            report = schedule(world, "--show", "--on", "all")
            assert column(report, "state") == column(report, "archiver") == ["active"] * 3, report["warnings"]
        wait_for_next_shipment(world)
