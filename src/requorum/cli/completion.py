"""What a shell offers for a word: from the state folder and the inventory's files. No host is contacted, no program run."""

import os
import shlex
from collections.abc import Iterable

import click

from requorum.errors import RequorumError
from requorum.state import remembered, state_folder


def runs(_ctx: click.Context, _param: click.Parameter, typed: str) -> list[str]:
    """The runs that are not cleaned up."""
    return _offered((path.name for path in state_folder().glob("runs/*")), typed)


def members(_ctx: click.Context, _param: click.Parameter, typed: str) -> list[str]:
    """The members of the last survey."""
    return _offered(remembered("members"), typed)


def sources(_ctx: click.Context, _param: click.Parameter, typed: str) -> list[str]:
    """The sources of the last survey."""
    return _offered(remembered("sources"), typed)


def hosts(ctx: click.Context, _param: click.Parameter, typed: str) -> list[str]:
    """The hosts of the inventory, else of the last survey; also behind a comma."""
    from requorum.inventory import find

    try:
        names = find.host_names(ctx.params.get("inventory_path"))
    except (RequorumError, OSError):
        names = remembered("hosts")
    before = typed[: typed.rfind(",") + 1]
    return _offered((before + name for name in names), typed)


def _offered(names: Iterable[str], typed: str) -> list[str]:
    """Names come from hosts, and bash puts them on the command line as they are."""
    quote = shlex.quote if os.environ.get("_REQUORUM_COMPLETE") == "bash_complete" else str
    return [quote(name) for name in sorted(names) if name.startswith(typed) and name.isprintable()]
