"""``requorum diff``, ``history`` and ``extract``: look at the objects in any copy of the data."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from requorum.base import errors
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.features.objects.commands.opening import Inputs
    from requorum.features.objects.reports import Diff, Extraction, ObjectHistory
    from requorum.features.objects.selection import Selector

_SOURCES = """A source is a data dir, db or snapshot (a local path or HOST:/PATH), a stored backup's ID or `latest`, a
member's name, a source ID from `requorum survey`, or `live` for the running cluster. Sources are only read.
`latest` includes the WAL archive, and `latest@TIME` is its state at a time.

As in kubectl, objects can also be named as `deploy web`, `deploy,svc` or `all`. An etcd key works too."""

_show_secrets = click.option("--show-secrets", is_flag=True, help="Print the values of Secrets.")
_wal_dir = click.option(
    "--wal-dir", default="", metavar="DIR", help="The source's WAL, if it is kept elsewhere: a path or HOST:/PATH."
)


def _point_to_extract(_ctx: click.Context, _param: click.Parameter, value: str | None) -> None:
    if value is not None:
        raise errors.UsageError("history has no --at", hint="use `--since TIME`, or `extract` in place of `history`")


def _shared(func: Callable[..., int]) -> Callable[..., int]:
    """Add the shared options. The command receives ``selector`` and ``inputs``."""

    @functools.wraps(func)
    def wrapped(**kwargs: Any) -> int:
        from requorum.features.objects.commands.opening import Inputs
        from requorum.features.objects.selection import Selector

        target, more, namespace, prefix, labels = map(kwargs.pop, ("target", "more", "namespace", "prefix", "labels"))
        if "" in (target, *more, namespace, prefix, *labels):  # an unset shell variable must not select everything
            raise errors.UsageError("the object, namespace or prefix is empty", hint="give it a value, or omit it")
        namespace = None if kwargs.pop("all_namespaces") else namespace
        selector = Selector(target or "", namespace or "", prefix or "", more, labels)
        given = {name: kwargs.pop(name) for name in ("where", "snapshots", "survey_dirs", "encryption_config")}
        inputs = Inputs(wal_dir=kwargs.pop("wal_dir", ""), **given)
        return func(selector=selector, inputs=inputs, **kwargs)

    command: Callable[..., int] = options.cluster_selection(options.stores(wrapped))
    for option in (
        click.option(
            "--survey-dir",
            "survey_dirs",
            type=click.Path(path_type=Path, exists=True),
            metavar="DIR",
            multiple=True,
            help="For a survey source ID, survey this copied data dir instead of the hosts. Can be repeated.",
        ),
        click.option(
            "--snapshot",
            "snapshots",
            metavar="FILE",
            multiple=True,
            help="An older backup (a file, an ID or `latest`) that supplies past values. For a survey source ID, a "
            "backup to survey. Can be repeated.",
        ),
        click.option(
            "--encryption-config",
            type=click.Path(path_type=Path),
            metavar="FILE",
            help="The API server's EncryptionConfiguration, for data encrypted at rest. KMS is not supported.",
        ),
        click.option("--prefix", metavar="KEY", help="Select the etcd keys that start with this."),
        click.option("-n", "--namespace", metavar="NAME", help="Select this namespace and the objects in it."),
        click.option("-A", "--all-namespaces", is_flag=True, help="Select every namespace, which is the default."),
        click.option(
            "-l",
            "--selector",
            "labels",
            multiple=True,
            metavar="SELECTOR",
            help="Select objects by label, as in kubectl.",
        ),
        click.argument("more", metavar="[NAME]...", nargs=-1),
        click.argument("target", metavar="[KIND/NAME]", required=False),
    ):
        command = option(command)
    return command


@click.command(epilog=_SOURCES)
@click.argument("a")
@click.argument("b")
@click.option("-p", "--unified", is_flag=True, help="Also show a unified diff of each object, without managedFields.")
@_show_secrets
@_shared
@options.output()
def diff(a: str, b: str, selector: Selector, inputs: Inputs, unified: bool, show_secrets: bool, output: str) -> int:
    """List the objects that are created, changed and deleted from source A to source B.

    Differences do not affect the exit code. It is 3 if something could not be read.
    """
    from requorum.cli.render import objects as render
    from requorum.features.objects.commands import queries

    report = queries.diff(a, b, selector, inputs, unified=unified, show_secrets=show_secrets)
    return _finish(report, output, render.diff_rows(report))


@click.command(epilog=_SOURCES)
@click.argument("source")
@click.option("--deleted", is_flag=True, help="List bursts of deletions, with the revision just before each.")
@click.option(
    "--since", callback=options.parse_time, metavar="TIME", help="Omit what is known to be older, such as 30m or 03:14."
)
@click.option("--at", hidden=True, expose_value=False, callback=_point_to_extract)
@_wal_dir
@_shared
@options.output()
def history(source: str, selector: Selector, inputs: Inputs, deleted: bool, since: float | None, output: str) -> int:
    """List the versions and deletions that survive in SOURCE, and how far back they reach.

    The WAL usually reaches further back than the last compaction. No values are printed. Times come from the
    timestamps in Kubernetes objects. If only the db of `live` has a deleted value, a private snapshot is kept.
    """
    from requorum.cli.render import objects as render
    from requorum.features.objects.commands import queries

    limit = None if output == "wide" or options.is_machine_readable(output) else render.MAX_VERSIONS
    report = queries.history(source, selector, inputs, deleted=deleted, since=since, limit=limit)
    advice = (
        "to print the newest burst as YAML, repeat this command with `extract` in place of `history`; "
        "add `--at REVISION` for everything deleted since that revision"
    )
    notes = [*report.notes, advice] if report.bursts and not options.is_machine_readable(output) else report.notes
    return _finish(report, output, render.history_rows(report, deleted=deleted, wide=output == "wide"), notes)


@click.command(epilog=_SOURCES)
@click.argument("source")
@click.option(
    "--at",
    callback=options.parse_point,
    metavar="REVISION|TIME",
    help="Print the objects as they were at this revision, or at a time such as 30m, 03:14 or 2026-01-31T03:14:07Z.",
)
@click.option(
    "--deleted",
    is_flag=True,
    help="Print what the newest burst of deletions removed or, with --at, what was deleted after that revision. "
    "Objects that exist again are left out.",
)
@_show_secrets
@_wal_dir
@_shared
@click.option(
    "-o",
    "--output",
    type=click.Choice(["yaml", "json"]),
    default="yaml",
    help="Print YAML for kubectl (the default), or a JSON report.",
)
def extract(
    source: str, selector: Selector, inputs: Inputs, at: Any, deleted: bool, show_secrets: bool, output: str
) -> int:
    """Print objects from SOURCE as YAML that `kubectl apply` accepts. Nothing is written to a cluster.

    Secrets are included only with --show-secrets. What is left out or unreadable is reported on standard error. The
    exit code is then 3, unless only generated objects, such as Events and a Deployment's Pods, are left out.
    """
    from requorum.cli.render import objects as render
    from requorum.features.objects.commands import queries

    if isinstance(at, int) and at <= 0:
        raise errors.UsageError("--at: a revision is at least 1")
    revision, time = (at, None) if isinstance(at, int) else (None, at)
    report = queries.extract(
        source, selector, inputs, at=revision, at_time=time, deleted=deleted, show_secrets=show_secrets
    )
    return _finish(report, "table" if output == "yaml" else output, render.manifest_rows(report), report.notes)


def _finish(
    report: Diff | ObjectHistory | Extraction, output: str, rows: Iterable[str], notes: Sequence[str] = ()
) -> int:
    from requorum.cli.render import common, objects
    from requorum.cli.terminal import console

    if options.is_machine_readable(output):
        common.print_data(report, output)
    else:
        objects.print_rows(rows)
    sys.stdout.flush()
    if messages := [*(f"note: {note}" for note in notes), *(f"warning: {text}" for text in report.warnings)]:
        console.print_lines(*messages, err=True)
    return errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE
