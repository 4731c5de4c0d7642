"""``requorum rebuild``: build a snapshot from copied data dirs."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import options
from requorum.deployments.distributions.model import TITLES

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.reports.rebuild import DistributionRestore, RebuildResult


@click.command()
@click.argument("dirs", nargs=-1, type=click.Path(path_type=Path))
@options.snapshot_target("For OpenShift, it is a directory.")
@click.option(
    "--for",
    "distribution",
    type=click.Choice([*TITLES], case_sensitive=False),
    help="Write the snapshot in this distribution's backup format, with the revision bump built in, and print the "
    "commands that restore it.",
)
@click.option(
    "--distribution-dir",
    default="",
    metavar="DIR",
    help="The top directory of k3s, RKE2 or k0s on the servers, for the printed commands (default: the one recorded in "
    "the data, or else the standard one).",
)
@click.option(
    "--wal-dir",
    "wal_dirs",
    multiple=True,
    type=click.Path(path_type=Path),
    help="The WAL directory, if it is separate from the data dir. Repeat the option for each data dir, in the "
    "same order as DIRS.",
)
@options.source
@options.snapshots
@options.input_places
@options.seen_revision
@options.report_format
def rebuild(
    dirs: tuple[Path, ...],
    target: Path,
    distribution: str | None,
    distribution_dir: str,
    wal_dirs: tuple[Path, ...],
    source: str,
    snapshots: tuple[str, ...],
    where: HostSelection,
    seen_revision: int,
    how: str,
) -> int:
    """Build the most complete snapshot possible from copies of the members' data dirs.

    A temporary etcd replays the WAL onto a copy of the db; DIRS are not modified. Restore the result with `etcdutl
    snapshot restore`, adding any flags that the report shows. The snapshot passes etcdutl's hash check.

    DIRS can also be backups, WAL directories, HOST:/PATH, `latest`, a stored backup's ID, or copies of the top
    directory of k3s, RKE2 or k0s. With --store, the best stored backups are considered too.

    Exits with 3 if more writes may be lost than the report states, or if you chose a recovery source other than the
    best one. Without --source, exits with 4 and writes nothing if the snapshot would lack key-value records that are in
    another trusted db.
    """
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console
    from requorum.operations import rebuild as operation
    from requorum.operations.support import unused_snapshots

    rebuilt = operation.rebuild(
        dirs,
        target,
        where.etcd_dir,
        wal_dirs=wal_dirs,
        source=source,
        snapshots=snapshots,
        seen_revision=seen_revision,
        distribution=distribution or "",
        distribution_dir=distribution_dir,
        where=where,
    )
    if how != "table":
        render.print_data(rebuilt.report, how)
    else:
        _print_report(rebuilt)
    named = [*snapshots, *map(str, (*dirs, *wal_dirs))]
    for note in unused_snapshots.notes(named, rebuilt.judged.survey, rebuilt.judged.verdict, rebuilt.report.source):
        console.print_lines(note, err=True)
    return errors.DONE_WITH_WARNINGS if rebuilt.report.warnings else errors.DONE


def _print_report(rebuilt: RebuildResult) -> None:
    """Print the survey, the details of the new snapshot, and how many writes a restore would lose."""
    from requorum.base.messages.long_lists import grouped_warnings
    from requorum.base.messages.reasons import reasons_of
    from requorum.cli.render import common as render
    from requorum.cli.render.verdict import print_verdict
    from requorum.cli.terminal import console
    from requorum.plans import authentication
    from requorum.verdict.explain.rolled_back import full_loss_text
    from requorum.verdict.explain.text import describe_source

    verdict = rebuilt.judged.verdict
    chosen = verdict.kind == "undecided" or rebuilt.report.source != verdict.source
    print_verdict(rebuilt.judged.survey, verdict, excluded_rules=False, named=rebuilt.report.source if chosen else None)
    screen, source, snapshot = console.console(), rebuilt.report.source, rebuilt.report.snapshot
    screen.print(
        "",
        f"{snapshot.path}: {render.format_size(snapshot.size)}, revision {snapshot.revision}, "
        f"etcdutl hash {snapshot.hash}, sha256 {snapshot.sha256}",
        f"built from {describe_source(source)}: {full_loss_text(rebuilt.judged.survey, source)}",
        sep="\n",
        soft_wrap=True,
    )
    if rebuilt.report.audit.agree:
        names = ", ".join(rebuilt.report.audit.agree)
        screen.print(
            f"the snapshot was compared with the data on {names}: up to the snapshot's revision, every record in "
            "that data is also in the snapshot"
        )
    restore = rebuilt.report.restore
    if source.bump and not restore:
        screen.print(
            f"restore the snapshot with `--bump-revision {source.bump} --mark-compacted`, because clients may "
            "have seen revisions that are not in the snapshot"
        )
    if authentication.user_store(rebuilt.judged.survey, source).enabled:
        screen.print(f"note: {authentication.RESTART_CLIENTS.text}", soft_wrap=True)
    for warning in grouped_warnings(reasons_of(rebuilt.report)):
        screen.print(f"warning: {warning}", soft_wrap=True)
    if restore:
        _print_restore(restore)


def _print_restore(restore: DistributionRestore) -> None:
    """Print the restore steps. Their text is printed as shell comments, so that pasting it runs nothing."""
    import textwrap

    from requorum.base.shell.shellwords import comment
    from requorum.cli.terminal import console

    if restore.bump:
        console.print_lines(f"the snapshot includes a revision bump of {restore.bump}; older revisions are compacted")
    console.print_lines(
        "",
        f"to restore {restore.path} with {TITLES[restore.distribution]}, run one step at a time in bash, as root on "
        "the servers, and stop if a step fails:",
    )
    for number, step in enumerate(restore.steps, 1):
        text = textwrap.wrap(f"{number}. {step.text}", 74, break_long_words=False, break_on_hyphens=False)
        commands = " &&\n".join(step.commands).split("\n")
        console.print_lines("", *(f"    {line}" for line in (*map(comment, text), *commands)))
