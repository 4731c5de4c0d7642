"""Download packages from conda-forge with micromamba."""

import shutil
from collections.abc import Iterable
from pathlib import Path

from lab.programs import LabError, run
from lab.rootfs import BUILD_SECONDS, kept, workplace


def install(prefix: Path, packages: Iterable[str], *options: str) -> None:
    """Copy packages into a new directory; raises LabError. ``options`` are micromamba's."""
    if not shutil.which("micromamba"):
        raise LabError(
            f"micromamba is not on the PATH; it is needed to download {', '.join(packages)} from conda-forge",
            "install micromamba, then rerun the command",
        )
    flags = ("--yes", "--quiet", "--always-copy", "--override-channels", "--channel", "conda-forge")
    run(["micromamba", "create", *flags, "--prefix", prefix, *options, *packages], seconds=BUILD_SECONDS)


def python(version: str) -> Path:
    """Return the interpreter of a minor version such as 3.13, and download it first if needed."""
    return environment(f"python{version.replace('.', '')}", f"python={version}") / f"bin/python{version}"


def environment(name: str, package: str) -> Path:
    """Return the cached prefix of one package, and download it first if needed."""

    def download(folder: Path) -> None:
        with workplace(folder) as work:
            install(work / "prefix", [package], "--relocate-prefix", str(folder))
            (work / "prefix").rename(folder)

    return kept(name, (package,), download)
