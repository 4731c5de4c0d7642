"""A command on a real terminal of 80 columns, and what stays on its screen."""

import os
import pty
import re
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from rich.text import Text


def run(words: Sequence[str], folder: Path, *, progress: bool = False, columns: int = 80) -> tuple[int, str]:
    """The exit code of ``requorum WORDS``, and its screen with colours. Without ``progress`` only an error is kept of that."""
    ours, theirs = pty.openpty()
    env = {name: value for name, value in os.environ.items() if not name.startswith(("REQUORUM", "NO_COLOR"))}
    env |= {"TERM": "xterm", "COLUMNS": str(columns), "REQUORUM_STATE_DIR": str(folder / "state")}
    argv, told, shown = [sys.executable, "-m", "requorum", *words], folder / "stderr", b""
    with (
        told.open("w") as err,
        subprocess.Popen(
            argv, stdin=subprocess.DEVNULL, stdout=theirs, stderr=theirs if progress else err, cwd=folder, env=env
        ) as child,
    ):
        os.close(theirs)
        with suppress(OSError):  # how a terminal says that nobody writes any more
            while block := os.read(ours, 65536):
                shown += block
        os.close(ours)
    lines = [""]
    for piece in re.split(r"(\n|\x1b\[1A|\x1b\[2K)", re.sub(r"\r|\x1b\[\?25[hl]", "", shown.decode())):
        if piece == "\n":
            lines.append("")
        elif piece == "\x1b[1A":  # a spinner goes up, and erases what it has drawn
            lines.pop()
        else:
            lines[-1] = "" if piece == "\x1b[2K" else lines[-1] + piece
    error = re.search(r"^error: .*", told.read_text(), re.MULTILINE | re.DOTALL)
    return child.returncode, "\n".join(lines) + (error[0] if error else "")


def plain(screen: str) -> str:
    """The same without colours."""
    return "\n".join(line.rstrip() for line in Text.from_ansi(screen).plain.splitlines())


def wording(text: str) -> set[str]:
    """The words that two runs of one story have in common: no number, id, name of a member, or place."""
    words = (word for word in text.split() if not re.search(r"[\d/]", word))
    return set(
        re.findall(r"[A-Za-z][A-Za-z-]{2,}", " ".join(word for word in words if not re.fullmatch(r"[a-f]+\W*", word)))
    )
