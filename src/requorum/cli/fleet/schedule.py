"""``requorum fleet schedule`` and ``manifests``."""

from typing import TYPE_CHECKING, Any

import click

from requorum.base import errors
from requorum.base.shell import shellwords
from requorum.cli.fleet import options

if TYPE_CHECKING:
    from requorum.features.fleet.jobs.manifests import Skipped

_engine = click.option("--engine", type=click.Choice(["kubernetes"]), default="kubernetes", hidden=True)
"""Lets a script pass ``--engine kubernetes`` to every fleet command."""


@click.command()
@options.selection
@click.option("--remove", is_flag=True, help="Delete the schedule instead. Results and backups are kept.")
@options.management_cluster
@_engine
def schedule(remove: bool, **values: Any) -> int:
    """Schedule checks, backups and archives on Kubernetes.

    Checks and backups become CronJobs, with the periods from `every` in the fleet file. Each WAL archive that an
    inventory configures gets a Deployment. Run the command again after you change the fleet file or an inventory. If
    all clusters are selected, it also deletes the objects of clusters that have left the fleet. Exits with 3 if it
    skips an object, for example because of an invalid inventory. Any earlier version of that object is kept.

    Without a management cluster, run `requorum fleet check` and `requorum fleet backup` from cron instead, and
    `requorum fleet archive --follow` as a service.
    """
    from requorum.cli.fleet import scope
    from requorum.cli.terminal import console
    from requorum.features.fleet.jobs import namespace

    fleet, clusters = scope.select(values)
    skipped: list[str] = []
    console.print_lines(
        *namespace.apply_schedule(
            fleet, clusters, scope.target(fleet, values), remove=remove, skipped=_collect(skipped)
        )
    )
    if not remove:
        console.print_lines(f"next: {shellwords.requorum('fleet', 'status', *scope.repeated_args(values))}")
    return _finish(fleet.notes, skipped)


@click.command()
@options.selection
@options.namespace
@options.image
@click.option(
    "-o", "--output", type=click.Choice(["yaml", "json"]), default="yaml", help="The output format (default: yaml)."
)
@_engine
def manifests(output: str, **values: Any) -> int:
    """Print the fleet's Kubernetes objects, for GitOps.

    Prints the namespace, the service account with its role, the CronJobs and the archivers' Deployments. The output
    contains no secret, and the command contacts no cluster. You create the Secrets that the pods mount.

    Exits with 3 if it omits an object that cannot work, such as a backup without an ssh or S3 store.
    """
    from requorum.cli.fleet import scope
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console
    from requorum.features.fleet.jobs.manifests import everything

    fleet, clusters = scope.select(values)
    skipped: list[str] = []
    objects = everything(fleet, clusters, _collect(skipped))
    if output == "json":
        render.print_data({"apiVersion": "v1", "kind": "List", "items": objects}, output)
    else:
        for manifest in objects:
            console.print_document("---\n")
            render.print_data(manifest, output)
    return _finish(fleet.notes, skipped)


def _collect(lines: list[str]) -> "Skipped":
    return lambda task, err: lines.append(
        "; ".join(
            filter(None, [f"did not schedule the {task.operation} of {task.cluster.name}: {err.message}", err.hint])
        )
    )


def _finish(notes: tuple[str, ...], skipped: list[str]) -> int:
    """Print the fleet file's notes and the reasons for omitted objects, and return the exit code."""
    from requorum.cli.terminal import console

    for line in (*(f"note: {note}" for note in notes), *(f"warning: {reason}" for reason in skipped)):
        console.print_lines(line, err=True)
    return errors.DONE_WITH_WARNINGS if skipped else errors.DONE
