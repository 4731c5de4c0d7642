"""The state that the parts of a rehearsal share, and the requorum CLI that they run as a child process."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal import wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.load import Load

COMMAND_SECONDS = 300.0
ShowLine = Callable[[str, bool], None]


class UnexpectedResult(Exception):
    """A requorum command ended with an unexpected exit code or result."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CliProcess:
    """A runner for requorum commands that uses a private state directory and appends all output to ``requorum.log``."""

    root: Path
    inventory: Path

    @property
    def state(self) -> Path:
        """The rehearsal's private requorum state directory."""
        return self.root / "state"

    def _argv(self, arguments: Sequence[str]) -> list[str]:
        return [sys.executable, "-m", "requorum.cli.main", *arguments]

    def _env(self) -> dict[str, str]:
        path = os.pathsep.join(filter(None, sys.path))  # needed to import requorum from a .pyz
        return {**os.environ, "PYTHONPATH": path, "REQUORUM_STATE_DIR": str(self.state), "NO_COLOR": "1"}

    def json(self, *arguments: str, codes: Sequence[int] = (0,)) -> dict[str, Any]:
        """Run a command and return its JSON output. Raises UnexpectedResult if its exit code is not in ``codes``."""
        argv = self._argv([*arguments, "-o", "json"])
        process = subprocess.run(
            argv,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env=self._env(),
            timeout=COMMAND_SECONDS,
            check=False,
        )
        with (self.root / "requorum.log").open("a") as log:
            log.write(
                f"$ requorum {' '.join(arguments)}\n{process.stderr}{process.stdout}\nexit {process.returncode}\n"
            )
        if process.returncode not in codes:
            raise UnexpectedResult(
                f"requorum {arguments[0]} exited with code {process.returncode}: {process.stderr.strip()[-800:]}"
            )
        report = json.loads(process.stdout)
        assert isinstance(report, dict)
        return report

    def kill_at_step(self, kind: str, *arguments: str) -> str:
        """Start a command, send it SIGKILL once its journal shows a step of this ``kind``, and return the run ID."""
        argv = self._argv([*arguments, "-o", "json"])
        with (self.root / "requorum.log").open("ab") as log:
            child = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self._env())
        try:
            for _ in attempts(COMMAND_SECONDS, 0.001):
                for journal in self.state.glob("runs/*/journal.jsonl"):
                    if f"-{kind}/".encode() in journal.read_bytes():
                        return journal.parent.name
                if child.poll() is not None:
                    raise UnexpectedResult(f"requorum exited with code {child.returncode} before it could be killed")
            raise UnexpectedResult(f"timed out waiting for requorum to reach step '{kind}'")
        finally:
            with contextlib.suppress(ProcessLookupError):
                child.send_signal(signal.SIGKILL)
            child.wait()


@dataclass(slots=True, kw_only=True)
class RehearsalContext:
    """The cluster, load generator and CLI runner of one rehearsal.

    ``show`` receives each progress line and whether that line should stay on the screen.
    """

    root: Path
    etcd_dir: Path
    members: list[Member]
    running: "list[subprocess.Popen[bytes]]"
    rng: Random
    load: Load
    driver: CliProcess
    show: ShowLine
    snapshot: Path | None = None
    backed_up: int = 0
    """The revision up to which every acknowledged write must be in the backup."""
    damaged_fingerprints: dict[str, wreck.Fingerprint] = field(default_factory=dict)

    def report(self, text: str) -> None:
        """Show a line that stays on the screen."""
        self.show(text, True)

    def report_progress(self, text: str) -> None:
        """Show a progress line that the next line overwrites."""
        self.show(text, False)
