"""``requorum on-call``: for somebody who has never seen this program."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from requorum.cli import options
from requorum.errors import Refused

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command("on-call")
@options.where
def on_call(where: HostSelection) -> int:
    """Walk through survey, decision, recovery and proof, one question at a time.

    Each answer shows the command that does the same. Nothing is changed before you say so, and Enter alone is always the careful
    answer.
    """
    from requorum.cli import wizard

    if not sys.stdin.isatty():
        raise Refused(
            "stdin is not a terminal, so nobody can be asked",
            code="no-terminal",
            hint="requorum survey says what to type",
        )
    return wizard.walk(where)
