"""Start a fleet of real etcd clusters on the loopback interface, and cut their power under load."""

import contextlib
from dataclasses import dataclass
from pathlib import Path

from requorum.base.serialization import yaml_writer
from requorum.features.rehearsal import cluster as processes
from requorum.features.rehearsal.load import Load
from tests.cli.clusters import Cluster, db_revision, finalize
from tests.cli.process import wait_until

NAME = "test"


@dataclass
class RealFleet:
    """A fleet file, and its clusters by name."""

    path: Path
    clusters: dict[str, Cluster]

    def cut_power(self, writes=60, midway=None):
        """Kill all clusters at once under load, after each db has ``writes`` revisions. Sets their ``operations``.

        ``midway`` is called with each cluster, which then takes ``writes`` more writes.
        """
        loads = {
            name: Load([member.client_url for member in cluster.members], 3, seed, max_failures=10, pause=0.01)
            for seed, (name, cluster) in enumerate(self.clusters.items())
        }
        try:
            for load in loads.values():
                load.start()
            self._wait_for_writes(writes)
            if midway:
                for cluster in self.clusters.values():
                    midway(cluster)
                self._wait_for_writes(writes)
        finally:
            processes.kill_at_once([process for cluster in self.clusters.values() for process in cluster.running])
            for load in loads.values():
                load.stop()
        for name, cluster in self.clusters.items():
            cluster.running.clear()
            cluster.operations = tuple(loads[name].operations)
            finalize(cluster, name)

    def _wait_for_writes(self, writes):
        for cluster, target in [(cluster, cluster.revision() + writes) for cluster in self.clusters.values()]:
            _wait_until_saved(cluster, target)


def _wait_until_saved(cluster, revision):
    wait_until(lambda: all(db_revision(member) >= revision for member in cluster.members), "the writes are saved", 120)


@contextlib.contextmanager
def running(root, etcd_dir, count, members=1):
    """Run the clusters c1 to cN of the fleet ``NAME`` under ``root``, and delete them afterwards.

    c1 has the highest priority. Odd clusters have the label site=berlin, and even ones site=paris.
    """
    fleet, entries = RealFleet(root / "fleet.yaml", {}), []
    with contextlib.ExitStack() as stack:
        for index in range(count):
            name = f"c{index + 1}"
            cluster = Cluster(root / name, etcd_dir, processes.write_configs(root / name, members, etcd_dir, name))
            stack.callback(cluster.end)
            cluster.start()
            fleet.clusters[name] = cluster
            labels = {"site": "paris" if index % 2 else "berlin"}
            entries.append({"inventory": f"{name}/inventory.yaml", "labels": labels, "priority": count - index})
        fleet.path.write_text(yaml_writer.config({"fleet": NAME, "clusters": entries}))
        yield fleet
