"""The options that the backup commands share."""

from pathlib import Path
from typing import Any

import click

from requorum.cli.options import F


class _StoreUrl(click.types.StringParamType):
    envvar_list_splitter = ","  # click would split a path at its spaces

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        from requorum.inventory.backups import parse_store

        try:
            parse_store(value, Path.cwd())  # reject a URL with credentials before a suggestion repeats it
        except ValueError as err:
            self.fail(str(err), param, ctx)
        return str(value)


def stores(func: F) -> F:
    """Add ``--store`` to a command."""
    return click.option(
        "--store",
        "stores",
        type=_StoreUrl(),
        metavar="URL",
        multiple=True,
        help="A backup store: a directory, HOST:/PATH or s3://BUCKET/PREFIX. Can be repeated (default: the "
        "inventory's stores, or else a directory on this machine).",
    )(func)
