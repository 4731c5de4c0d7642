"""Scripts, arguments and data pass through the ssh user's login shell unchanged."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from lab.machines import rootfs
from requorum.hosts.shell.connection import Shell
from requorum.hosts.shell.root_shells import RootShells
from requorum.hosts.ssh import client
from requorum.hosts.system import files

SHELLS = {"bash": "bash", "dash": "dash", "fish": "fish", "tcsh": "tcsh", "zsh": "zsh"}
"""Login shells, and the Debian package that has each."""
SECRET = "correct horse"
SPECIAL_CHARACTERS = "it's a \\' \\\\ $HOME `x` \"y\" !z %s\n\\n *"

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]


@pytest.fixture(scope="module", autouse=True)
def installed() -> None:
    """Install any missing shells."""
    rootfs.install_programs(SHELLS)


@pytest.mark.slow
@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize("noise", ["", "echo hello; echo careful >&2;"])
def test_special_characters_and_banners_do_not_corrupt_data(tmp_path: Path, shell: str, noise: str) -> None:
    wrapper = tmp_path / "login"
    wrapper.write_text(f'#!/bin/sh\n{noise}\nexec {shell} -c "$1"\n')
    wrapper.chmod(0o755)

    def opener(script: str, args: Sequence[str]) -> client.Session:
        return client.Session([str(wrapper)], client.as_root(script, args, password=False), SECRET)

    host = Shell("here", opener)
    assert host.sh('printf %s "$1"; cat', SPECIAL_CHARACTERS, data=b"\0\xff\n") == (
        0,
        SPECIAL_CHARACTERS.encode() + b"\0\xff\n",
        "careful" if noise else "",
    )
    (tmp_path / SPECIAL_CHARACTERS.replace("/", "")).write_bytes(os.urandom(1000))
    for path in tmp_path.iterdir():
        assert host.call(files.read_file, path) == path.read_bytes()
    with contextlib.closing(Shell("here", opener, RootShells("here", opener))) as persistent:
        assert persistent.sh('printf %s "$1"; cat', SPECIAL_CHARACTERS, data=b"\0\xff\n") == (
            0,
            SPECIAL_CHARACTERS.encode() + b"\0\xff\n",
            "",
        )


def test_password_is_not_in_the_process_list() -> None:
    session = client.Session(["sh", "-c"], client.as_root("echo; cat; :", ["a-word"], password=True), SECRET)
    try:
        assert session.stdout.readline()
        command_lines = b""
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the process has exited
                command_lines += Path("/proc", pid, "cmdline").read_bytes()
        assert SECRET.encode() not in command_lines
        assert b"a-word" in command_lines
    finally:
        session.process.kill()
        session.end()
