"""The oldest Python that hosts may have, from conda-forge."""

from pathlib import Path

from lab import conda, rootfs

PACKAGE = "python=3.8"


def fetched() -> Path:
    """Return the interpreter, and download it first if needed."""
    return rootfs.kept("python38", (PACKAGE,), _download) / "bin/python3.8"


def _download(folder: Path) -> None:
    with rootfs.workplace(folder) as work:
        conda.install(work / "prefix", [PACKAGE], "--relocate-prefix", str(folder))
        (work / "prefix").rename(folder)
