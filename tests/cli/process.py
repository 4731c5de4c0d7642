"""Run requorum in tests, and check the exit code and message format of every command."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests import forked, suggested
from tests.limits import scaled_timeout

from . import in_process
from .wording import lacks

DEFAULT_TIMEOUT = 300.0


@dataclass(frozen=True)
class CommandResult:
    """The exit code and output of a requorum command."""

    code: int
    out: str
    err: str

    @property
    def hint(self) -> str:
        """The ``hint:`` line, or an empty string if there is none."""
        return next((line for line in self.err.splitlines() if line.startswith("hint: ")), "")


class _Child(forked.Popen):
    """A requorum process that checks the suggested commands whenever its output is collected."""

    def communicate(self, *args, **kwargs):
        out, err = super().communicate(*args, **kwargs)
        if self.returncode >= 0:  # a killed process may stop in the middle of a command
            suggested.check(out, err)
        return out, err


@dataclass
class Requorum:
    """A runner for ``requorum`` with a private state directory. ``more`` has extra environment variables."""

    state: Path
    more: Mapping[str, str] = field(default_factory=dict)
    started: list["subprocess.Popen[str]"] = field(default_factory=list)
    in_process: bool = False
    """Whether a call runs inside the test process. ``start`` always starts a real one."""

    def __call__(
        self, *words: object, code: int | tuple[int, ...], seconds: float = DEFAULT_TIMEOUT, answers: bool = False
    ) -> CommandResult:
        """Run a command, and check its exit code and message format.

        Set ``answers`` if a nonzero exit code comes without an ``error:`` line, as it does for ``check``.
        """
        texts = [str(word) for word in words]
        if self.in_process and in_process.STICKY_OPTIONS.isdisjoint(texts):
            return _checked(CommandResult(*in_process.run(texts, self.env, self.state)), code, answers=answers)
        return self.end(self.start(*words), code=code, seconds=seconds, answers=answers)

    def json(self, *words: object, code: int = 0, answers: bool = False) -> dict:
        """Run a command with ``-o json``, and return its report."""
        return json.loads(self(*words, "-o", "json", code=code, answers=answers).out)

    def fails(self, error: str, *words: object, code: int = 4) -> CommandResult:
        """Run a command that must end with the error code ``error``. The result's ``err`` holds the error as it is printed."""
        return logged_error(self("--log-json", *words, code=code, answers=True), error)

    def start(self, *words: object) -> "subprocess.Popen[str]":
        """Start a command without a terminal."""
        return self._started(argv(*words))

    def _started(self, command: Sequence[str]) -> "subprocess.Popen[str]":
        child = _Child(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=self.env,
            cwd=self.state,
        )
        self.started.append(child)
        return child

    def end(
        self, child: "subprocess.Popen[str]", *, code: int, seconds: float = DEFAULT_TIMEOUT, answers: bool = False
    ) -> CommandResult:
        """Wait for a command to exit, and check the result. ``seconds`` is the timeout on an idle machine."""
        seconds = scaled_timeout(seconds)
        try:
            out, err = child.communicate(timeout=seconds)
        except subprocess.TimeoutExpired:
            child.kill()
            out, err = child.communicate(timeout=10)
            raise AssertionError(f"the command did not exit within {seconds:.0f} s\n{out}\n{err}") from None
        return _checked(CommandResult(child.returncode, out, err), code, answers=answers)

    def killed_at(self, event: str, kind: str, count: int, *words: object) -> None:
        """Run a command, and kill it right after it journals an event for the ``count``-th time."""
        child = self._started(halting_argv("KILL", event, kind, count, *words))
        _, err = child.communicate(timeout=scaled_timeout(60))
        assert child.returncode == -signal.SIGKILL, f"{event} {kind} never came: {err}"

    def stopped_at(self, event: str, kind: str, count: int, *words: object) -> "subprocess.Popen[str]":
        """Start a command, and suspend it after it journals an event for the ``count``-th time. SIGCONT resumes it."""
        child = self._started(halting_argv("STOP", event, kind, count, *words))
        state = Path(f"/proc/{child.pid}/stat")
        wait_until(lambda: child.poll() is not None or ") T " in state.read_text(), f"{event} {kind}", 60)
        assert child.returncode is None, f"{event} {kind} never came"
        return child

    @property
    def env(self) -> dict[str, str]:
        """The environment of every command."""
        return {**os.environ, "REQUORUM_STATE_DIR": str(self.state), "NO_COLOR": "1", **self.more}

    def run_name(self) -> str:
        """Return the ID of the only run in the state directory."""
        (directory,) = (self.state / "runs").iterdir()
        return directory.name

    def journal(self) -> str:
        """Return the concatenated journals of all runs."""
        return "".join(path.read_text() for path in self.state.glob("runs/*/journal.jsonl"))

    def kill_all(self) -> None:
        """Kill the commands that are still running."""
        for child in self.started:
            if child.poll() is None:
                child.kill()
            child.communicate(timeout=10)


def logged_error(ended, error):
    """Check the code of the one error in ``--log-json`` output, and return the result with the error as it is printed."""
    (event,) = [event for event in map(json.loads, ended.err.splitlines()) if event["event"] == "error"]
    assert event["code"] == error, event
    lines = (("error", event["message"]), ("changed", event["changed"]), ("hint", event["hint"]))
    return CommandResult(ended.code, ended.out, "".join(f"{name}: {text}\n" for name, text in lines if text))


def finding_codes(report: dict, level: str = "", subject: str = "") -> list[str]:
    """Return the codes of the findings in a survey or a check, optionally of one level or subject."""
    findings = report["findings"] if "findings" in report else report["verdict"]["findings"]
    return [
        finding["code"]
        for finding in findings
        if level in ("", finding["level"]) and subject in ("", finding["subject"])
    ]


def warning_codes(report: dict) -> list[str]:
    """Return the codes of a report's warnings."""
    return [reason["code"] for reason in report["warning_reasons"]]


def argv(*words: object) -> list[str]:
    """Return the command line that runs requorum."""
    return [sys.executable, "-m", "requorum.cli.main", *(str(word) for word in words)]


def halting_argv(name: str, event: str, kind: str, count: int, *words: object) -> list[str]:
    """Return the command line that runs requorum until a journal event triggers a signal (see :mod:`.halted`)."""
    script = Path(__file__).with_name("halted.py")
    return [sys.executable, *(str(word) for word in (script, name, event, kind, count, *words))]


def _checked(ended: CommandResult, code: int | tuple[int, ...], *, answers: bool) -> CommandResult:
    allowed = code if isinstance(code, tuple) else (code,)
    assert ended.code in allowed, f"exit code {ended.code}, not {code}\n{ended.err}\n{ended.out}"
    assert_well_formed(ended, answers=answers)
    return ended


def assert_well_formed(ended: CommandResult, *, answers: bool = False) -> None:
    """Assert that a failure prints exactly one error on stderr, and that no traceback is shown."""
    assert "Traceback" not in ended.err + ended.out
    assert lacks(ended.err, "bug in requorum")
    messages = [line for line in ended.err.splitlines() if line.lower().startswith("error: ")]
    assert len(messages) == (0 if answers or ended.code in (0, 3) else 1), ended.err


def wait_until(condition: Callable[[], object], description: str, seconds: float = 30.0) -> None:
    """Wait until a condition is true, or fail after the timeout."""
    seconds = scaled_timeout(seconds)
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"timed out after {seconds:.0f} s waiting until: {description}"
        time.sleep(0.005)
