"""A host with a UPS: Debian's NUT with its dummy driver, apcupsd's hooks, and this checkout's requorum with ``contrib/ups``."""

import importlib.metadata
import shutil
import sys
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

from lab.lab import ROOT, Lab
from lab.programs import LabError

HOOK = "/usr/share/requorum/ups/requorum-ups"
PROGRAM = "/home/admin/.local/bin/requorum"
"""Where pipx puts it: in no daemon's PATH."""
NUT = {
    "nut.conf": "MODE=standalone\n",
    "ups.conf": "pollinterval = 1\n[ups]\ndriver = dummy-ups\nport = status.dev\nmode = dummy-loop\n",
    "upsd.users": "[upsmon]\npassword = lab\nupsmon primary\n",
    "upsmon.conf": f"MONITOR ups@localhost 1 upsmon lab primary\nPOLLFREQ 1\nPOLLFREQALERT 1\n"
    f'FINALDELAY 0\nSHUTDOWNCMD "{HOOK}"\n',
}


def install(lab: Lab, name: str, cluster: str) -> None:
    """Make a host the operator's machine, too."""
    root = lab.host(name).root
    if not (root / f"usr/bin/python3.{sys.version_info.minor}").exists():
        raise LabError("the hosts' Python is of another version than this one", "run ./dev with Python 3.11")
    shutil.copytree(ROOT / "src", root / "opt/requorum")
    for needed in tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]:
        _copy(Requirement(needed), root / "opt/requorum")
    program = root / PROGRAM.lstrip("/")
    program.parent.mkdir(parents=True)
    program.write_text('#!/bin/sh\nPYTHONPATH=/opt/requorum exec python3 -m requorum "$@"\n')
    program.chmod(0o755)
    inside = root / lab.folder.relative_to("/")
    for folder in ("keys", "inventory"):
        shutil.copytree(lab.folder / folder, inside / folder)
    for path in filter(Path.is_file, lab.folder.iterdir()):
        shutil.copy(path, inside)
    shutil.copytree(ROOT / "contrib", root / "usr/share/requorum")
    (root / "etc/default/requorum").write_text(
        f"REQUORUM={PROGRAM}\nINVENTORY={lab.inventory}/hosts.yaml\nCLUSTER={cluster}\nWITHIN=180\n"
    )
    lab.ssh(name, "systemctl enable /usr/share/requorum/ups/requorum-startup.service")
    lab.ssh(name, "mkdir -p /var/log/journal; journalctl --flush")


def enable_handover(lab: Lab, name: str) -> None:
    """Enable the units that run the shutdown outside the UPS daemon."""
    lab.ssh(name, f"systemctl link {HOOK}.service && systemctl enable --now {HOOK}.path")


def _copy(needed: Requirement, folder: Path) -> None:
    if needed.marker and not needed.marker.evaluate({"extra": ""}):
        return
    installed = importlib.metadata.distribution(needed.name)
    for file in installed.files or ():
        if ".." not in file.parts and Path(file.locate()).is_file():
            (folder / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(file.locate(), folder / file)
    for more in installed.requires or ():
        _copy(Requirement(more), folder)


def report(lab: Lab, name: str, status: str) -> None:
    """Have the UPS say OL (on line), OB (on battery), or OB LB (and that is low)."""
    (lab.host(name).root / "etc/nut/status.dev").write_text(f"ups.status: {status}\nTIMER 1\n")


def start_nut(lab: Lab, name: str) -> None:
    """Start the driver, upsd and upsmon."""
    for file, text in NUT.items():
        (lab.host(name).root / "etc/nut" / file).write_text(text)
    report(lab, name, "OL")
    lab.ssh(name, "systemctl reset-failed; systemctl restart nut-driver-enumerator nut-server nut-monitor", timeout=120)
