"""``requorum inspect``: any file of etcd's, explained offline."""

from pathlib import Path

import click

from requorum import errors
from requorum.cli import options


@click.command()
@click.argument("path", type=click.Path(path_type=Path))
@click.option("--verify", is_flag=True, help="Read everything: hash, counts, gaps, records, checksums.")
@options.output()
def inspect(path: Path, verify: bool, output: str) -> int:
    """Explain a data dir, a db, a saved snapshot, a WAL (file or folder) or a .snap file. Only reads.

    Exits with 3 if it finds damage.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import inspect as render_inspect
    from requorum.operations import inspect as operation

    answer = operation.inspect(path, verify=verify)
    if options.for_programs(output):
        render.data(answer, output)
    else:
        render_inspect.inspection(answer, verify=verify)
    return errors.DONE_WITH_WARNINGS if answer["damage"] else errors.DONE
