"""Read and edit the files passed to a container engine's ``--env-file`` option.

Each line is either ``NAME=value`` or a name whose value comes from the engine's environment. Quotes and backslashes
have no special meaning.
"""

import re
from collections.abc import Mapping

from requorum.deployments import hostfile
from requorum.errors import RequorumError

_MAX_LINE_BYTES = 1 << 16
"""The line length limit for env files, which container engines read with Go's ``bufio.Scanner``."""


def assignments(raw: bytes, engine: str, path: str) -> list[tuple[int, str]]:
    """Return the line number and text of each line that sets a variable in an env file.

    Raises RequorumError if the container engine would reject the file.
    """
    text, entries = hostfile.decode(raw), []
    for number, raw_line in enumerate((text.removeprefix("\ufeff") if engine == "docker" else text).split("\n"), 1):
        line = raw_line.removesuffix("\r").lstrip(" \t" if engine == "podman" else None)
        line = "" if line.startswith("#") else line.rstrip() if engine == "nerdctl" else line
        if problem := _line_problem(raw_line, line, engine):
            raise RequorumError(
                f"{path}:{number}: {engine} rejects this file: {problem}", hint="fix that line and rerun the command"
            )
        if line:
            entries.append((number, re.sub("[\udc80-\udcff]", "\ufffd", line)))
    return entries


def _line_problem(raw_line: str, line: str, engine: str) -> str:
    if len(hostfile.encode(raw_line)) >= _MAX_LINE_BYTES:
        return "the line is 64 KiB or longer"
    if engine == "docker" and re.search("[\udc80-\udcff]", raw_line):
        return "the line is not valid UTF-8"
    if engine == "docker" and re.search("[ \t]", line.partition("=")[0]):
        return "the variable's name contains whitespace"
    if "\0" in line and "=" in line:
        return "the line contains a NUL byte (the file may be UTF-16)"
    return "the variable has no name" if line.startswith("=") else ""


def resolve(line: str, engine: str, inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the variables set by one line of an env file or by one ``--env`` option.

    A name without ``=`` takes its value from ``inherited``, the container engine's environment.
    """
    name, equals, value = line.partition("=")
    if equals:
        return {name: value}
    if engine == "podman" and name.endswith("*"):
        return {key: value for key, value in inherited.items() if key.startswith(name[:-1])}
    return {name: inherited[name]} if name in inherited else {}


def edit(raw: bytes, changes: Mapping[str, str], engine: str, path: str) -> bytes:
    """Return the file with ``changes`` applied, preserving all other bytes.

    An existing variable is changed at its last assignment. A new variable is appended.
    """
    text, entries = hostfile.decode(raw), assignments(raw, engine, path)
    lines, newline, added = text.split("\n"), hostfile.line_end(text), ""
    for name, value in changes.items():
        number = max((number for number, line in entries if name in resolve(line, engine, {name: ""})), default=0)
        if number and "=" in (old := lines[number - 1]):
            lines[number - 1] = f"{old.partition('=')[0]}={value}" + ("\r" if old.endswith("\r") else "")
        else:
            added += f"{name}={value}{newline}"
    if added and lines[-1]:
        added = ("\n" if lines[-1].endswith("\r") else newline) + added
    return hostfile.encode("\n".join(lines) + added)
