"""What all parts of a build share: its time, its environment, and the pinned dependencies."""

import functools
import os
import re
import sys
from pathlib import Path

from lab.programs import run
from lab.rootfs import BUILD_SECONDS

ROOT = Path(__file__).parent.parent
SUMMARY = "Bring a dead etcd cluster back, with nothing lost that its disks still hold."
GLIBC = "2.28"
"""The oldest that the compiled wheels may ask for: left alone, an installer takes some that want 2.34."""


@functools.cache
def epoch() -> int:
    """The time that every file of a build bears: ``SOURCE_DATE_EPOCH``, else the last commit's."""
    return int(os.environ.get("SOURCE_DATE_EPOCH") or run(["git", "-C", ROOT, "log", "-1", "--format=%ct"]).stdout)


def tool(*argv: str | Path, cwd: Path = ROOT, **more: str) -> str:
    """Run a program of the build, and return its output; raises LabError."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    env["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{env['PATH']}"
    env |= {"SOURCE_DATE_EPOCH": str(epoch()), "TZ": "UTC", "PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": "1"}
    return run(argv, seconds=BUILD_SECONDS, env=env | more, cwd=cwd).stdout


def install(target: Path, python: str, machine: str, without: tuple[str, ...] = ()) -> None:
    """Unpack requorum's dependencies into a folder, for a version of Python and a kind of processor."""
    target.mkdir(parents=True, exist_ok=True)
    wanted = target / "requirements.txt"
    entries = re.split(r"(?m)^(?=\w)", tool(sys.executable, ROOT / "dev", "lock", "--runtime"))
    wanted.write_text("".join(entry for entry in entries if entry.partition("==")[0] not in without))
    tool(
        *(
            "uv",
            "pip",
            "install",
            "--quiet",
            "--no-deps",
            "--require-hashes",
            "--only-binary=:all:",
            "--link-mode=copy",
        ),
        *("--python", sys.executable, "--python-version", python, "--target", target, "-r", wanted),
        f"--python-platform={machine}-manylinux_{GLIBC.replace('.', '_')}",
    )
    remove(target, wanted.name, ".lock", "bin", "*.dist-info/RECORD")  # the last two depend on where this Python lies


def remove(folder: Path, *patterns: str) -> None:
    """Remove what matches below a folder of the build."""
    run(["rm", "-rf", "--", *(path for pattern in patterns for path in folder.glob(pattern))])


def level(tree: Path) -> None:
    """Give every file the build's time, and a mode that does not depend on the builder's umask."""
    for path in (tree, *tree.rglob("*")):
        if not path.is_symlink():
            path.chmod(0o755 if path.stat().st_mode & 0o100 else 0o644)
        os.utime(path, (epoch(), epoch()), follow_symlinks=False)
