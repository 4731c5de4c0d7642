"""The operator's consent on a terminal: the cluster's name, typed, or --yes with --confirm NAME."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import click

from requorum.cli import log

if TYPE_CHECKING:
    from requorum.operations.operator import Operator

TRIES = 3
F = TypeVar("F", bound=Callable[..., Any])


def options(func: F) -> F:
    """``--yes`` and ``--confirm``."""
    name = click.option("--confirm", default="", metavar="NAME", help="The cluster's name, as the plan prints it.")
    return click.option("--yes", is_flag=True, help="Do not ask; needs --confirm.")(name(func))


def operator(yes: bool, confirm: str, output: str = "json", *, explain: bool = False) -> Operator:
    """Whoever sits at this terminal; what will be done is shown where the answer is for people, and they are
    asked."""
    from requorum.cli.render import recovery as render_recovery
    from requorum.cli.render.progress import Logged, Shown
    from requorum.operations.operator import Operator

    wide = output == "wide"
    shown = output in ("table", "wide") and not yes
    return Operator(
        yes=yes,
        confirm=confirm,
        attended=sys.stdin.isatty(),
        ask=typed,
        ask_any=typed_any,
        agree=agreed,
        show=(lambda planned: render_recovery.planned(planned, wide=wide, explain=explain))
        if shown
        else (lambda _planned: None),
        watch=Logged if log.is_json() else Shown,
    )


def agreed(text: str, name: str) -> bool:
    """Show what will be stopped, and whether the operator says yes; the cluster's name means the same."""
    from requorum.cli.terminal import console

    console.console(err=True).print("", *text.split("\n"), sep="\n")
    for _ in range(TRIES):
        answer = click.prompt("Begin the recovery? [y/N]", err=True, default="n", show_default=False).strip()
        if answer == name or answer.lower() in ("y", "yes"):
            return True
        if answer.lower() in ("n", "no"):
            break
    return False


def typed(text: str, name: str) -> bool:
    """Show what will happen, and whether the operator types the cluster's name; who mistypes it is asked again."""
    return typed_any(text, (name,))


def typed_any(text: str, names: Sequence[str]) -> bool:
    """Ask as :func:`typed` does for the first name, and accept any of them."""
    from requorum.cli.terminal import console as terminal_console

    terminal_console.console(err=True).print("", *text.split("\n"), sep="\n")
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        question = terminal_console.printable(f"Type the cluster's name ({names[0]}) to go on")
        for _ in range(TRIES):
            answer = click.prompt(question, err=True, default="", show_default=False).strip()
            if answer in ("", *names):
                return bool(answer)
            terminal_console.say(f"{answer!r} is not its name; to stop here, press Enter alone", err=True)
    except click.Abort:
        return False
    finally:
        signal.signal(signal.SIGINT, before)
    return False
