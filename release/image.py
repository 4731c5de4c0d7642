"""An OCI image archive: Debian with an ssh client, and the tree of the packages on top. umoci puts it together."""

import datetime
from pathlib import Path

from lab import rootfs
from release import common
from requorum.rehearsal import debian

_BASE = (
    *("--variant=essential", "--include=openssh-client"),
    *(f"--dpkgopt=path-exclude={path}" for path in rootfs.LEFT_OUT),
    "--dpkgopt=path-include=/usr/share/doc/*/copyright",
    '--customize-hook=rm -f "$1"/etc/hostname "$1"/etc/resolv.conf; : >"$1"/etc/apt/sources.list',  # they are the builder's
)
_BASE_TIME = "1700000000"


def base() -> Path:
    """The lower layer, made once from Debian's archive as it is then."""

    def make(folder: Path) -> None:
        with rootfs.workplace(folder) as work:
            words = (*_BASE, rootfs.RELEASE, str(work / "base.tar"), debian.archive_address())
            common.tool("mmdebstrap", "--quiet", *words, SOURCE_DATE_EPOCH=_BASE_TIME)
            work.rename(folder)

    rootfs.install_programs({"mmdebstrap": "mmdebstrap", "umoci": "umoci"})
    return rootfs.kept("image-base", (rootfs.RELEASE, *_BASE), make) / "base.tar"


def build(tree: Path, version: str, target: Path) -> None:
    """Write it. Runs are kept in ``/state``, and an inventory is looked for in ``/work``."""
    lower, upper, layout = base(), tree.with_name("layer.tar"), tree.with_name("image")
    image = f"--image={layout}:localhost/requorum:{version}"
    _tar(tree, upper)
    common.tool("umoci", "init", "--layout", layout)
    common.tool("umoci", "new", image)
    for layer in (lower, upper):
        common.tool("umoci", "raw", "add-layer", "--no-history", image, layer)
    common.tool(
        *("umoci", "config", "--no-history", image, "--config.entrypoint=/usr/bin/requorum", "--config.cmd=--help"),
        *(
            "--config.workingdir=/work",
            "--config.env=REQUORUM_STATE_DIR=/state",
            "--config.env=PATH=/usr/sbin:/usr/bin",
        ),
        f"--created={datetime.datetime.fromtimestamp(common.epoch(), datetime.UTC):%Y-%m-%dT%H:%M:%SZ}",
    )
    common.tool("umoci", "gc", "--layout", layout)
    common.level(layout)
    _tar(layout, target)


def _tar(folder: Path, target: Path) -> None:
    names = sorted(path.name for path in folder.iterdir())
    common.tool(
        "tar",
        "--format=gnu",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "-cf",
        target,
        *names,
        cwd=folder,
    )
