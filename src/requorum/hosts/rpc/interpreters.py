"""Choose the Python interpreter that runs the agent on a host.

An unsupported interpreter exits with status 97 before reading any input, so the same ssh session can try the next one.
An interpreter that crashes may have consumed the input, so trying the next one takes a new login. If none works,
requorum falls back to shell commands.
"""

import contextlib
import json
import re
from typing import IO, Any

_DEFAULT_CANDIDATES = ("python3", "/usr/bin/python3", "/usr/libexec/platform-python", "/opt/bin/python")
_EXITED = re.compile(r"(.+) exited with status \d{1,3}")
_UNSUITABLE = "requorum: "
_MAX_BANNER_LINES = 50


class Interpreters:
    """The Python interpreters left to try on a host. ``rejection`` explains why the first unsuitable one was skipped."""

    def __init__(self, configured: str) -> None:
        self.candidates = [*dict.fromkeys(filter(None, (configured, *_DEFAULT_CANDIDATES)))]
        self.rejection = ""

    def record_rejection(self, line: str) -> None:
        """Set ``rejection`` if this line of standard error reports why a Python interpreter cannot run the agent."""
        if line.startswith(_UNSUITABLE):
            self.rejection = self.rejection or line.removeprefix(_UNSUITABLE)

    def drop_broken(self, stderr: str) -> bool:
        """Stop trying an interpreter that crashed before the agent started. Return False if ``stderr`` shows no crash."""
        lines = [line.strip() for line in stderr.splitlines() if line.strip()]
        for position, line in enumerate(lines):
            if (match := _EXITED.fullmatch(line)) and match[1] in self.candidates:
                self.candidates.remove(match[1])
                errors = [text for text in lines[:position] if "error" in text.lower()] or lines[:position]
                self.rejection = self.rejection or (f"{line} ({errors[-1][:200]})" if errors else line)
                return True
        return False


def read_greeting(stdout: IO[bytes]) -> tuple[dict[str, Any], str]:
    """Read the JSON greeting that a host prints when a session starts.

    Return the greeting, which is empty if none arrives, and the last line printed before it, such as a banner.
    """
    banner = ""
    for _ in range(_MAX_BANNER_LINES):
        if not (line := stdout.readline(4096).decode(errors="replace")):
            break
        with contextlib.suppress(ValueError, RecursionError):
            return json.loads(line[line.index("{") :]), banner
        banner = line
    return {}, banner
