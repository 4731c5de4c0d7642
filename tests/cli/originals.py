"""Compare a cluster's disks with their state before a run, and simulate full disks."""

import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from requorum.deployments.run_names import HELD
from requorum.features.rehearsal import wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import Gateway, RequestFailed

from .clusters import Cluster
from .process import wait_until


@dataclass
class Originals:
    """A record of each member's data and configuration at the time this object is created."""

    made: Cluster
    data: dict[str, wreck.Fingerprint] = field(init=False)
    configs: dict[str, tuple[str, int]] = field(init=False)

    def __post_init__(self) -> None:
        self.data, self.configs = self.made.disks(), self.made.configs()

    def changed(self, members: Sequence[Member], *, held: bool = False) -> list[str]:
        """List the differences from the recorded state.

        With ``held``, accept an original config file that a partial rollback has kept aside to leave the member fenced.
        """
        differences = []
        for member in members:
            if wreck.fingerprint(member.data_dir) != self.data[member.name]:
                differences.append(f"the data of {member.name}")
            aside = member.config.parent.glob(f"{member.config.name}.requorum-*{HELD}") if held else ()
            config = next(iter(aside), member.config)
            if not config.exists() or (config.read_text(), config.stat().st_mode) != self.configs[member.name]:
                differences.append(f"the configuration of {member.name}")
            if (member.directory / "data.requorum" / "lock.json").exists():
                differences.append(f"the lock of {member.name}")
        return differences

    def lost(self, members: Sequence[Member]) -> list[str]:
        """Return the names of the members that have no intact copy of their original data."""
        return [
            member.name
            for member in members
            if not any(
                wreck.fingerprint(path) == self.data[member.name]
                for path in (
                    member.data_dir,
                    *member.directory.glob("data.requorum/*/old"),
                    *member.directory.glob("data.requorum/*/copy"),
                )
            )
        ]


def serving(members: Sequence[Member]) -> list[Member]:
    """Return the members that are serving a revision high enough to come from the original data."""
    return [member for member in members if _revision(member) > 100]


def _revision(member: Member) -> int:
    gateway = Gateway(member.client_url)
    try:
        return gateway.revision()
    except RequestFailed:
        return 0
    finally:
        gateway.close()


def fill(disk: Path) -> None:
    """Shrink a tmpfs until it has no free space."""
    argv: list[str | Path] = ["df", "-B1", "--output=used", disk]

    def shrunk() -> bool:
        """The kernel refuses a size below what is in use, so this fails while a member is still writing."""
        used = int(subprocess.run(argv, capture_output=True, text=True, check=True, timeout=10).stdout.split()[1])
        mount: list[str | Path] = ["mount", "-o", f"remount,size={max(used, 4096)}", disk]
        return subprocess.run(mount, capture_output=True, check=False, timeout=10).returncode == 0

    wait_until(shrunk, f"{disk} stops growing")
