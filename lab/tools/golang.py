"""Provide a recent Go toolchain and an isolated build environment."""

import os
import re
import shutil
from collections.abc import Sequence
from pathlib import Path

from lab.machines.rootfs import BUILD_SECONDS
from lab.programs import LabError, run
from requorum.features.rehearsal import debian

MIN_VERSION = (1, 24)
COMPILER, COMPILER_RELEASE = ("golang-1.24-go", "golang-1.24-src"), "trixie"


def environment(work: Path) -> tuple[Path, dict[str, str]]:
    """Return the go binary and the environment for building under ``work``. ``GOBIN`` is ``work/programs``."""
    go = _find_go(work)
    prefixes = ("GOPROXY", "GOSUMDB", "GONOSUMDB")
    inherited = {
        name: value
        for name, value in os.environ.items()
        if name.startswith(prefixes) or name.lower().endswith("_proxy")
    }
    return go, {
        **inherited,
        "PATH": os.pathsep.join([str(go.parent), os.environ.get("PATH", os.defpath)]),
        "HOME": os.environ.get("HOME", str(work)),
        "GOPATH": str(work / "go"),
        "GOCACHE": str(work / "build-cache"),
        "GOBIN": str(work / "programs"),
        "CGO_ENABLED": "0",
    }


def build(work: Path, packages: Sequence[str], version: str) -> Path:
    """Build Go packages under ``work``, and return the directory of the binaries.

    The build uses a temporary module, because ``go install`` rejects modules whose go.mod has replace directives.
    """
    go, env = environment(work)
    module, bin_dir = work / "module", work / "programs"
    module.mkdir()
    bin_dir.mkdir()
    for args in (
        ["mod", "init", "requorum.invalid/programs"],
        ["get", *(f"{package}@{version}" for package in packages)],
        ["build", "-trimpath", "-o", f"{bin_dir}{os.sep}", *packages],
    ):
        run([go, "-C", module, *args], seconds=BUILD_SECONDS, env={**env, "GOFLAGS": "-mod=mod -buildvcs=false"})
    return bin_dir


def _find_go(work: Path) -> Path:
    """Return the installed go binary if it is recent enough. Otherwise, unpack Debian's into ``work`` and return that."""
    for path in (shutil.which("go"), "/usr/local/go/bin/go"):
        if path and os.access(path, os.X_OK) and _is_new_enough(Path(path)):
            return Path(path)
    debian.unpack(work, COMPILER_RELEASE, COMPILER, work / "compiler")
    return work / "compiler/usr/lib/go-1.24/bin/go"


def _is_new_enough(go: Path) -> bool:
    try:
        version = run([go, "version"]).stdout
    except LabError:
        return False
    match = re.search(r"go(\d+)\.(\d+)", version)
    return match is not None and (int(match[1]), int(match[2])) >= MIN_VERSION
