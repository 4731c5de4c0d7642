"""Extract etcd's command line from the command of a pod or container, which may wrap etcd in ``env`` or a shell.

Other wrappers are rejected without being run, because requorum cannot tell which settings and host paths etcd would
use.
"""

import os
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from requorum.base.errors import RequorumError
from requorum.base.shell import final_command
from requorum.base.shell.final_command import FinalCommand
from requorum.base.shell.words import ASSIGNMENT, Opaque

ENGINES = (
    *("docker", "podman", "nerdctl", "crictl", "ctr", "rkt", "runc", "crun", "systemd-nspawn", "lxc-start", "lxc"),
    *("docker-compose", "podman-compose", "conmon", "machinectl", "apptainer", "singularity"),
)
SHELLS = ("sh", "bash", "dash", "ash", "zsh", "ksh", "busybox")
_ETCD = re.compile(r"etcd(?:[-_]?v?[0-9][0-9a-z._-]*)?")
_ETCD_IN_SCRIPT = re.compile(r"(?:^|[\s;&|({'\"`])(?:[\w./-]*/)?etcd(?:[-_]?v?[0-9][0-9a-z._-]*)?(?=$|[\s;&|)}'\"`\\])")
DATA_DIRS_HINT = (
    "find each member's data dir on its host; inspect the data dirs with `requorum survey DIR DIR DIR`, then "
    "build a snapshot from them with `requorum rebuild DIR DIR DIR -o FILE`"
)
_DIRECT_START_HINT = "start etcd directly, for example with `ExecStart=/path/to/etcd` and flags or an env file"


class InContainer(RequorumError):
    """Raised when a command starts a container engine instead of etcd."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """etcd's command line and any ``env`` or shell wrapper around it.

    - ``argv``: the etcd binary and its arguments
    - ``environment``: variables assigned on the command line itself
    - ``prefix``: the ``env`` command and the variable assignments that precede ``argv``
    - ``shell``: the shell and its options, if etcd is started from an inline script such as ``sh -c``
    - ``uses_exec``: whether that script runs etcd with ``exec``
    - ``computed``: the text of the script before etcd's command, which affects no setting
    """

    argv: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)
    prefix: tuple[str, ...] = ()
    shell: tuple[str, ...] = ()
    uses_exec: bool = False
    computed: str = ""

    @property
    def wrapped(self) -> bool:
        """Whether etcd is started through ``env`` or a shell."""
        return bool(self.prefix or self.shell)

    def with_argv(self, argv: Sequence[str], overrides: Mapping[str, str] | None = None) -> list[str]:
        """Return the full command line, including the wrapper, with a new ``argv`` for etcd.

        ``overrides`` gives new values for variables that the wrapper assigns.
        """
        prefix = [
            f"{match.group(1)}={(overrides or {})[match.group(1)]}"
            if (match := ASSIGNMENT.fullmatch(word)) and match.group(1) in (overrides or {})
            else word
            for word in self.prefix
        ]
        words = [*prefix, *argv]
        if not self.shell:
            return words
        exec_count = 1 if self.uses_exec else 0
        assignment_count = sum(1 for word in prefix if ASSIGNMENT.fullmatch(word))
        script = shlex.join(words) if not assignment_count else _join_script(words)
        return [*self.shell, self.computed + "exec " * exec_count + script]


def _join_script(words: Sequence[str]) -> str:
    """Quote ``words`` as a shell command, keeping any leading variable assignments valid."""
    parts, leading = [], True
    for word in words:
        match = ASSIGNMENT.fullmatch(word) if leading else None
        leading = leading and match is not None
        parts.append(f"{match.group(1)}={shlex.quote(match.group(2))}" if match else shlex.quote(word))
    return " ".join(parts)


def parse(words: Sequence[str], location: str) -> Command:
    """Extract etcd's command line from ``words``. Raises RequorumError if the command is not supported."""
    if not words:
        raise RequorumError(f"{location}: the command line is empty", hint="check that this is the unit that runs etcd")
    program = os.path.basename(words[0])
    if program in SHELLS:
        return _parse_shell(words, location)
    prefix, rest, environment = _split_env(list(words), location)
    if not rest:
        raise RequorumError(f"{location}: {words[0]} is not followed by a command", hint=_DIRECT_START_HINT)
    program = os.path.basename(rest[0])
    if program in SHELLS:
        raise RequorumError(
            f"{location}: starting a shell through {words[0]} is not supported", hint=_DIRECT_START_HINT
        )
    _require_etcd(program, rest, location)
    return Command(argv=tuple(rest), environment=environment, prefix=tuple(prefix))


def refuse_container(words: Sequence[str], location: str) -> None:
    """Raise InContainer if the command starts a container engine."""
    program = os.path.basename(words[0]) if words else ""
    if program in ENGINES:
        raise InContainer(
            f"{location}: etcd runs in a {program} container that requorum cannot recover in place",
            hint=f"paths in the container may not match paths on the host; {DATA_DIRS_HINT}",
        )


