"""Put the guide's questions to the operator."""

import os
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

import click

from requorum.base.errors import UsageError
from requorum.cli import confirm, options
from requorum.cli.terminal import console
from requorum.inventory import find, kit_file
from requorum.operations.hosts import HostSelection
from requorum.plans.guidance.actions import ENTER, YES, Answers, Ask, Fix, Wait, after_kit, after_text

_STOP = "stop"


def say(*lines: str) -> None:
    """Print the lines that are not empty."""
    for line in filter(None, lines):
        console.console(err=True).print(line)


def ask_yes_no(question: str) -> bool:
    """Return whether the operator says yes. Enter means no."""
    return click.confirm(console.printable(question), err=True)


def _ask(question: str) -> str:
    return str(click.prompt(console.printable(question), err=True, default="", show_default=False)).strip()


def ask_for_hosts(where: HostSelection) -> HostSelection:
    """Return the selection, after asking where etcd runs if nothing says so. Raises UsageError without an answer."""
    if where.given or any(Path(name).is_file() for name in find.DEFAULT_FILES):
        return where
    say(
        "Where does etcd run? Enter the path to an inventory (Kubespray or requorum) or a recovery kit, or a list of "
        "hosts such as cp1,cp2,cp3."
    )
    for _ in range(confirm.MAX_ATTEMPTS):
        answer = _ask("Inventory or hosts")
        if not answer:
            break
        path = Path(os.path.expanduser(answer))
        if _is_kit(path):
            selection = replace(where, kit=path)
        elif "/" in answer or path.exists() or path.suffix in (".yaml", ".yml", ".ini"):
            selection = replace(where, inventory_path=path, typed=True)
        else:
            selection = replace(where, hosts=",".join(answer.replace(",", " ").split()))
        try:
            if selection.kit:
                options.open_kit(selection.kit)
            selection.inventory()
        except UsageError as err:
            say(err.message)
        else:
            return selection
    raise UsageError(
        "no inventory or hosts were specified",
        hint="pass `-i FILE`, `--hosts A,B,C`, `--statefulset NAMESPACE/NAME` or `--compose FILE`",
    )


def reply_to(ask: Ask, answers: Answers) -> Answers | None:
    """Ask a question. Return the answers after the reply, or None if the operator stops."""
    if ask.is_yes_no:
        return ask.replies.get(YES if ask_yes_no(ask.question) else ENTER)
    for _ in range(confirm.MAX_ATTEMPTS):
        reply = _ask(ask.question)
        if reply == ENTER or reply.lower() in ask.replies:
            return ask.replies.get(reply.lower())
        if reply.lower() == _STOP:
            return None
        if ask.topic in ("backup", "key") and _is_kit(path := Path(os.path.expanduser(reply))):
            try:
                options.open_kit(path)
            except UsageError as err:
                say(err.message)
                continue
            return after_kit(answers, str(path))
        if after := after_text(ask, answers, os.path.expanduser(reply)):
            return after
        say(f"Type one of: {', '.join(filter(None, ask.replies))}.")
    return None


def _is_kit(path: Path) -> bool:
    return os.path.isfile(path) and kit_file.is_kit(path)


def wait_for(action: Fix | Wait) -> Answers | None:
    """Wait until the operator has done a fix, or takes a way past it. Return None if the operator stops."""
    replies = {ENTER: action.done, **{way.word: way.answers.after_command(()) for way in action.ways}}
    reply = _ask_to_look_again(replies)
    return None if reply is None else replies[reply]


def wants_another_look() -> bool:
    """Wait until the operator presses Enter. Return False if the operator stops."""
    return _ask_to_look_again([ENTER]) is not None


def _ask_to_look_again(words: Collection[str]) -> str | None:
    for _ in range(confirm.MAX_ATTEMPTS):
        reply = _ask(f'Press Enter to look again, or type "{_STOP}"').lower().strip('"')
        if reply in words:
            return reply
        if reply == _STOP:
            break
        say(f"Press Enter, or type one of: {', '.join(filter(None, (*words, _STOP)))}.")
    return None
