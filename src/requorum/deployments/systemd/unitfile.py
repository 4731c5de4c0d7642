"""Parse a unit file and its drop-ins to find the location of each setting and the exact arguments of ExecStart.

``systemctl show`` prints command lines without quotes, so only the file shows where a quoted argument starts and ends.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell.words import SHELLS
from requorum.deployments import hostfile
from requorum.deployments.systemd import exec_line
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, systemd, unit_files
from requorum.hosts.system.systemd import FENCE, PREPARED, Unit

_PREFIXES = "@-:+!|"
_SECTION = re.compile(r"\[(.*)\]")
_LINE_END = re.compile(r"(?:\r\n?|\n\r?)\0?|\0")
_BLANK = " \t"
_UNKNOWN = "\0"
"""The placeholder for a specifier whose value only systemd knows, such as the host name."""
_SPECIFIER = re.compile(r"%([%A-Za-z0-9])")


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """One assignment in the [Service] section, with continuation lines joined. ``location`` is ``FILE:LINE``."""

    key: str
    value: str
    location: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecStart:
    """A unit's parsed ExecStart line.

    - ``words``: the program's absolute path and its arguments, before variable expansion
    - ``prefix``: the special executable prefixes, except ``@`` and ``:``, which only affect parsing
    - ``expands``: whether systemd expands variables in the arguments
    """

    words: tuple[str, ...]
    location: str
    prefix: str = ""
    expands: bool = True


def paths_of(unit: Unit) -> tuple[str, ...]:
    """Return the unit file and its drop-ins, without the temporary ones of a run."""
    temporary = (FENCE.removesuffix(".conf"), PREPARED)
    return tuple(
        path for path in (unit.fragment, *unit.drop_ins) if path and not os.path.basename(path).startswith(temporary)
    )


def assigned_variables(lines: Sequence[Assignment], unit: str) -> dict[str, str]:
    """Return the variables that ``Environment=`` sets. Specifiers that only systemd knows become NUL characters."""
    variables: dict[str, str] = {}
    for line in (line for line in lines if line.key == "Environment"):
        if not line.value:
            variables.clear()
        variables.update(word.partition("=")[::2] for word in _split_command(line.value, unit) if "=" in word)
    return variables


def reloaded(host: Connection, deployment: SystemdDeployment) -> SystemdDeployment:
    """Return the deployment with the ExecStart and ``Environment=`` that its files have now, without asking systemd."""
    lines = read_files(host, deployment.unit_files)
    raw = next((line.value for line in reversed(lines) if line.key == "ExecStart"), None)
    if raw is None:
        return deployment
    line = raw.lstrip(_PREFIXES)
    prefixes, words = raw.removesuffix(line), _split_command(line, deployment.unit)
    if not words:
        raise RequorumError(f"{deployment.exec_at}: cannot parse ExecStart")
    if "@" in prefixes:
        del words[1:2]
    loaded = [*deployment.argv, *map("=".join, deployment.environment)]
    assignments = map("=".join, assigned_variables(lines, deployment.unit).items())
    return replace(
        deployment,
        argv=tuple(_with_specifiers(word, loaded) for word in words),
        environment=tuple(_with_specifiers(word, loaded).partition("=")[::2] for word in assignments),
        expands=":" not in prefixes,
    )


def _with_specifiers(word: str, loaded: Sequence[str]) -> str:
    """Fill in the specifiers of ``word`` from the only one of systemd's ``loaded`` words that fits, or else with ``%``."""
    first, *rest = word.split(_UNKNOWN)
    if not rest:
        return word
    fitting = {other for other in loaded if other.startswith(first) and other.endswith(rest[-1])}
    is_single_value = " " not in word and "," not in word
    return fitting.pop() if len(fitting) == 1 and is_single_value else word.replace(_UNKNOWN, "%")


def reading(name: str) -> "partial[tuple[Unit, tuple[unit_files.Head, ...]]]":
    """Return the call that :func:`show` makes in a block that remembers files."""
    return partial(unit_files.read, name=name, size=hostfile.MAX_BYTES + 1)


def show(host: Connection, name: str) -> Unit:
    """Return a unit. If the caller's block remembers files, the same request fetches the unit's."""
    if not batching.is_remembering(host):
        return host.call(systemd.show_units, [name])[0]
    unit, heads = batching.result_of(host, reading(name))
    batching.remember(host, partial(systemd.show_units, [name]), (unit,))
    for head in heads:
        batching.remember(host, partial(files.read_head, Path(head.path), head.size), head.content)
    return unit


def read_assignments(host: Connection, unit: Unit) -> tuple[Assignment, ...]:
    """Return the [Service] assignments of a unit and its drop-ins, in systemd's order."""
    hostfile.read_ahead(host, [*paths_of(unit), *unit.env_files])
    return read_files(host, paths_of(unit))


def read_files(host: Connection, paths: Sequence[str]) -> tuple[Assignment, ...]:
    """Return the [Service] assignments of unit files, skipping unreadable ones."""
    lines: list[Assignment] = []
    for path in paths:
        try:
            text = hostfile.decode(hostfile.read(host, path))
        except OSError:
            continue
        lines += parse_assignments(text, path)
    return tuple(lines)


