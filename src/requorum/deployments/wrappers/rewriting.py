"""Guess how to change one of etcd's settings in a command with wrappers. The caller must read each guess to check it."""

import contextlib
import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from requorum.base.shell import words as shell
from requorum.base.shell.words import ASSIGNMENT, SHELLS, Opaque, SimpleCommand
from requorum.deployments import command, settings

_Edit = Callable[[list[str]], list[str]]


def with_variable(words: Sequence[str], variable: str, value: str) -> Iterator[list[str]]:
    """Yield commands in which the assignments of a variable have a new value."""

    def assign(old: Sequence[str], text: str) -> list[str]:
        return [f"{variable}={text}" if word.startswith(f"{variable}=") else word for word in old]

    yield from _in_scripts(words, partial(assign, text=shlex.quote(value)))
    yield assign(words, value)


def with_flag(words: Sequence[str], name: str, value: str) -> Iterator[list[str]]:
    """Yield commands in which a flag has a new value, the least intrusive first.

    A flag that is not written out, such as one in ``$OPTIONS``, is added at the end, where it overrides earlier ones.
    """
    flag = f"--{name}={value}"

    def replace(old: list[str]) -> list[str]:
        new = [*old]
        for found in reversed(settings.parse_flags([shell.unquote(word) for word in old])):
            if found.name == name:
                new[found.position : found.position + found.count] = [shlex.quote(flag)]
        return new

    yield from _in_scripts(words, replace)
    if name in settings.from_flags(words):
        yield settings.with_flags(words, {name: value})
    yield from _in_scripts(words, lambda old: [*old, shlex.quote(flag)])
    yield [*words, flag]


def _in_scripts(words: Sequence[str], edit: _Edit) -> Iterator[list[str]]:
    """Yield ``words`` with ``edit`` applied in an inline script: to etcd's commands, to each single one, and to all."""
    for position, script in enumerate(words):
        if not any(os.path.basename(word) in SHELLS for word in words[:position]) or script.startswith("-"):
            continue
        commands: list[SimpleCommand] = []
        with contextlib.suppress(Opaque):  # an argument of the script
            commands = [it for it in shell.simple_commands(script) if it.words and edit([*it.words]) != [*it.words]]
        of_etcd = [it for it in commands if _names_etcd(it)]
        for chosen in filter(None, (of_etcd, *([it] for it in reversed(commands)), commands)):
            text = script
            for simple in reversed(chosen):
                text = _rewrite(text, simple, edit([*simple.words]))
            yield [*words[:position], text, *words[position + 1 :]]


def _names_etcd(simple: SimpleCommand) -> bool:
    program = next((word for word in simple.words if word != "exec" and not ASSIGNMENT.fullmatch(word)), "")
    return command.is_etcd_name(shell.unquote(program))


def _rewrite(script: str, simple: SimpleCommand, words: Sequence[str]) -> str:
    """Return the script with new words for one command, on a single line. A redirection among them moves to its end."""
    start, end = simple.offsets[0], simple.offsets[-1] + len(simple.words[-1])
    tokens = [*shell.tokens_with_offsets(script)]
    redirections = [token for offset, token in tokens if start < offset < end and offset not in simple.offsets]
    is_last = all(token in (";", "\n") for offset, token in tokens if offset >= end) and "<<" not in script
    return script[:start] + " ".join([*map(_requote, words), *redirections]) + ("" if is_last else script[end:])


def _requote(word: str) -> str:
    if not shell.is_literal(word) or "(" in word:
        return word
    if assignment := ASSIGNMENT.fullmatch(word):
        return f"{assignment[1]}={shlex.quote(shell.unquote(assignment[2]))}"
    return shlex.quote(shell.unquote(word))
