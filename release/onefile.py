"""Build the single-file .pyz with shiv, for machines without internet access.

It bundles the wheels for every supported Python version and CPU architecture. The wheels for one architecture share a
directory, because each compiled module either has a version-specific name or uses the stable ABI.
"""

import shutil
from pathlib import Path

from release import common
from requorum.hosts.rpc import bundle

PYTHONS = ("3.11", "3.12", "3.13", "3.14", "3.15")
MACHINES = bundle.PACKAGED_CPUS
NO_WHEEL = {"3.15": ("pyyaml",)}
"""The packages that have no wheel for a given Python version.

On that version, the .pyz uses the slower pure-Python code from a wheel built for an older Python.
"""

_ENTRY = f"""
import os, sys
from requorum.cli import run

def main():
    python, machine = "%d.%d%s" % (*sys.version_info[:2], sys.abiflags), os.uname().machine
    if sys.platform != "linux" or python not in {PYTHONS} or machine not in {MACHINES}:
        print("this file supports Python {PYTHONS[0]} to {PYTHONS[-1]} on Linux (x86-64 and arm64), but found Python",
              python, "on", sys.platform, machine + "; install the wheel instead", file=sys.stderr)
        sys.exit(2)
    sys.path.insert(0, os.path.join(os.path.dirname(__file__), machine))
    run()
"""


def build(wheel: Path, work: Path, target: Path) -> None:
    """Write the .pyz to ``target``, using ``work`` for temporary files."""
    site = work / "one-file"
    for machine in MACHINES:
        for python in PYTHONS:
            common.install(work / f"{machine}-{python}", python, machine, NO_WHEEL.get(python, ()))
            shutil.copytree(
                work / f"{machine}-{python}", site / machine, dirs_exist_ok=True, copy_function=_move_if_absent
            )
    common.install_requorum(wheel, site, PYTHONS[0])
    (site / "requorum_entry.py").write_text(_ENTRY)
    common.normalize_metadata(site)
    common.run_tool(
        *("shiv", "--reproducible", "--site-packages", site, "--entry-point", "requorum_entry:main"),
        *("--python", "/usr/bin/env python3", "--output-file", target),
    )


def _move_if_absent(source: str, target: str) -> None:
    """Move a file unless ``target`` exists.

    Wheels are merged in order of Python version, so the file built for the oldest Python is kept. That build of a
    stable-ABI module also runs on every newer version.
    """
    if not Path(target).exists():
        Path(source).rename(target)
