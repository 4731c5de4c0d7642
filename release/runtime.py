"""The Python that the deb, the rpm and the image bring along: conda-forge's, which can be moved and asks for an old glibc."""

import json
import shutil
from pathlib import Path
from typing import Any

from lab import conda, rootfs
from lab.programs import LabError
from release import common

PREFIX = "/opt/requorum"
LOCK = Path(__file__).with_name("python.lock")
PINS = dict(line.split() for line in LOCK.read_text().splitlines() if not line.startswith("#"))
VERSION = next(pin.split("=")[1].rpartition(".")[0] for pin in PINS if pin.startswith("python="))
_UNUSED = (
    *(
        f"lib/{name}"
        for name in ("*.a", "pkgconfig", "cmake", "libatomic*", "libitm*", "libquadmath*", "**/__pycache__")
    ),
    *(f"lib/python{VERSION}/{name}" for name in ("config-*", "ensurepip", "idlelib", "test", "tkinter", "turtledemo")),
    *(f"lib/python{VERSION}/lib-dynload/{name}*" for name in ("_curses", "_sqlite3", "_test", "_tkinter", "readline")),
)


def fetched() -> Path:
    """Its folder in the cache; raises LabError."""
    return rootfs.kept("python", (LOCK.read_text(), *_UNUSED), _fetch)


def parts() -> list[dict[str, Any]]:
    """Name, version, build, license and sha256 of each package that it is made of."""
    return list(json.loads((fetched() / "parts.json").read_text()))


def _fetch(folder: Path) -> None:
    with rootfs.workplace(folder) as work:
        whole, kept, found = work / "whole", work / "kept", []
        conda.install(whole, PINS, "--no-deps", "--platform", "linux-64", "--relocate-prefix", PREFIX)
        common.remove(whole, "conda-meta/pip-*", "lib/*/site-packages/*")  # pip comes along unasked
        for path in sorted(whole.glob("conda-meta/*.json")):
            package = json.loads(path.read_text())
            if PINS.get("{name}={version}={build}".format(**package)) != package["sha256"]:
                raise LabError(f"{path.stem} is not what {LOCK.name} pins")
            found.append({key: package[key] for key in ("name", "version", "build", "license", "sha256")})
            for licenses in Path(package["extracted_package_dir"]).glob("info/licenses"):
                shutil.copytree(licenses, kept / "licenses" / package["name"])
        for licenses in whole.glob("share/licenses"):
            shutil.copytree(licenses, kept / "licenses", dirs_exist_ok=True)
        common.remove(whole, *_UNUSED)
        (whole / "lib").rename(kept / "lib")
        (kept / "bin").mkdir()
        (whole / f"bin/python{VERSION}").rename(kept / "bin/python3")
        (kept / "parts.json").write_text(json.dumps(found, indent=1))
        kept.rename(folder)
