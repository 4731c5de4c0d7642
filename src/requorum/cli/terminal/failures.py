"""Print an error, as text or as a log event."""

from collections.abc import Sequence
from dataclasses import asdict

from requorum.cli import log
from requorum.cli.terminal import current_call
from requorum.errors import Refused, RequorumError
from requorum.messages.error_codes import ErrorCode
from requorum.messages.hint import Hint
from requorum.messages.suggestion import KEY_NEEDED, Suggestion, suggest


def print_failure(err: RequorumError) -> None:
    """Print an error. If it only lacks a key or a store, ask for that before anything that its hint offers."""
    steps = err.leading
    if not steps and err.needs == "key" and (again := current_call.again(*KEY_NEEDED)):
        steps = (suggest(*again, needs="key"),)
    elif not steps and err.code == "store-not-read":
        steps = (suggest("backup", "list", needs="store"),)
    print_error(err.code, err.message, err.changed, err.advice, steps, refused=isinstance(err, Refused))


def print_error(
    code: ErrorCode, message: str, changed: str, hint: str, steps: Sequence[Suggestion] = (), *, refused: bool = False
) -> None:
    """Print what failed, what changed and what to do next to standard error. ``steps`` come before those in the hint."""
    from requorum.cli.terminal import console  # imported late to keep --help and --version fast

    if log.is_json():
        found = current_call.complete([*steps, *_commands_in(hint)], refused=refused)
        hint = current_call.add_to_commands(str(hint))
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


def _commands_in(hint: str) -> list[Suggestion]:
    """Return the commands that a hint carries as values, and those that only its text names."""
    values = Hint(hint).commands
    by_argv = {value.argv: value for value in reversed(values)}
    marked = list(current_call.marked_in(hint))
    if all(item.argv in by_argv for item in marked):
        return list(values)
    # Follow the text, so that no value overtakes a harmless command that the hint names before it.
    return [*(by_argv.get(item.argv, item) for item in marked), *values]
