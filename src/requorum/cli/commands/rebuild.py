"""``requorum rebuild``: copied data dirs in, a proper snapshot out."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.reports.rebuild import Rebuilt


@click.command()
@click.argument("dirs", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.option("-o", "--output", "target", required=True, type=click.Path(path_type=Path), help="The snapshot to write.")
@click.option(
    "--wal-dir", "wal_dirs", multiple=True, type=click.Path(path_type=Path), help="The WAL dir of the n-th DIR."
)
@options.source
@options.snapshots
@options.seen_revision
@options.etcd_dir
@click.option("--format", "how", type=click.Choice(["table", "json", "yaml"]), default="table", help="Output format.")
def rebuild(
    dirs: tuple[Path, ...],
    target: Path,
    wal_dirs: tuple[Path, ...],
    source: str,
    snapshots: tuple[str, ...],
    seen_revision: int,
    etcd_dir: Path | None,
    how: str,
) -> int:
    """Build the best snapshot that copied data dirs hold: the db, with the log replayed onto it by a real etcd.

    The dirs are only read. `etcdutl snapshot restore` takes the result, hash check included. Exits with 3 if more may be lost
    than is stated, or if the source that you name is not the best.
    """
    from requorum.cli.render import common as render
    from requorum.operations import rebuild as operation

    rebuilt = operation.rebuild(
        dirs,
        target,
        etcd_dir,
        wal_dirs=wal_dirs,
        source=source,
        snapshots=snapshots,
        seen_revision=seen_revision,
    )
    if how != "table":
        render.data(rebuilt.report, how)
    else:
        _print(rebuilt)
    return errors.DONE_WITH_WARNINGS if rebuilt.report.warnings else errors.DONE


def _print(done: Rebuilt) -> None:
    """What was seen, what was built of it, and what is not in it."""
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console
    from requorum.procedures import authentication
    from requorum.verdict.explain.rolled_back import full_loss_text

    verdict = done.judged.verdict
    chosen = verdict.kind == "undecided" or done.report.source != verdict.source
    render.survey_and_verdict(done.judged.survey, verdict, named=done.report.source if chosen else None)
    out, source, built = console.console(), done.report.source, done.report.snapshot
    out.print(
        "",
        f"{built.path}: {render.size(built.size)}, revision {built.revision}, hash {built.hash}, sha256 {built.sha256}",
        f"from {source.id}: {full_loss_text(done.judged.survey, source)}",
        sep="\n",
        soft_wrap=True,
    )
    if done.report.audit.agree:
        names = ", ".join(done.report.audit.agree)
        out.print(f"it holds every record of the dbs of {names}, up to the lower revision of the two")
    if source.bump:
        out.print(f"restore it with --bump-revision {source.bump} --mark-compacted: its revision line is or may be cut")
    if authentication.user_store(done.judged.survey, source).enabled:
        out.print(f"note: {authentication.RESTART_CLIENTS.text}", soft_wrap=True)
    for warning in done.report.warnings:
        out.print(f"warning: {warning}", soft_wrap=True)
