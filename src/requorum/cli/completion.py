"""Shell completion callbacks. They only read the state directory and inventory files, and never contact a host."""

import os
import shlex
from collections.abc import Iterable

import click

from requorum.errors import RequorumError
from requorum.state import remembered, state_folder


def runs(_ctx: click.Context, _param: click.Parameter, typed: str) -> list[str]:
    """Complete the names of runs that have not been cleaned up."""
    return _offered((path.name for path in state_folder().glob("runs/*")), typed)


def members(_ctx: click.Context, _param: click.Parameter, typed: str) -> list[str]:
    """Complete member names from the last survey."""
    return _offered(remembered("members"), typed)


def sources(_ctx: click.Context, _param: click.Parameter, typed: str) -> list[str]:
    """Complete source IDs from the last survey."""
    return _offered(remembered("sources"), typed)


def hosts(ctx: click.Context, _param: click.Parameter, typed: str) -> list[str]:
    """Complete the last host name in a comma-separated list, using the inventory or else the last survey."""
    from requorum.inventory import find

    try:
        names = find.host_names(ctx.params.get("inventory_path"))
    except (RequorumError, OSError):
        names = remembered("hosts")
    before = typed[: typed.rfind(",") + 1]
    return _offered((before + name for name in names), typed)


def _offered(names: Iterable[str], prefix: str) -> list[str]:
    """Return the printable names that start with ``prefix``.

    The names come from hosts and are untrusted. They are quoted for bash, which inserts completions verbatim.
    """
    quote = shlex.quote if os.environ.get("_REQUORUM_COMPLETE") == "bash_complete" else str
    return [quote(name) for name in sorted(names) if name.startswith(prefix) and name.isprintable()]
