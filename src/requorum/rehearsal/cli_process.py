"""Run the requorum CLI as a child process, as an operator would."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from requorum.polling import attempts

COMMAND_SECONDS = 300.0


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
