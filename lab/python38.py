"""The oldest Python that hosts may have, and the PyPy that Kubespray installs on Flatcar, from conda-forge."""

from pathlib import Path

from lab import conda, rootfs

PACKAGE = "python=3.8"
PYPY = "pypy3.9=7.3.9"


def fetched() -> Path:
    """Return the interpreter, and download it first if needed."""
    return _prefix("python38", PACKAGE) / "bin/python3.8"


def pypy() -> Path:
    """Return PyPy's interpreter, and download it first if needed."""
    return _prefix("pypy", PYPY) / "bin/pypy3"


def _prefix(name: str, package: str) -> Path:
    def download(folder: Path) -> None:
        with rootfs.workplace(folder) as work:
            conda.install(work / "prefix", [package], "--relocate-prefix", str(folder))
            (work / "prefix").rename(folder)

    return rootfs.kept(name, (package,), download)
