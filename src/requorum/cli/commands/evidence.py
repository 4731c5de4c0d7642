"""``requorum evidence``: everything that a post-mortem needs of a run, in one file, and nothing secret."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.run
@options.where
@click.option(
    "--save",
    type=click.Path(path_type=Path, dir_okay=False),
    default=None,
    help="The file to write (default: requorum-RUN.tar.gz).",
)
def evidence(run: str, where: HostSelection, save: Path | None) -> int:
    """Pack the plan, journal, survey and logs of a run into one file for a post-mortem. It holds no secrets."""
    from requorum.cli.terminal import console
    from requorum.operations import evidence as operation

    collected = operation.collect(run, where, save or Path(f"requorum-{run}.tar.gz"))
    console.console().print(f"{collected.path}: {collected.files} files")
    for text in collected.missing:
        console.console().print(f"missing: {text}")
    return errors.DONE_WITH_WARNINGS if collected.missing else errors.DONE
