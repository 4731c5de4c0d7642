"""Read a script that only prepares, and then runs one command with literal arguments.

requorum edits such a command in place, and so must know it without running anything. Invariant: nothing before the
command can change its program, its arguments, its directory, etcd's variables or etcd's data.
"""

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass

from requorum.base.shell import syntax, words
from requorum.base.shell.words import ASSIGNMENT, Opaque, SimpleCommand

_PREPARATIONS = ("set", "export", "echo", "printf", "sleep", "true", ":", "ulimit", "umask", "mkdir", "chmod", "chown")
_DECIDING_VARIABLES = re.compile("ETCD_|DOCKER_|CONTAINER|PATH$")
_PLAIN_VARIABLE = re.compile(r"\$(\w+|\{\w+\})")
"""An expansion that neither assigns a variable nor runs a command."""
_ALL_ARGUMENTS = ('"$@"', "$@", "$*")
_NOT_SIMPLE = "it is not a single command with literal arguments"


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalCommand:
    """A script's last command.

    - ``preamble``: the text before it, as written. That includes leading assignments such as ``GOMAXPROCS=$(nproc)``.
    - ``words``: the rest, without quotes.
    """

    preamble: str
    words: tuple[str, ...]


def read(script: str, arguments: Sequence[str] | None = None) -> FinalCommand:
    """Return a script's last command. A closing ``"$@"`` stands for ``arguments``, if those are known. Raises Opaque."""
    if not (commands := [*words.simple_commands(script)]):
        return FinalCommand(preamble="", words=())
    *earlier, last = commands
    syntax.parse(script)  # raises for a stray keyword or bracket
    following = [token for offset, token in words.tokens_with_offsets(script) if offset >= last.start]
    is_alone = not last.redirects and set(following[len(last.words) :]) <= {";", "\n"}
    if not is_alone or last.after not in ("", ";", "\n", "&&"):
        raise Opaque(_NOT_SIMPLE)
    for command in earlier:
        if not _is_preparation(command):
            raise Opaque(f"it first runs {' '.join(command.words[:1]) or 'a redirection'}, which may change the start")

    rest, start = [*last.words], last.start
    while rest and _is_other_variable(rest[0]) and not words.is_literal(rest[0]):
        start = script.index(rest[0], start) + len(rest.pop(0))
    forwarded: Sequence[str] = ()
    if arguments is not None and rest and rest[-1] in _ALL_ARGUMENTS:
        rest, forwarded = rest[:-1], arguments
    if not all(map(words.is_literal, rest)):
        raise Opaque(_NOT_SIMPLE)
    preamble = script[:start] + " " * (start > last.start)
    return FinalCommand(preamble=preamble, words=(*map(words.unquote, rest), *forwarded))


def _is_other_variable(word: str) -> bool:
    assignment = ASSIGNMENT.fullmatch(word)
    return assignment is not None and not _DECIDING_VARIABLES.match(assignment[1])


def _is_preparation(command: SimpleCommand) -> bool:
    if command.outputs and any(target not in ("/dev/null", "1", "2") for target in command.outputs):
        return False
    if all(map(_is_other_variable, command.words)):
        return True
    program, *operands = command.words
    if program == "export":
        return all(map(_is_other_variable, operands))
    if program == "set":  # any other operand would replace the script's arguments
        return all(re.fullmatch("[-+][eEuxvo]+|pipefail|errexit|nounset|xtrace", word) for word in operands)
    is_inert = all(words.is_literal(_PLAIN_VARIABLE.sub("", word)) for word in operands)
    return os.path.basename(program) in _PREPARATIONS and is_inert and "-v" not in operands[:1]
