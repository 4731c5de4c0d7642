"""A wrecked cluster on hosts of its own, and what fails there while it is recovered."""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

from requorum.rehearsal.cluster import Member
from tests.cli import clusters, originals
from tests.cli.clusters import Cluster
from tests.cli.originals import Originals
from tests.cli.process import Requorum, wait_until
from tests.damage import cases, machines
from tests.damage.machines import Machines


@dataclass
class Scene:
    """A wrecked cluster on hosts of its own, its operator's machine, and what is going to fail: ``sick`` is the host that it
    happens to. ``dead`` are the members that nobody but requorum starts; the others live."""

    killed: cases.Killed
    made: Cluster
    hosts: Machines
    before: Originals
    requorum: Requorum
    sick: Member
    dead: list[Member]

    @property
    def well(self) -> list[Member]:
        """The dead members whose host is up and can be written to."""
        return [member for member in self.dead if member.name in self.hosts.up and os.access(member.directory, os.W_OK)]

    def boot(self, *names: str) -> None:
        """Start hosts, and on them etcd, as its supervisor does; a dead member only where requorum has changed its
        configuration: it may have been started, and a fence must hold."""
        for member in self.made.members:
            if member.name in names and member.name not in self.hosts.up:
                self.hosts.boot(member.name)
                own = member.config.exists() and member.config.read_text() == self.before.configs[member.name][0]
                if member not in self.dead or not own:
                    self.start_etcd(member)

    def start_etcd(self, member: Member) -> None:
        """A supervisor starts it; where a fence stands it refuses."""
        argv: list[str | Path] = [self.made.etcd_dir / "etcd", "--config-file", member.config]
        self.hosts.run(member.name, argv, self.hosts.root / f"{member.name}.log")

    def do(self, line: str) -> None:
        """What a hint wants to be done: ``COMMAND on HOST``, as processes have their numbers there; or anywhere."""
        command, _, host = line.partition(" on ")
        inside = self.hosts.inside(host) if host else ""
        subprocess.run(f"{inside} {command}", shell=True, check=True, timeout=30)

    def kill_requorum(self) -> None:
        """The process that runs now."""
        self.requorum.started[-1].kill()


@contextlib.contextmanager
def staged(killed: cases.Killed, kind: str, root: Path, rng: Random) -> Iterator[Scene]:
    """The disks of a killed cluster on hosts of their own, damaged."""
    hosts = Machines(root, tuple(member.name for member in killed.members), killed.etcd_dir)
    requorum = Requorum(root / "state", {"PATH": f"{hosts.bin}:{os.environ['PATH']}"})
    try:
        hosts.plug_in()
        requorum.state.mkdir()
        made = Cluster(root, killed.etcd_dir, cases.copied(killed, root))
        clusters.settle(made, "faults")
        dead = [rng.choice(made.members)] if kind == "member replace" else made.members
        for member in dead if kind != "start as is" else ():
            clusters.spoil_log(member)
        lines = ["schema: requorum/Inventory/v1", "cluster: faults", f"tools: {killed.etcd_dir}", "hosts:"]
        lines += [
            f"  {member.name}:\n    address: {member.name}\n    etcd: {{deployment: process, config: {member.config}}}"
            for member in made.members
        ]
        made.inventory.write_text("\n".join(lines) + "\n")
        scene = Scene(killed, made, hosts, Originals(made), requorum, rng.choice(made.members), dead)
        living = [member for member in made.members if member not in dead]
        for member in living:
            scene.start_etcd(member)
        wait_until(lambda: len(originals.serving(living)) == len(living), "the living members serve")
        yield scene
    finally:
        requorum.kill_all()
        hosts.unplug()


# -- what fails, and is mended where that can be ----------------------------------------------------------------------------


def host_down(scene: Scene) -> None:
    """Nobody answers there any more."""
    scene.hosts.cut(scene.sick.name)


def disk_read_only(scene: Scene) -> None:
    """The host comes back with a disk that cannot be written to."""
    scene.hosts.cut(scene.sick.name)
    machines.make_writable(scene.sick.directory, writable=False)
    scene.boot(scene.sick.name)


def disk_full(scene: Scene) -> None:
    """Not a byte is left."""
    originals.fill(scene.sick.directory)


def mended(scene: Scene) -> None:
    """The host is up again, and its disk can be written to and has room; a supervisor starts an etcd that had died of that."""
    if not os.access(scene.sick.directory, os.W_OK):
        scene.hosts.cut(scene.sick.name)
        machines.make_writable(scene.sick.directory, writable=True)
    machines.make_room(scene.sick.directory)
    scene.boot(scene.sick.name)
    if scene.sick not in scene.dead and not scene.hosts.running(scene.sick.name):
        scene.start_etcd(scene.sick)


def connection_drops(scene: Scene) -> None:
    """What was under way on the host goes on there."""
    scene.hosts.drop_connections(scene.sick.name)


def program_hangs(scene: Scene) -> None:
    """One of etcd's programs on the host stops to do anything."""
    for pid in scene.hosts.running(scene.sick.name):
        os.kill(pid, signal.SIGSTOP)


def requorum_dies(scene: Scene) -> None:
    """Without a word."""
    scene.kill_requorum()


def state_lost(scene: Scene) -> None:
    """The operator's machine dies; another one knows nothing of the run."""
    scene.kill_requorum()
    scene.requorum.started[-1].wait(10)
    shutil.rmtree(scene.requorum.state / "runs")


def all_hosts_cut(scene: Scene) -> None:
    """At once, and they boot again."""
    scene.hosts.cut(*scene.hosts.names)
    scene.boot(*scene.hosts.names)


def all_machines_cut(scene: Scene) -> None:
    """The hosts and the operator's machine."""
    scene.kill_requorum()
    all_hosts_cut(scene)


FAULTS: dict[str, tuple[Callable[[Scene], None], Callable[[Scene], None] | None]] = {
    "host gone": (host_down, None),
    "host gone for a while": (host_down, mended),
    "disk read-only": (disk_read_only, None),
    "disk read-only for a while": (disk_read_only, mended),
    "disk full": (disk_full, None),
    "disk full for a while": (disk_full, mended),
    "connection drops": (connection_drops, None),
    "program hangs": (program_hangs, None),
    "requorum killed": (requorum_dies, None),
    "state folder lost": (state_lost, None),
    "all hosts cut": (all_hosts_cut, None),
    "all machines cut": (all_machines_cut, None),
}
