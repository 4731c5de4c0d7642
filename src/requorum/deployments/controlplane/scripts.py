"""Find the command in a shell script that starts a Kubernetes component. The script is never run."""

import contextlib
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from requorum.base.shell.expansion import UNKNOWN, Expander, State
from requorum.base.shell.words import SHELLS, Opaque, simple_commands
from requorum.deployments import hostfile
from requorum.deployments.controlplane import programs
from requorum.deployments.wrappers import inline
from requorum.deployments.wrappers.programs import PREFIXES, is_script
from requorum.deployments.wrappers.tracing import Goal, Tracer
from requorum.hosts.connection import Connection
from requorum.hosts.system import files

_COMPONENT = Goal(name="a Kubernetes component", pattern="kube", matches=lambda argv: bool(programs.identify(argv)))
_SCRIPT_BYTES = 1 << 16
_COMPUTED = "$"
"""What stands for computed text in a component's arguments."""


def unwrap(
    argv: Sequence[str], variables: Mapping[str, str], host: Connection | None = None, directory: str = UNKNOWN
) -> tuple[str, ...]:
    """Return the component's command behind a shell or a start script. Return any other command unchanged.

    ``host`` has the files that the command sees, unless it runs in a container. Computed text is shown as ``$``.
    """
    words, script, arguments = argv, "", argv[:0]
    if found := _inline_script(argv):
        shell, position = found
        script, arguments = argv[position], argv[position + 2 :]
        if shell and os.path.basename(argv[0]) not in PREFIXES:  # such as `docker run`
            words, host, directory = argv[shell:], None, UNKNOWN
    elif host and (file := _script_file(host, argv)):
        words, script = ("sh", *file[0]), file[1]
        arguments = words[2:]
    elif not argv or os.path.basename(argv[0]) not in PREFIXES:
        return tuple(argv)
    tracer = Tracer(host, goal=_COMPONENT) if host else inline.tracer(_COMPONENT)
    command = _trace(tracer, words, variables, directory) or _search(script, variables, arguments)
    return tuple(word.replace(UNKNOWN, _COMPUTED) for word in command or argv)


def _inline_script(argv: Sequence[str]) -> tuple[int, int] | None:
    """Return the positions of the shell and the script in a command that has ``sh -c SCRIPT``."""
    shell = next((position for position, word in enumerate(argv) if os.path.basename(word) in SHELLS), len(argv))
    for position in range(shell + 1, len(argv) - 1):
        if re.fullmatch("-[a-z]*c[a-z]*", argv[position]):
            return shell, position + 1
    return None


def _script_file(host: Connection, argv: Sequence[str]) -> tuple[Sequence[str], str] | None:
    """Return the path and arguments of the script file that ``argv`` runs, and its text."""
    through_shell = bool(argv) and os.path.basename(argv[0]) in SHELLS
    call = argv[through_shell:]
    with contextlib.suppress(OSError):
        if call and call[0].startswith("/") and (through_shell or is_script(host, call[0])):
            return call, host.call(files.read_head, Path(call[0]), _SCRIPT_BYTES).decode(errors="replace")
    return None


def _trace(tracer: Tracer, argv: Sequence[str], variables: Mapping[str, str], directory: str) -> tuple[str, ...]:
    """Return the last start of a component, or () if the reader finds none."""
    try:
        commands = [start.argv for start in tracer.find_starts(argv, variables, directory, "")]
    except (Opaque, hostfile.OverLimit):
        return ()
    if not commands or not (program := programs.identify(commands[-1])):
        return ()
    is_certain = all(other == commands[-1] for other in commands if programs.identify(other) == program)
    return commands[-1] if is_certain else (*commands[-1], UNKNOWN)


def _search(script: str, variables: Mapping[str, str], arguments: Sequence[str]) -> tuple[str, ...]:
    """Return the last command that names a component, in a script that cannot be followed. It must still be stopped."""
    assigned = set(re.findall(r"(?<![\w-])(\w+)\+?=", script))
    state = State(
        variables={name: (value,) for name, value in variables.items() if name not in assigned},
        exported=frozenset(),
        directory=UNKNOWN,
        arguments=("sh", *arguments),
        has_hidden_variables=True,
    )
    expander = Expander(state, lambda _text, _state: UNKNOWN)
    with contextlib.suppress(Opaque):
        for command in reversed([*simple_commands(script)]):
            argv = tuple(text for word in command.words if word != "exec" for text in expander.fields(word))
            if argv[1:] != ("--version",) and programs.identify(argv):
                return argv
    return ()


def problem_of(argv: Sequence[str]) -> str:
    """Return why a command's arguments are not known in full, or an empty string."""
    computed = programs.identify(argv) and any("$" in word or "`" in word for word in argv)
    return "a script computes its arguments" if computed else ""
