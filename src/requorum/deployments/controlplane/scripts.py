"""Find the command in a shell script that starts a Kubernetes component. The script is never run."""

import contextlib
import os
import re
from collections.abc import Mapping, Sequence

from requorum.base.shell import words
from requorum.deployments.command import SHELLS
from requorum.deployments.controlplane import programs

_VARIABLE = re.compile(r"\$\{(\w+)\}|\$(\w+)")


def unwrap(argv: Sequence[str], variables: Mapping[str, str]) -> tuple[str, ...]:
    """Return the component's command in ``sh -c SCRIPT``. Return any other command unchanged."""
    for position, word in enumerate(argv[:-1]):
        if re.fullmatch("-[a-z]*c[a-z]*", word) and any(os.path.basename(it) in SHELLS for it in argv[:position]):
            return find_command(argv[position + 1], variables, argv[position + 3 :]) or tuple(argv)
    return tuple(argv)


def find_command(script: str, variables: Mapping[str, str], arguments: Sequence[str]) -> tuple[str, ...]:
    """Return the script's last command that starts a component, or (). Unknown variables keep their ``$``."""
    # The script's own assignments may be conditional or computed, so those variables count as unknown.
    assigned = set(re.findall(r"(?<![\w-])(\w+)\+?=", script))
    known = {name: value.replace("\n", " ") for name, value in variables.items() if name not in assigned}
    text = _VARIABLE.sub(lambda match: known.get(match[1] or match[2], match[0]), script)
    commands = []
    with contextlib.suppress(words.Opaque):
        commands = [*words.simple_commands(text)]
    for command in reversed(commands):
        argv: list[str] = []
        for word in map(words.unquote, command.words):
            if word != "exec":
                argv += arguments if word == "$@" else [word]
        if argv[1:] != ["--version"] and programs.identify(argv):
            return tuple(argv)
    return ()


def problem_of(argv: Sequence[str]) -> str:
    """Return why a command's arguments are not known in full, or an empty string."""
    computed = programs.identify(argv) and any("$" in word or "`" in word for word in argv)
    return "a script computes its arguments" if computed else ""
