"""Prometheus' own judge of metrics and rules, out of Debian's package."""

from pathlib import Path

from lab import rootfs
from requorum.rehearsal import debian


def fetched() -> Path:
    """The program, in the cache."""
    return rootfs.kept("promtool", (rootfs.RELEASE,), _fetch) / "promtool"


def _fetch(folder: Path) -> None:
    with rootfs.workplace(folder) as work:
        debian.unpack(work, rootfs.RELEASE, ["prometheus"], work / "unpacked")
        (work / "unpacked/usr/bin").rename(folder)
