"""What lay on a cluster's disks before a run, and what has become of it since; and disks that are full."""

import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from requorum.deployments.run_names import HELD
from requorum.rehearsal import wreck
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.gateway import Gateway, RequestFailed

from .clusters import Cluster
from .process import wait_until


@dataclass
class Originals:
    """The data and the configuration of every member, as they are when this is made."""

    made: Cluster
    data: dict[str, wreck.Fingerprint] = field(init=False)
    configs: dict[str, tuple[str, int]] = field(init=False)

    def __post_init__(self) -> None:
        self.data, self.configs = self.made.disks(), self.made.configs()

    def changed(self, members: Sequence[Member], *, held: bool = False) -> list[str]:
        """What is not where and as it was. ``held``: a partial rollback may keep the configuration behind its fence."""
        found = []
        for member in members:
            if wreck.fingerprint(member.data_dir) != self.data[member.name]:
                found.append(f"the data of {member.name}")
            aside = member.config.parent.glob(f"{member.config.name}.requorum-*{HELD}") if held else ()
            config = next(iter(aside), member.config)
            if not config.exists() or (config.read_text(), config.stat().st_mode) != self.configs[member.name]:
                found.append(f"the configuration of {member.name}")
            if (member.directory / "data.requorum" / "lock.json").exists():
                found.append(f"the lock of {member.name}")
        return found

    def lost(self, members: Sequence[Member]) -> list[str]:
        """The members whose old data is nowhere as it was."""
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
    """The members that serve what was there."""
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
    """Leave not a byte on a tmpfs."""
    argv: list[str | Path] = ["df", "-B1", "--output=used", disk]

    def shrunk() -> bool:
        """The kernel refuses a size below what is in use, so this fails while a member is still writing."""
        used = int(subprocess.run(argv, capture_output=True, text=True, check=True, timeout=10).stdout.split()[1])
        mount: list[str | Path] = ["mount", "-o", f"remount,size={max(used, 4096)}", disk]
        return subprocess.run(mount, capture_output=True, check=False, timeout=10).returncode == 0

    wait_until(shrunk, f"{disk} stops growing")
