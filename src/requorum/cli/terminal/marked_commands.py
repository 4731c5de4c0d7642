"""Find the commands that a message suggests, so that each can be completed and printed in one piece.

No prose is interpreted. A command must be marked in one of two ways:

- It is enclosed in backticks.
- It is a requorum command that starts its line, or follows a label, a prompt or a runbook's host. It ends with the
  line, or at two spaces, a comment or a shell operator.
"""

import re
from dataclasses import dataclass

import click

from requorum.cli.registry import cli

PLACEHOLDERS = {"A,B,C", "COMMAND", "DATA-DIR", "DIR", "FILE", "HOST", "ID", "INVENTORY", "N", "NAME", "RUN", "TIME"}
"""Words that the operator replaces with a value. Each may be followed by an ellipsis."""
_PROGRAMS = (
    "ansible-inventory|ansible-playbook|chattr|chmod|chown|cp|crictl|ctr|docker|etcd|etcdctl|etcdutl|journalctl|kill|"
    "kubeadm|kubectl|ln|mkdir|mount|mv|nerdctl|nohup|podman|requorum|rm|scp|setsid|ssh|ssh-add|ssh-keygen|sudo|systemctl|umount"
)
_PREFIX = r"(?:[A-Z_0-9]+=\S+\s)*(?:/[\w./-]*/)?"
_WORD = r"""(?!#)(?:'[^']*'|"[^"]*"|\\.|[^\s'"`\\])+"""
_COMMAND = re.compile(
    rf"`(?P<quoted>{_PREFIX}(?P<program>{_PROGRAMS})(?: {_WORD})+)`"
    rf"|^\s*(?:\$ |\[\S+\] |[a-z ]+: +)?"
    rf"(?P<line>{_PREFIX}requorum (?P<name>[a-z-]+)(?: (?![&|;>]){_WORD})*)(?=$| [ #&|;>])"
)


@dataclass(frozen=True, slots=True)
class Marked:
    """A command at ``message[start:end]``."""

    program: str
    start: int
    end: int


def find(message: str) -> list[Marked]:
    """Return the commands in one line of a message, in order."""
    return [
        Marked(match["program"] or "requorum", *match.span("quoted" if match["quoted"] else "line"))
        for match in _COMMAND.finditer(message)
        if match["quoted"] or match["name"] in cli.list_commands(click.Context(cli))
    ]


def end_of_options(command: str) -> int:
    """Return the offset in a command at which more options can be inserted."""
    return next((word.start() - 1 for word in re.finditer(_WORD, command) if word[0] == "--"), len(command))
