"""``requorum inspect``: describe an etcd file or data dir offline."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@click.argument("path", type=click.Path(path_type=Path))
@click.option(
    "--verify",
    is_flag=True,
    help="Read the files in full: compute the hash, count the keys, and check for gaps, invalid records and bad "
    "checksums.",
)
@options.input_places
@options.output()
def inspect(path: Path, verify: bool, where: HostSelection, output: str) -> int:
    """Describe an etcd file or directory, and report any damage found.

    PATH is a data dir, a db, a saved snapshot, a WAL file or directory, or a .snap file. A snapshot or data dir can
    be compressed, archived or encrypted with age. PATH can also be HOST:/PATH, `latest` or a stored backup's ID.
    The command changes nothing and does not need a running etcd.

    Exits with 3 if it finds damage.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import inspect as render_inspect
    from requorum.operations import inspect as operation

    report = operation.inspect(path, verify=verify, where=where)
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        render_inspect.print_inspection(report, verify=verify)
    return errors.DONE_WITH_WARNINGS if report["damage"] else errors.DONE
