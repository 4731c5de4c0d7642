"""Run commands with a timeout, no shell and no stdin. Errors include the command line, so it can be rerun."""

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

TIMEOUT_SECONDS = 60.0


class LabError(Exception):
    """A lab operation failed. ``hint`` suggests a fix, and may be empty."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


def run(
    argv: Sequence[str | Path],
    *,
    check: bool = True,
    seconds: float = TIMEOUT_SECONDS,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
) -> "subprocess.CompletedProcess[str]":
    """Run a command to completion. Raises LabError if it is missing, times out, or fails while ``check`` is set."""
    args = [str(word) for word in argv]
    try:
        result = subprocess.run(
            args,
            check=False,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=seconds,
            env=env,
            cwd=cwd,
            stdin=subprocess.DEVNULL,
        )
    except FileNotFoundError as err:
        raise LabError(f"command not found: {args[0]}") from err
    except subprocess.TimeoutExpired as err:
        raise LabError(f"command timed out after {seconds:.0f} s: {shlex.join(args)}") from err
    if check and result.returncode != 0:
        output = (result.stderr or result.stdout).strip()
        raise LabError(f"command exited with code {result.returncode}: {shlex.join(args)}\n{output}".rstrip())
    return result


def path_without_venv() -> str:
    """Return PATH without the virtual environment's bin directory.

    This keeps requorum from running the Ansible installed there, which would add a second or two to every command.
    """
    venv_bin = str(Path(sys.executable).parent)
    return os.pathsep.join(
        directory for directory in os.environ.get("PATH", os.defpath).split(os.pathsep) if directory != venv_bin
    )
