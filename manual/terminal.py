"""Run requorum on a pseudo-terminal and capture the final screen."""

import os
import pty
import re
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from rich.text import Text


def run(
    args: Sequence[str],
    directory: Path,
    etcd_dir: Path,
    *,
    progress: bool = False,
    columns: int = 80,
) -> tuple[int, str]:
    """Run requorum in ``directory``, and return its exit code and its output with ANSI colors.

    Unless ``progress`` is set, standard error is omitted except for a final error message. If ``directory`` has a file
    named fstab, requorum sees it as /etc/fstab.
    """
    parent_fd, child_fd = pty.openpty()
    ignored_prefixes = ("REQUORUM", "ANSIBLE", "ETCDCTL", "NO_COLOR")  # never select the developer's own cluster
    env = {name: value for name, value in os.environ.items() if not name.startswith(ignored_prefixes)}
    env |= {"TERM": "xterm", "COLUMNS": str(columns), "REQUORUM_STATE_DIR": str(directory / "state")}
    env["PATH"] = os.pathsep.join([str(etcd_dir), *os.get_exec_path()])
    argv, stderr_path, output = [sys.executable, "-m", "requorum", *args], directory / "stderr", b""
    if (directory / "fstab").exists():
        argv = ["unshare", "--mount", "sh", "-c", 'mount --bind fstab /etc/fstab && exec "$@"', "sh", *argv]
    with (
        stderr_path.open("w") as err,
        subprocess.Popen(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=child_fd,
            stderr=child_fd if progress else err,
            cwd=directory,
            env=env,
        ) as child,
    ):
        os.close(child_fd)
        with suppress(OSError):  # a pseudo-terminal reports end of file as EIO
            while block := os.read(parent_fd, 65536):
                output += block
        os.close(parent_fd)
    lines = [""]
    for piece in re.split(r"(\n|\x1b\[1A|\x1b\[2K)", re.sub(r"\r|\x1b\[\?25[hl]", "", output.decode())):
        if piece == "\n":
            lines.append("")
        elif piece == "\x1b[1A":  # a spinner moves the cursor up to erase its last line
            lines.pop()
        else:
            lines[-1] = "" if piece == "\x1b[2K" else lines[-1] + piece
    error = re.search(r"^error: .*", stderr_path.read_text(), re.MULTILINE | re.DOTALL)
    return child.returncode, "\n".join(lines) + (error[0] if error else "")


def strip_colors(screen: str) -> str:
    """Return terminal output without ANSI colors or trailing spaces."""
    return "\n".join(line.rstrip() for line in Text.from_ansi(screen).plain.splitlines())


def stable_words(text: str) -> set[str]:
    """Return the words in ``text``, excluding numbers, IDs, member names and paths, which vary between recordings."""
    words = (word for word in text.split() if not re.search(r"[\d/]", word))
    return set(
        re.findall(r"[A-Za-z][A-Za-z-]{2,}", " ".join(word for word in words if not re.fullmatch(r"[a-f]+\W*", word)))
    )
