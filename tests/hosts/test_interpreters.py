"""If a host's Python is unsuitable or broken, the next one is used. A stand-in for ssh runs the session locally."""

import os
import sys

import pytest

from lab.tools import python38
from requorum.hosts.connection import Connections
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import net

BROKEN = {
    "missing library": "echo 'error while loading shared libraries' >&2; exit 127",
    "crash": "kill -KILL $$",
    "does nothing": "exit 0",
    "consumes the input": "head -c 1000 >/dev/null; printf oops; exit 1",
    "lacks a call": f'exec {sys.executable} -I -c "import os; del os.preadv$4"',
    "lacks gc tuning": f'exec {sys.executable} -I -c "import gc; del gc.set_threshold$4"',
    "prints a banner": f'echo 7; printf welcome; exec {sys.executable} "$@"',
}


@pytest.fixture
def connect_with(tmp_path, monkeypatch):
    def connect(script):
        scripts = {
            "ssh": 'for word; do :; done; exec sh -c "$word"',
            "id": "echo 0",
            "python3": f'exec {sys.executable} "$@"',
            "configured": script,
        }
        for name, text in scripts.items():
            (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
            (tmp_path / name).chmod(0o755)
        monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
        with Connections({"host": Address(host="127.0.0.1", python=str(tmp_path / "configured"))}) as hosts:
            assert hosts["host"].call(net.read_clock)
            assert hosts["host"].has_python

    return connect


@pytest.mark.parametrize("fault", BROKEN)
def test_broken_python_does_not_prevent_the_agent_from_starting(connect_with, fault):
    connect_with(BROKEN[fault])


@pytest.mark.slow
def test_agent_starts_when_pypy_is_configured(connect_with):
    connect_with(f'exec {python38.pypy()} "$@"')
