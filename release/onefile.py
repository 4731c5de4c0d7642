"""One file for a bastion without internet: a zip application (shiv) with the wheels of every Python and both processors.

Compiled modules bear the version of their Python in their names, or fit all: the wheels of one processor share one folder.
"""

import shutil
import zipfile
from pathlib import Path

from release import common

PYTHONS = ("3.11", "3.12", "3.13", "3.14", "3.15")
MACHINES = ("x86_64", "aarch64")
NO_WHEEL = {"3.15": ("pyyaml",)}
"""These versions use the pure-Python modules from an older version's wheel, which are slower."""

_ENTRY = f"""
import os, sys
from requorum.cli import run

def main():
    python, machine = "%d.%d%s" % (*sys.version_info[:2], sys.abiflags), os.uname().machine
    if sys.platform != "linux" or python not in {PYTHONS} or machine not in {MACHINES}:
        print("this file holds requorum for Python {PYTHONS[0]} to {PYTHONS[-1]} on Linux, x86-64 and arm64; this is",
              python, "on", sys.platform, machine + "; install the wheel instead", file=sys.stderr)
        sys.exit(2)
    sys.path.insert(0, os.path.join(os.path.dirname(__file__), machine))
    run()
"""


def build(wheel: Path, work: Path, target: Path) -> None:
    """Write it."""
    site = work / "one-file"
    for machine in MACHINES:
        for python in PYTHONS:
            common.install(work / f"{machine}-{python}", python, machine, NO_WHEEL.get(python, ()))
            shutil.copytree(work / f"{machine}-{python}", site / machine, dirs_exist_ok=True, copy_function=_first)
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(site)
    (site / "requorum_entry.py").write_text(_ENTRY)
    common.level(site)
    common.tool(
        *("shiv", "--reproducible", "--site-packages", site, "--entry-point", "requorum_entry:main"),
        *("--python", "/usr/bin/env python3", "--output-file", target),
    )


def _first(source: str, target: str) -> None:
    """Of two files with one name the older Python's stays: the stable ABI holds forwards only."""
    if not Path(target).exists():
        Path(source).rename(target)