def _require_etcd(program: str, words: Sequence[str], location: str) -> None:
    refuse_container(words, location)
    engine = next((os.path.basename(word) for word in words if os.path.basename(word) in ENGINES), "")
    if not _ETCD.fullmatch(program):
        engine_note = f"; its arguments mention {engine}, so etcd may be running in a container" if engine else ""
        raise RequorumError(
            f"{location}: the command runs {words[0]} instead of etcd{engine_note}", hint=_DIRECT_START_HINT
        )
    refuse_proxy(words, location)


def is_etcd_name(path: str) -> bool:
    """Return whether a program is named ``etcd``, with or without a version."""
    return bool(_ETCD.fullmatch(os.path.basename(path)))


def refuse_proxy(words: Sequence[str], location: str) -> None:
    """Raise RequorumError if etcd's command line starts a proxy instead of a member."""
    if len(words) > 1 and words[1] in ("gateway", "grpc-proxy"):
        raise RequorumError(
            f"{location}: `etcd {words[1]}` is a proxy, not a cluster member",
            hint="remove this host from the list of etcd hosts",
        )


def _split_env(words: list[str], location: str) -> tuple[list[str], list[str], dict[str, str]]:
    """Split a command into its ``env`` prefix, the remaining words, and the variables that the prefix assigns."""
    if os.path.basename(words[0]) != "env":
        return [], words, {}
    position, environment = 1, {}
    while position < len(words) and (match := ASSIGNMENT.fullmatch(words[position])):
        environment[match.group(1)] = match.group(2)
        position += 1
    if position < len(words) and words[position].startswith("-"):
        raise RequorumError(
            f"{location}: the {words[position]} option of {words[0]} is not supported", hint=_DIRECT_START_HINT
        )
    return words[:position], words[position:], environment


def _parse_shell(words: Sequence[str], location: str) -> Command:
    """Parse a ``sh -c`` command whose script only starts etcd, with literal arguments."""
    position = 1
    if os.path.basename(words[0]) == "busybox":
        position = 2
    has_script = False
    while position < len(words) and re.fullmatch(r"-[ceux]+", words[position]):
        has_script = has_script or "c" in words[position]
        position += 1
    if not has_script or position >= len(words):
        raise RequorumError(f"{location}: unsupported shell command: {' '.join(words[:3])}", hint=_DIRECT_START_HINT)
    if position + 1 < len(words):
        # The script could use these arguments as $0, $1 and so on.
        raise RequorumError(
            f"{location}: arguments after the inline {words[0]} script are not supported", hint=_DIRECT_START_HINT
        )
    script = words[position]
    engine = next((word for word in re.findall(r"[\w./-]+", script) if os.path.basename(word) in ENGINES), "")
    if engine:
        refuse_container([engine], location)
    excerpt = " ".join(script.split())[:120]
    final = read_script(script, words[0], location)
    parts = [*final.words]
    first = parts[0] if parts else ""
    uses_exec = first == "exec"
    rest = parts[1:] if uses_exec else parts
    count, environment = 0, {}
    while count < len(rest) and (match := ASSIGNMENT.fullmatch(rest[count])):
        environment[match.group(1)] = match.group(2)
        count += 1
    if uses_exec and count:
        raise RequorumError(
            f"{location}: the {words[0]} script assigns a variable after `exec`, which is not supported: {excerpt}",
            hint=_DIRECT_START_HINT,
        )
    prefix, etcd_argv, env_variables = _split_env(rest[count:], location) if rest[count:] else ([], [], {})
    if not etcd_argv:
        raise RequorumError(
            f"{location}: the {words[0]} script does not run a command: {excerpt}", hint=_DIRECT_START_HINT
        )
    _require_etcd(os.path.basename(etcd_argv[0]), etcd_argv, location)
    return Command(
        argv=tuple(etcd_argv),
        environment={**environment, **env_variables},
        prefix=(*rest[:count], *prefix),
        shell=tuple(words[:position]),
        uses_exec=uses_exec,
        computed=final.preamble,
    )


def read_script(script: str, shell: str, location: str, arguments: Sequence[str] | None = None) -> FinalCommand:
    """Return the command that a start script ends with. Raises RequorumError unless that is certain."""
    try:
        return final_command.read(script, arguments)
    except Opaque as err:
        raise RequorumError(
            f"{location}: cannot interpret the script that starts etcd ({shell}), because {err}: "
            f"{' '.join(script.split())[:120]}",
            hint=_DIRECT_START_HINT,
        ) from err


def starts_etcd(words: Sequence[str]) -> bool:
    """Return whether a command appears to start etcd, either directly or through ``env`` or a shell script."""
    if not words:
        return False
    if _ETCD.fullmatch(os.path.basename(words[0])):
        return True
    program = os.path.basename(words[0])
    if program == "env":
        return any(_ETCD.fullmatch(os.path.basename(word)) for word in words[1:])
    return program in SHELLS and any(_ETCD_IN_SCRIPT.search(word) for word in words[1:])
