"""Choose the Python that runs the agent on a host.

An unsuitable interpreter exits with 97 before it reads its input, and the same session tries the next one. A broken interpreter
may have consumed the input, so the session ends and the next login leaves it out. With none left, the host's shell does the work.
"""

import contextlib
import json
import re
from typing import IO, Any

_USUAL = ("python3", "/usr/bin/python3", "/usr/libexec/platform-python", "/opt/bin/python")
_EXITED = re.compile(r"(.+) exited with status \d{1,3}")
_UNSUITABLE = "requorum: "
_MAX_BANNER_LINES = 50


class Interpreters:
    """The interpreters that are still worth trying on one host. ``rejection`` says why the first was rejected."""

    def __init__(self, configured: str) -> None:
        self.candidates = [*dict.fromkeys(filter(None, (configured, *_USUAL)))]
        self.rejection = ""

    def note(self, line: str) -> None:
        """Remember the reason if a line of standard error comes from an unsuitable interpreter."""
        if line.startswith(_UNSUITABLE):
            self.rejection = self.rejection or line.removeprefix(_UNSUITABLE)

    def drop_broken(self, stderr: str) -> bool:
        """Drop the interpreter that ended a session before the agent started. Return False if something else ended it."""
        lines = [line.strip() for line in stderr.splitlines() if line.strip()]
        for position, line in enumerate(lines):
            if (match := _EXITED.fullmatch(line)) and match[1] in self.candidates:
                self.candidates.remove(match[1])
                errors = [text for text in lines[:position] if "error" in text.lower()] or lines[:position]
                self.rejection = self.rejection or (f"{line} ({errors[-1][:200]})" if errors else line)
                return True
        return False


def read_greeting(stdout: IO[bytes]) -> tuple[dict[str, Any], str]:
    """Return the first JSON object of a session (empty if none) and the last other line, which a wrapper may have printed."""
    banner = ""
    for _ in range(_MAX_BANNER_LINES):
        if not (line := stdout.readline(4096).decode(errors="replace")):
            break
        with contextlib.suppress(ValueError, RecursionError):
            return json.loads(line[line.index("{") :]), banner
        banner = line
    return {}, banner
