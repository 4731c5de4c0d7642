"""Fetch promtool, which validates Prometheus metrics and rules, from Debian's package."""

from pathlib import Path

from lab.machines import rootfs
from requorum.features.rehearsal import debian


def binary() -> Path:
    """Return the path of promtool, downloading it if needed."""
    return rootfs.cached_build("promtool", (rootfs.RELEASE,), _fetch) / "promtool"


def _fetch(directory: Path) -> None:
    with rootfs.build_directory(directory) as work:
        debian.unpack(work, rootfs.RELEASE, ["prometheus"], work / "unpacked")
        (work / "unpacked/usr/bin").rename(directory)
