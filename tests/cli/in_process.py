"""Run requorum's entry point inside the test process, which saves the start of an interpreter."""

import contextlib
import io
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from requorum.cli import log
from requorum.cli.main import run_command
from tests import suggested

STICKY_OPTIONS = {"-v", "--verbose"}
"""These add a logging handler for the rest of the process, so a command with one of them needs a process of its own."""


def run(words: Sequence[str], env: Mapping[str, str], cwd: Path) -> tuple[int, str, str]:
    """Return a command's exit code, standard output and standard error. Its standard input is empty."""
    out, err = io.StringIO(), io.StringIO()
    with (
        pytest.MonkeyPatch.context() as patch,
        open(os.devnull) as nothing,
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(err),
    ):
        for name in [name for name in env if env[name] != os.environ.get(name)]:
            patch.setenv(name, env[name])
        patch.chdir(cwd)
        patch.setattr(log, "_ENABLED", set())  # forget --log-json afterwards
        patch.setattr(sys, "stdin", nothing)
        code = run_command(words)
    suggested.check(out.getvalue(), err.getvalue())
    return code, out.getvalue(), err.getvalue()
