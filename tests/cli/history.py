"""Build a cluster's history of runs and acknowledged writes."""

import shutil
from dataclasses import dataclass, replace

from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.hosts.system import processes

from . import clusters


@dataclass(frozen=True)
class Run:
    """A recovery run, and the options that confirmed it."""

    name: str
    yes: tuple


def confirmation(requorum, cluster):
    """Return the options that confirm a command with the cluster's current name."""
    return "--yes", "--confirm", requorum.json("survey", "-i", cluster.inventory)["verdict"]["cluster"]


def stop(cluster):
    """Stop every member."""
    processes.stop_holders([member.data_dir for member in cluster.members])


def recover(requorum, cluster, *options):
    """Recover the stopped cluster."""
    yes = confirmation(requorum, cluster)
    return Run(requorum.json("recover", "-i", cluster.inventory, *yes, *options, code=(0, 3))["run"], yes)


def rebuild_losslessly(requorum, cluster):
    """Write to the serving cluster, stop it, damage an applied WAL entry of each member, and recover."""
    write(cluster, "filler", 10)
    stop(cluster)
    for member in cluster.members:
        clusters.corrupt_wal(member)
    return recover(requorum, cluster)


def restore_backup(requorum, cluster):
    """Recover the stopped cluster from its snapshot, which is older than its disks. This bumps the revision."""
    return recover(requorum, cluster, *from_backup(cluster))


def from_backup(cluster):
    """Return the options that name the cluster's snapshot as the source."""
    return "--snapshot", cluster.saved, "--source", f"snapshot {cluster.saved}"


def write(cluster, prefix, count):
    """Put keys one at a time, and return those that were acknowledged."""
    keys = [f"/history/{prefix}/{number}" for number in range(count)]
    for key in keys:
        cluster.call("/v3/kv/put", key=b64(key), value=b64(key))
    return set(keys)


def served(cluster):
    """Return the keys of :func:`write` that the cluster serves."""
    gateway = Gateway(cluster.first.client_url)
    try:
        return {stored.key for stored in gateway.read_all("/history/") if stored.value == stored.key}
    finally:
        gateway.close()


def elsewhere(requorum, directory):
    """Return requorum on a machine with an empty state directory, which is also its working directory."""
    directory.mkdir()
    return replace(requorum, state=directory)


def forget(requorum, cluster, run):
    """Remove every trace of a run, as a cleanup by 0.2.0 on another machine did."""
    for directory in (requorum.state / "runs" / run.name, *cluster.root.glob(f"m*/data.requorum/{run.name}")):
        shutil.rmtree(directory)
