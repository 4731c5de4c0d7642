"""Shell completion callbacks. They only read the state directory and inventory files, and never contact a host."""

import os
import shlex
from collections.abc import Iterable
from typing import TYPE_CHECKING

import click

from requorum.base.errors import RequorumError
from requorum.base.runtime.state import cache_names, cached_names, state_directory

if TYPE_CHECKING:
    from requorum.features.fleet.model import Cluster
    from requorum.survey.evidence.model import Survey
    from requorum.verdict.model import Verdict


def runs(_ctx: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    """Complete the IDs of runs that have not been cleaned up."""
    return _matching((path.name for path in state_directory().glob("runs/*")), prefix)


def members(_ctx: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    """Complete member names from the last survey."""
    return _matching(cached_names("members"), prefix)


def sources(_ctx: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    """Complete the IDs of the recovery sources that the last survey found."""
    return _matching(cached_names("sources"), prefix)


def hosts(ctx: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    """Complete the last host name in a comma-separated list, using the inventory or else the last survey."""
    from requorum.inventory import find

    try:
        names = find.host_names(ctx.params.get("inventory_path"))
    except (RequorumError, OSError):
        names = cached_names("hosts")
    before = prefix[: prefix.rfind(",") + 1]
    return _matching((before + name for name in names), prefix)


def clusters(ctx: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    """Complete cluster names from the fleet file."""
    return _matching((cluster.name for cluster in _fleet_clusters(ctx)), prefix)


def labels(ctx: click.Context, _param: click.Parameter, prefix: str) -> list[str]:
    """Complete ``KEY=VALUE`` selectors from the fleet file."""
    pairs = {f"{key}={value}" for cluster in _fleet_clusters(ctx) for key, value in cluster.labels.items()}
    return _matching(pairs, prefix)


def _fleet_clusters(ctx: click.Context) -> "tuple[Cluster, ...]":
    from requorum.features.fleet.definition import fleet_file

    try:
        return fleet_file.load(ctx.params.get("fleet_path")).clusters
    except (RequorumError, OSError):
        return ()


def _matching(names: Iterable[str], prefix: str) -> list[str]:
    """Return the printable names that start with ``prefix``.

    The names come from hosts and are untrusted. They are quoted for bash, which inserts completions verbatim.
    """
    quote = shlex.quote if os.environ.get("_REQUORUM_COMPLETE") == "bash_complete" else str
    return [quote(name) for name in sorted(names) if name.startswith(prefix) and name.isprintable()]


def save(survey: "Survey", verdict: "Verdict") -> None:
    """Save the host names, member names and source IDs to complete."""
    cache_names(
        {
            "hosts": [host.name for host in survey.hosts],
            "members": [member.name for member in survey.members],
            "sources": [source.id for source in verdict.sources],
        }
    )
