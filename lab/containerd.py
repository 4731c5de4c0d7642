"""containerd 2, which the hosts' Debian does not have: built once from its Go module, and kept in the user's cache."""

import sys
from pathlib import Path

from lab import golang
from lab.rootfs import kept, workplace

MODULE = "github.com/containerd/containerd/v2"
VERSION = "v2.4.2"
PROGRAMS = ("containerd", "containerd-shim-runc-v2", "ctr")


def built() -> Path:
    """The folder of its programs; builds them if they are not there yet. Safe when two processes ask at once."""
    return kept("containerd", (VERSION, *PROGRAMS), _build)


def _build(folder: Path) -> None:
    print(f"building containerd {VERSION} in {folder}, once", file=sys.stderr)
    with workplace(folder) as work:
        golang.build(work, [f"{MODULE}/cmd/{name}" for name in PROGRAMS], VERSION).rename(folder)
