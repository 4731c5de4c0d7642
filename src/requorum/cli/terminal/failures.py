"""Print an error, as text or as a log event."""

from collections.abc import Sequence
from dataclasses import asdict

from requorum.cli import log
from requorum.cli.terminal import current_call
from requorum.errors import Refused, RequorumError
from requorum.messages.error_codes import ErrorCode
from requorum.messages.suggestion import KEY_NEEDED, Suggestion, suggest


def print_failure(err: RequorumError) -> None:
    """Print an error. If it only lacks a key or a store, ask for that before anything that its hint offers."""
    steps = err.next
    if not steps and err.needs == "key" and (again := current_call.again(*KEY_NEEDED)):
        steps = (suggest(*again, needs="key"),)
    elif not steps and err.code == "store-not-read":
        steps = (suggest("backup", "list", needs="store"),)
    print_error(err.code, err.message, err.changed, err.hint, steps, refused=isinstance(err, Refused))


def print_error(
    code: ErrorCode, message: str, changed: str, hint: str, steps: Sequence[Suggestion] = (), *, refused: bool = False
) -> None:
    """Print what failed, what changed and what to do next to standard error. ``steps`` come before those in the hint."""
    from requorum.cli.terminal import console  # imported late to keep --help and --version fast

    if log.is_json():
        found = current_call.complete([*steps, *current_call.marked_in(hint)], refused=refused)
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
