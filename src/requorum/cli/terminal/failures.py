"""Print an error, as text or as a log event."""

from requorum.cli import log
from requorum.cli.terminal import host_options
from requorum.error_codes import ErrorCode


def print_error(code: ErrorCode, message: str, changed: str, hint: str) -> None:
    """Print what failed, what changed and what to do next to standard error."""
    from requorum.cli.terminal import console  # imported late to keep --help and --version fast

    if log.is_json():
        log.event("error", code=code, message=message, changed=changed, hint=host_options.add_to_commands(hint))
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
