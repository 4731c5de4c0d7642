"""Print an error, as text or as a log event."""

import re
from collections.abc import Sequence
from dataclasses import asdict

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.error_codes import ErrorCode
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import KEY_NEEDED, Suggestion, suggest
from requorum.cli import log
from requorum.cli.terminal import current_call

_ASIDE = re.compile(r" \(((?:[^()]|\([^()]*\))*)\)")
"""Text in parentheses, which may contain one more level of them."""
_MIN_REPEATED_WORDS = 4
"""A shorter aside, such as a name or a revision, identifies what the advice is about."""


def print_failure(err: RequorumError) -> None:
    """Print an error. If it only lacks a key or a store, ask for that before anything that its hint offers."""
    steps = err.leading
    if not steps and err.needs == "key" and (again := current_call.again(*KEY_NEEDED)):
        steps = (suggest(*again, needs="key"),)
    elif not steps and err.code == "store-not-read":
        steps = (suggest("backup", "list", needs="store"),)
    print_error(err.code, err.message, err.changed, err.advice, steps, refused=isinstance(err, Refused))


def print_error(
    code: ErrorCode,
    message: str,
    changed: str,
    hint: str | Hint,
    steps: Sequence[Suggestion] = (),
    *,
    refused: bool = False,
) -> None:
    """Print what failed, what changed and what to do next to standard error. ``steps`` come before those in the hint."""
    from requorum.cli.terminal import console  # imported late to keep --help and --version fast

    commands = _commands_in(hint) if log.is_json() else []
    hint = without_repeats(hint, message)
    if log.is_json():
        found = current_call.complete([*steps, *commands], refused=refused)
        hint = current_call.add_to_commands(hint)
        log.event("error", code=code, message=message, changed=changed, hint=hint, next=[*map(asdict, found)])
        return
    for name, style, text in (
        ("error", "bold red", message),
        ("changed", "bold", changed),
        ("hint", "bold cyan", hint),
    ):
        if text:
            first, *rest = text.split("\n") if name == "changed" else (text,)
            line = console.styled((f"{name}:", style), f" {first}")
            console.console(err=True).print(line, *rest, sep="\n")
    for step in current_call.complete(steps[:1], refused=refused):
        console.console(err=True).print(console.styled(("next:", "bold cyan"), f" {step.line}"), soft_wrap=True)


def without_repeats(hint: str | Hint, message: str) -> str:
    """Return a hint without the reasons in parentheses that ``message`` already gives.

    Several errors share a hint, which quotes its reason because only some of their messages do. A message may put other
    words between a reason's subject and its text, so the two are looked for separately.
    """

    text = str(hint)

    def is_stated(reason: str) -> bool:
        return all(part in message for part in reason.split(": "))

    def shorten(aside: re.Match[str]) -> str:
        is_in_command = text.count("`", 0, aside.start()) % 2 == 1
        if is_in_command or len(aside[1].split()) < _MIN_REPEATED_WORDS:
            return aside[0]
        return "" if all(map(is_stated, aside[1].split("; "))) else aside[0]

    return _ASIDE.sub(shorten, text)


def _commands_in(hint: str | Hint) -> list[Suggestion]:
    """Return the commands that a hint carries as values, and those that only its text names."""
    values = Hint(hint).commands
    by_argv = {value.argv: value for value in reversed(values)}
    marked = list(current_call.marked_in(str(hint)))
    if all(item.argv in by_argv for item in marked):
        return list(values)
    # Follow the text, so that no value overtakes a harmless command that the hint names before it.
    return [*(by_argv.get(item.argv, item) for item in marked), *values]