def parse_assignments(text: str, path: str) -> list[Assignment]:
    """Return the assignments in the [Service] section of one file."""
    lines: list[Assignment] = []
    section = ""
    for number, line in _logical_lines(text):
        if match := _SECTION.fullmatch(line):
            section = match.group(1)
        elif section == "Service" and "=" in line:
            key, _, value = line.partition("=")
            lines.append(Assignment(key=key.strip(_BLANK), value=value.strip(_BLANK), location=f"{path}:{number}"))
    return lines


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the line number and text of each line in a unit file, skipping comments and joining continuation lines."""
    parts: list[str] = []
    first = 0
    for number, line in enumerate([*_LINE_END.split(text.removeprefix("\ufeff")), ""], 1):
        if line.lstrip(_BLANK).startswith(("#", ";")):
            continue
        first = first or number
        if (len(line) - len(line.rstrip("\\"))) % 2:
            parts.append(line[:-1])
        else:
            yield first, " ".join([*parts, line]).strip(_BLANK)
            parts, first = [], 0


def without_unset(variables: Mapping[str, str], unset: Sequence[str]) -> dict[str, str]:
    """Return ``variables`` without those that ``UnsetEnvironment=`` lists, either as ``NAME`` or as ``NAME=value``."""
    return {name: value for name, value in variables.items() if name not in unset and f"{name}={value}" not in unset}


def variable_location(lines: Sequence[Assignment], variable: str) -> str:
    """Return the location of the last ``Environment=`` line that sets ``variable``, or an empty string."""
    location = ""
    for line in lines:
        if line.key != "Environment":
            continue
        if not line.value:
            location = ""
        try:
            words = exec_line.split(line.value, escapes=True)
        except ValueError:
            continue
        if any(word.partition("=")[0] == variable for word in words):
            location = line.location
    return location


def parse_exec_start(unit: Unit, lines: Sequence[Assignment]) -> ExecStart:
    """Parse the unit's ExecStart. Raises RequorumError if the argument boundaries cannot be determined."""
    exec_lines = [line for line in lines if line.key == "ExecStart"]
    exec_lines = exec_lines[max((number + 1 for number, line in enumerate(exec_lines) if not line.value), default=0) :]
    reported = list(unit.argv)
    if reported and unit.program:
        reported[0] = unit.program
    if not exec_lines or not reported:
        words = _rejoin_script(reported)
        return ExecStart(words=tuple(words), location=f"ExecStart of {unit.name}", expands=unit.expands)
    raw = exec_lines[-1].value
    line = raw.lstrip(_PREFIXES)
    prefixes = raw[: len(raw) - len(line)]
    parsed = ExecStart(
        words=tuple(reported),
        location=exec_lines[-1].location,
        prefix="".join(char for char in prefixes if char not in "@:"),
        expands=unit.expands and ":" not in prefixes,
    )
    words = _split_command(line, unit.name)
    file_argv = words[1:] if "@" in prefixes else words
    if file_argv and (arguments := _match_reported(file_argv[1:], unit.argv[1:])) is not None:
        return ExecStart(
            words=(reported[0], *arguments), location=parsed.location, prefix=parsed.prefix, expands=parsed.expands
        )
    if not set(line) & set("'\"\\"):
        return parsed  # without quotes or escapes, splitting at whitespace is exact
    raise RequorumError(
        f"{parsed.location}: cannot determine how systemd splits {raw!r} into arguments",
        hint="run `systemctl daemon-reload` if the unit file has changed, or rewrite ExecStart without quotes "
        "and specifiers",
    )


def _match_reported(words: Sequence[str], reported: Sequence[str]) -> list[str] | None:
    """Fill in the ``%`` specifiers in ``words`` from the command line that ``systemctl show`` reported.

    Return None if ``words`` does not match that command line.
    """
    pieces = " ".join(words).split()
    if len(pieces) != len(reported):
        return None
    for piece, actual in zip(pieces, reported, strict=True):
        literals = piece.split(_UNKNOWN)
        if piece != actual and not (
            len(literals) > 1 and actual.startswith(literals[0]) and actual.endswith(literals[-1])
        ):
            return None
    remaining = iter(reported)
    return [re.sub(r"\S+", lambda _: next(remaining), word) for word in words]


def _rejoin_script(reported: list[str]) -> list[str]:
    """Rejoin the arguments after a shell's ``-c`` into one script, because ``systemctl show`` omits the quotes.

    This is the fallback for a unit file that cannot be read.
    """
    if not reported or os.path.basename(reported[0]) not in SHELLS:
        return reported
    position = next((number for number, word in enumerate(reported) if re.fullmatch(r"-[a-z]*c[a-z]*", word)), 0)
    return [*reported[: position + 1], " ".join(reported[position + 1 :])] if position else reported


def _split_command(line: str, unit: str) -> list[str]:
    """Split a command line into words and expand its specifiers. Return an empty list if it cannot be parsed."""
    stem = unit.rpartition(".")[0]
    prefix, _, instance = stem.partition("@")
    specifiers = {
        "%": "%",
        "n": unit,
        "N": stem,
        "p": prefix,
        "i": instance,
        "t": "/run",
        "S": "/var/lib",
        "C": "/var/cache",
        "L": "/var/log",
        "E": "/etc",
    }
    try:
        words = exec_line.split(re.sub(r"(?<!\S)\\;(?!\S)", ";", line), escapes=True, keep_unknown=True)
        return [_SPECIFIER.sub(lambda match: specifiers.get(match.group(1), _UNKNOWN), word) for word in words]
    except ValueError:
        return []


def resolve_path(working_dir: str, path: str) -> str:
    """Resolve ``path`` against a unit's working directory, which defaults to ``/``."""
    return os.path.normpath(os.path.join(working_dir or "/", path))
