"""Build an OCI image archive with umoci: Debian, an ssh client, kubectl, curl, CA certificates, time zones and requorum."""

import datetime
import shutil
from pathlib import Path

from lab.machines import rootfs
from lab.tools import kubernetes
from release import common
from requorum.features.rehearsal import debian

_UID = 65532
"""The user of a fleet's Jobs. The default stays root, which can read an operator's mounted ~/.ssh."""
_BASE = (
    *("--variant=essential", "--include=openssh-client,ca-certificates,curl,tzdata"),
    *(f"--dpkgopt=path-exclude={path}" for path in rootfs.EXCLUDED_PATHS),
    "--dpkgopt=path-include=/usr/share/doc/*/copyright",
    # These files come from the build machine.
    '--customize-hook=rm -f "$1"/etc/hostname "$1"/etc/resolv.conf; : >"$1"/etc/apt/sources.list',
    # ssh refuses to run as a user without a passwd entry.
    f'--customize-hook=echo requorum:x:{_UID}:{_UID}::/home/requorum:/bin/sh >>"$1"/etc/passwd',
    f'--customize-hook=echo requorum:x:{_UID}: >>"$1"/etc/group',
    f'--customize-hook=install -d -m 700 -o {_UID} -g {_UID} "$1"/home/requorum',
)
_BASE_TIME = "1700000000"


def base() -> Path:
    """Return the path of the cached base layer, building it from the current Debian archive on first use."""

    def make(directory: Path) -> None:
        with rootfs.build_directory(directory) as work:
            args = (*_BASE, rootfs.RELEASE, str(work / "base.tar"), debian.archive_address())
            common.run_tool("mmdebstrap", "--quiet", *args, SOURCE_DATE_EPOCH=_BASE_TIME)
            work.rename(directory)

    rootfs.install_programs({"mmdebstrap": "mmdebstrap", "umoci": "umoci"})
    return rootfs.cached_build("image-base", (rootfs.RELEASE, *_BASE), make) / "base.tar"


def build(tree: Path, version: str, target: Path) -> None:
    """Write the image to ``target``. The image stores runs in ``/state`` and looks for an inventory in ``/work``."""
    lower, upper, layout = base(), tree.with_name("layer.tar"), tree.with_name("image")
    image = f"--image={layout}:localhost/requorum:{version}"
    _tar(tree, upper)
    programs, middle = tree.with_name("programs"), tree.with_name("programs.tar")
    (programs / "usr/bin").mkdir(parents=True)
    shutil.copy(kubernetes.binaries() / "kubectl", programs / "usr/bin")
    common.normalize_metadata(programs)
    _tar(programs, middle)
    common.run_tool("umoci", "init", "--layout", layout)
    common.run_tool("umoci", "new", image)
    for layer in (lower, middle, upper):
        common.run_tool("umoci", "raw", "add-layer", "--no-history", image, layer)
    common.run_tool(
        *("umoci", "config", "--no-history", image, "--config.entrypoint=/usr/bin/requorum", "--config.cmd=--help"),
        *(
            "--config.workingdir=/work",
            "--config.env=REQUORUM_STATE_DIR=/state",
            "--config.env=PATH=/usr/sbin:/usr/bin",
        ),
        f"--created={datetime.datetime.fromtimestamp(common.epoch(), datetime.UTC):%Y-%m-%dT%H:%M:%SZ}",
    )
    common.run_tool("umoci", "gc", "--layout", layout)
    common.normalize_metadata(layout)
    _tar(layout, target)


def _tar(directory: Path, target: Path) -> None:
    names = sorted(path.name for path in directory.iterdir())
    common.run_tool(
        "tar",
        "--format=gnu",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "-cf",
        target,
        *names,
        cwd=directory,
    )
