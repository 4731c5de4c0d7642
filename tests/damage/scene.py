"""Set up a crashed cluster on simulated hosts, and define the faults to inject during its recovery."""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

from requorum.features.rehearsal.cluster import Member
from tests.cli import clusters, originals
from tests.cli.clusters import Cluster
from tests.cli.originals import Originals
from tests.cli.process import Requorum, wait_until
from tests.damage import cases, machines
from tests.damage.machines import Machines


@dataclass
class Scene:
    """A crashed cluster on simulated hosts, and the operator's machine.

    - ``victim``: the member whose host the fault affects
    - ``dead``: the members that requorum has to start; the others are already running
    """

    killed: cases.Killed
    made: Cluster
    hosts: Machines
    before: Originals
    requorum: Requorum
    victim: Member
    dead: list[Member]

    @property
    def writable_members(self) -> list[Member]:
        """The dead members whose host is up and has a writable disk."""
        return [member for member in self.dead if member.name in self.hosts.up and os.access(member.directory, os.W_OK)]

    def boot(self, *names: str) -> None:
        """Boot hosts, and start etcd on them as a supervisor would.

        A dead member is started only if requorum has changed its configuration. It was then either recovered or fenced,
        and a fence must survive a reboot.
        """
        for member in self.made.members:
            if member.name in names and member.name not in self.hosts.up:
                self.hosts.boot(member.name)
                unchanged = member.config.exists() and member.config.read_text() == self.before.configs[member.name][0]
                if member not in self.dead or not unchanged:
                    self.start_etcd(member)

    def start_etcd(self, member: Member) -> None:
        """Start a member's etcd as a supervisor would. A fenced etcd exits immediately."""
        argv: list[str | Path] = [self.made.etcd_dir / "etcd", "--config-file", member.config]
        self.hosts.run(member.name, argv, self.hosts.root / f"{member.name}.log")

    def do(self, line: str) -> None:
        """Run a shell command from a hint. ``COMMAND on HOST`` runs in that host's pid namespace."""
        command, _, host = line.partition(" on ")
        inside = self.hosts.inside(host) if host else ""
        subprocess.run(f"{inside} {command}", shell=True, check=True, timeout=30)

    def kill_requorum(self) -> None:
        """Kill the most recently started requorum process."""
        self.requorum.started[-1].kill()


@contextlib.contextmanager
def staged(killed: cases.Killed, kind: str, root: Path, rng: Random) -> Iterator[Scene]:
    """Copy a killed cluster to simulated hosts, and damage it so that it needs a run of the given ``kind``."""
    hosts = Machines(root, tuple(member.name for member in killed.members), killed.etcd_dir)
    requorum = Requorum(root / "state", {"PATH": f"{hosts.bin}:{os.environ['PATH']}"})
    try:
        hosts.set_up()
        requorum.state.mkdir()
        cluster = Cluster(root, killed.etcd_dir, cases.copy_cluster(killed, root))
        clusters.finalize(cluster, "faults")
        dead = [rng.choice(cluster.members)] if kind == "member replace" else cluster.members
        for member in dead if kind != "start as is" else ():
            clusters.corrupt_wal(member)
        lines = ["schema: requorum/Inventory/v1", "cluster: faults", f"tools: {killed.etcd_dir}", "hosts:"]
        lines += [
            f"  {member.name}:\n    address: {member.name}\n    etcd: {{deployment: process, config: {member.config}}}"
            for member in cluster.members
        ]
        cluster.inventory.write_text("\n".join(lines) + "\n")
        scene = Scene(killed, cluster, hosts, Originals(cluster), requorum, rng.choice(cluster.members), dead)
        running = [member for member in cluster.members if member not in dead]
        for member in running:
            scene.start_etcd(member)
        wait_until(lambda: len(originals.serving(running)) == len(running), "the undamaged members are serving")
        yield scene
    finally:
        requorum.kill_all()
        hosts.tear_down()


# Faults and their repairs


def host_down(scene: Scene) -> None:
    """Power off the victim's host."""
    scene.hosts.cut(scene.victim.name)


def disk_read_only(scene: Scene) -> None:
    """Reboot the victim's host with a read-only disk."""
    scene.hosts.cut(scene.victim.name)
    machines.make_writable(scene.victim.directory, writable=False)
    scene.boot(scene.victim.name)


def disk_full(scene: Scene) -> None:
    """Leave no free space on the victim's disk."""
    originals.fill(scene.victim.directory)


def repair_host(scene: Scene) -> None:
    """Bring the victim's host back with a writable disk and free space. Restart its etcd if the fault killed it."""
    if not os.access(scene.victim.directory, os.W_OK):
        scene.hosts.cut(scene.victim.name)
        machines.make_writable(scene.victim.directory, writable=True)
    machines.restore_size(scene.victim.directory)
    scene.boot(scene.victim.name)
    if scene.victim not in scene.dead and not scene.hosts.running(scene.victim.name):
        scene.start_etcd(scene.victim)


def connection_drops(scene: Scene) -> None:
    """Drop the connections to the victim's host, leaving the remote commands running."""
    scene.hosts.drop_connections(scene.victim.name)


def program_hangs(scene: Scene) -> None:
    """Send SIGSTOP to the etcd, etcdctl and etcdutl processes on the victim's host."""
    for pid in scene.hosts.running(scene.victim.name):
        os.kill(pid, signal.SIGSTOP)


def requorum_dies(scene: Scene) -> None:
    """Kill requorum before it can print an error."""
    scene.kill_requorum()


def state_lost(scene: Scene) -> None:
    """Kill requorum and delete its local runs, as if the operator had moved to another machine."""
    scene.kill_requorum()
    scene.requorum.started[-1].wait(10)
    shutil.rmtree(scene.requorum.state / "runs")


def reboot_hosts(scene: Scene) -> None:
    """Power-cycle all hosts at once."""
    scene.hosts.cut(*scene.hosts.names)
    scene.boot(*scene.hosts.names)


def reboot_all_machines(scene: Scene) -> None:
    """Power-cycle all hosts and the operator's machine."""
    scene.kill_requorum()
    reboot_hosts(scene)


FAULTS: dict[str, tuple[Callable[[Scene], None], Callable[[Scene], None] | None]] = {
    "host gone": (host_down, None),
    "host gone for a while": (host_down, repair_host),
    "disk read-only": (disk_read_only, None),
    "disk read-only for a while": (disk_read_only, repair_host),
    "disk full": (disk_full, None),
    "disk full for a while": (disk_full, repair_host),
    "connection drops": (connection_drops, None),
    "program hangs": (program_hangs, None),
    "requorum killed": (requorum_dies, None),
    "state folder lost": (state_lost, None),
    "all hosts cut": (reboot_hosts, None),
    "all machines cut": (reboot_all_machines, None),
}
