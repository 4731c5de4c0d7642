"""Fetch promtool, which validates Prometheus metrics and rules, from Debian's package."""

from pathlib import Path

from lab import rootfs
from requorum.rehearsal import debian


def fetched() -> Path:
    """Return the path of promtool, downloading it if needed."""
    return rootfs.kept("promtool", (rootfs.RELEASE,), _fetch) / "promtool"


def _fetch(directory: Path) -> None:
    with rootfs.workplace(directory) as work:
        debian.unpack(work, rootfs.RELEASE, ["prometheus"], work / "unpacked")
        (work / "unpacked/usr/bin").rename(directory)
