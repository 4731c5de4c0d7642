"""``requorum evidence``: archive a run's records for a post-mortem."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.run
@options.cluster_selection
@click.option(
    "--save",
    type=click.Path(path_type=Path, dir_okay=False),
    default=None,
    help="Write the archive to this file (default: requorum-RUN.tar.gz).",
)
def evidence(run: str, where: HostSelection, save: Path | None) -> int:
    """Archive the records of RUN for a post-mortem.

    The archive contains the plan, the survey, the journals from this machine and the hosts, the last lines of etcd's
    server log, and the current state. It contains no etcd keys or values, certificates or private keys.

    Exits with 3 if some of a host's records are missing.
    """
    from requorum.cli.terminal import console
    from requorum.operations import evidence as operation

    collected = operation.collect(run, where, save or Path(f"requorum-{run}.tar.gz"))
    console.console().print(f"{collected.path}: {collected.files} files")
    for text in collected.missing:
        console.console().print(f"missing: {text}")
    return errors.DONE_WITH_WARNINGS if collected.missing else errors.DONE
