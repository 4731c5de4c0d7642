"""Get the operator's confirmation, from a prompt or from ``--yes --confirm NAME``."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import click

from requorum.cli import log
from requorum.cli.terminal import shown
from requorum.hosts import interrupts

if TYPE_CHECKING:
    from requorum.operations.operator import Operator

MAX_ATTEMPTS = 3
F = TypeVar("F", bound=Callable[..., Any])


def options(func: F) -> F:
    """Add ``--yes`` and ``--confirm`` to a command that acts on one inventory."""
    return options_for(
        "The name of the cluster that --yes applies to, as shown in the plan or prompt. It consists of "
        "the inventory's name and the first eight hex digits of the cluster ID. With --cluster all, "
        "separate the names with commas."
    )(func)


def options_for(name_help: str) -> Callable[[F], F]:
    """Return a decorator that adds ``--yes``, and ``--confirm`` with this help text."""
    yes = click.option(
        "--yes",
        is_flag=True,
        help="Skip the confirmation prompts, for example when there is no terminal. Requires --confirm.",
    )
    name = click.option("--confirm", default="", metavar="NAME", help=name_help)
    return lambda func: yes(name(func))


def make_operator(yes: bool, confirm: str, output: str = "json", *, explain: bool = False) -> Operator:
    """Return an Operator that prompts and shows progress on this terminal.

    The plan is printed only if the output format is a table and ``yes`` is false.
    """
    from requorum.cli.render import recovery as render_recovery
    from requorum.cli.render.progress import JsonProgress, TextProgress
    from requorum.operations.operator import Operator

    wide = output == "wide"
    show_plan = output in ("table", "wide") and not yes
    return Operator(
        yes=yes,
        brief=shown.is_guided(),
        confirm=confirm,
        attended=sys.stdin.isatty(),
        ask=ask_name,
        ask_any=ask_any_name,
        agree=ask_to_begin,
        offer=ask_yes_or_no,
        tell=_tell,
        ask_yes_no=ask_yes_no,
        show=(lambda planned: render_recovery.print_plan(planned, wide=wide, explain=explain))
        if show_plan
        else (lambda _planned: None),
        watch=JsonProgress if log.is_json() else TextProgress,
    )


def ask_to_begin(text: str, name: str) -> bool:
    """Print ``text``, and return whether the operator agrees to begin by typing "yes" or the cluster name."""
    from requorum.cli.terminal import console

    console.console(err=True).print("", *text.split("\n"), sep="\n")
    for _ in range(MAX_ATTEMPTS):
        answer = click.prompt("Begin the recovery? [y/N]", err=True, default="n", show_default=False).strip()
        if answer == name or answer.lower() in ("y", "yes"):
            return True
        if answer.lower() in ("n", "no"):
            break
    return False


def ask_yes_no(question: str) -> bool:
    """Return whether the operator says yes. Enter means no."""
    from requorum.cli.terminal import console

    return click.confirm(console.printable(question), err=True)


def ask_yes_or_no(text: str, question: str) -> bool:
    """Print ``text``, and return whether the operator answers ``question`` with yes. Enter and Ctrl-C mean no."""
    from requorum.cli.terminal import console

    console.console(err=True).print("", *text.split("\n"), sep="\n")
    try:
        with interrupts.prompting():
            return click.confirm(question, err=True)
    except click.Abort:
        return False


def _tell(text: str) -> None:
    from requorum.cli.terminal import console

    console.print_lines(text, err=True)


def ask_name(text: str, name: str) -> bool:
    """Print ``text``, and return whether the operator types the cluster name. Prompt again after a typo."""
    return ask_any_name(text, (name,))


def ask_any_name(text: str, names: Sequence[str], noun: str = "cluster") -> bool:
    """Print ``text``, and return whether the operator types one of ``names``. The prompt asks for ``names[0]``."""
    from requorum.cli.terminal import console as terminal_console

    terminal_console.console(err=True).print("", *text.split("\n"), sep="\n")
    try:
        question = terminal_console.printable(f"Type the {noun}'s name ({names[0]}) to continue")
        for remaining in reversed(range(MAX_ATTEMPTS)):
            with interrupts.prompting():
                answer = click.prompt(question, err=True, default="", show_default=False).strip()
            if answer in ("", *names):
                return bool(answer)
            advice = "; try again, or press Enter to cancel" if remaining else ""
            terminal_console.print_lines(f"{answer!r} is not the {noun}'s name{advice}", err=True)
    except click.Abort:
        return False
    return False
