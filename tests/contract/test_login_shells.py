"""What is sent to a host passes through the login shell of whoever logs in there, and arrives as it was sent."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from lab import rootfs
from requorum.hosts.shell.connection import Shell
from requorum.hosts.shell.root_shells import RootShells
from requorum.hosts.ssh import client
from requorum.hosts.system import files

SHELLS = {"bash": "bash", "dash": "dash", "fish": "fish", "tcsh": "tcsh", "zsh": "zsh"}
"""Login shells, and the Debian package that has each."""
SECRET = "correct horse"
ODD = "it's a \\' \\\\ $HOME `x` \"y\" !z %s\n\\n *"

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]


@pytest.fixture(scope="module", autouse=True)
def installed() -> None:
    """The shells are there."""
    rootfs.install_programs(SHELLS)


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize("noise", ["", "echo hello; echo careful >&2;"])
def test_every_byte_arrives(tmp_path: Path, shell: str, noise: str) -> None:
    """Words, scripts and data, whatever the shell makes of quotes and backslashes, and whatever it prints first."""
    wrapper = tmp_path / "login"
    wrapper.write_text(f'#!/bin/sh\n{noise}\nexec {shell} -c "$1"\n')
    wrapper.chmod(0o755)

    def opener(script: str, words: Sequence[str]) -> client.Session:
        return client.Session([str(wrapper)], client.as_root(script, words, password=False), SECRET)

    host = Shell("here", opener)
    assert host.sh('printf %s "$1"; cat', ODD, data=b"\0\xff\n") == (
        0,
        ODD.encode() + b"\0\xff\n",
        "careful" if noise else "",
    )
    (tmp_path / ODD.replace("/", "")).write_bytes(os.urandom(1000))
    for path in tmp_path.iterdir():
        assert host.call(files.read_file, path) == path.read_bytes()
    with contextlib.closing(Shell("here", opener, RootShells("here", opener))) as kept:
        assert kept.sh('printf %s "$1"; cat', ODD, data=b"\0\xff\n") == (0, ODD.encode() + b"\0\xff\n", "")


def test_a_password_is_in_no_command_line() -> None:
    """It goes through a pipe: who lists the processes, here or there, does not see it."""
    session = client.Session(["sh", "-c"], client.as_root("echo; cat; :", ["a-word"], password=True), SECRET)
    try:
        assert session.stdout.readline()
        seen = b"".join(path.read_bytes() for path in Path("/proc").glob("[0-9]*/cmdline") if path.exists())
        assert SECRET.encode() not in seen
        assert b"a-word" in seen
    finally:
        session.process.kill()
        session.end()
