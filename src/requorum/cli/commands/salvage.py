"""``requorum salvage``: build a snapshot from damaged dbs."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import options

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from requorum.features.salvage.reports import AffectedKey, Salvage
    from requorum.operations.hosts import HostSelection

_MAX_LISTED = 20
_ORIGINS = {
    "tree": "the db's intact pages",
    "older-tree": "the db's earlier commits",
    "orphan": "the db's orphaned pages",
    "partial-leaf": "the db's damaged pages",
    "wal": "the WAL",
    "wal-tail": "the WAL entries after the db",
}
_HEADINGS = {
    "missing": "missing",
    "possibly-missing": "absent, and either lost or deleted",
    "unverified": "may have an altered value",
    "write-omitted": "may have been changed by WAL entries that were not applied",
    "write-guessed": "may have a write that etcd rejected, or gave another revision",
    "recounted": "written by the WAL, but may have another version and creation revision",
    "stale": "may be out of date",
    "resurrected": "may be out of date, or may have been deleted",
    "corrected": "altered on disk, and corrected",
}


@click.command()
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path))
@options.snapshot_target()
@options.input_places
@click.option(
    "--disable-auth", is_flag=True, help="Turn authentication off in the snapshot, for when the root user is lost."
)
@click.option(
    "--apply-uncertain",
    is_flag=True,
    help="Also apply the WAL entries whose outcome depends on lost keys. etcd may have rejected some of them.",
)
@options.report_format
def salvage(
    paths: tuple[Path, ...],
    target: Path,
    where: HostSelection,
    disable_auth: bool,
    apply_uncertain: bool,
    how: str,
) -> int:
    """Build a working snapshot from damaged dbs, and list what is missing.

    PATHS are data dirs, dbs, WAL directories and backups; they are not modified. Name the damaged one first. The others
    fill its gaps where they provably have the same history. A path can be HOST:/PATH, `latest` or a stored backup's ID.

    No etcd binary is needed. If the cluster's version is on PATH or in `--etcd-dir`, it replays the WAL entries
    whose outcome cannot be predicted.

    Exits with 3 if anything may be missing, out of date or altered.
    """
    from requorum.cli.terminal import console, text
    from requorum.features.salvage import command as operation

    if str(target) in options.REPORT_FORMATS:
        raise errors.UsageError("`-o` names the snapshot to write", hint=f"pass `-o FILE --format {target}`")
    report = operation.salvage(paths, target, where=where, disable_auth=disable_auth, apply_uncertain=apply_uncertain)
    if how != "table":
        from requorum.cli.render import common as render

        render.print_data(report, how)
    else:
        console.print_lines(*map(text.printable, _lines(report)))
    return errors.DONE if report.complete else errors.DONE_WITH_WARNINGS


def _lines(report: Salvage) -> Iterator[str]:
    from requorum.base.messages.phrases import format_count
    from requorum.cli.render.common import format_size

    yield (
        f"{report.path}: {format_size(report.size)}, revision {report.revision}, "
        f"{format_count(report.live_keys, 'key')}, sha256 {report.sha256}"
    )
    yield f"salvaged from {report.base}:"
    for origin, count in report.records.items():
        yield f"  {format_count(count, 'record')} from {_ORIGINS.get(origin, origin)}"
    yield from _section("damage", report.damage, len(report.damage))
    groups: dict[str, list[AffectedKey]] = {problem: [] for problem in _HEADINGS}
    for key in report.keys:
        if key.named:
            groups[key.problem].append(key)
    for problem, group in groups.items():
        group.sort(key=lambda key: key.title.startswith(("Event ", "Lease ")))
        names = [
            (key.title or key.key) + (f" (seen in {_ORIGINS.get(key.found_in, key.found_in)})" if key.found_in else "")
            for key in group[:_MAX_LISTED]
        ]
        yield from _section(f"{_HEADINGS[problem]} ({format_count(len(group), 'key')})", names, len(group))
    if others := sum(not key.named for key in report.keys):
        yield ""
        yield f"not known to be affected ({format_count(others, 'key')}):"
        yield "  a lost write may have changed or deleted a few of these older keys; `--format json` lists them"
    yield ""
    yield from (f"note: {note}" for note in report.notes)
    yield from (f"warning: {warning}" for warning in report.warnings)
    if report.complete:
        yield f"no loss was found in these inputs up to revision {report.revision}"
    yield f"to replace the cluster's data with this snapshot, run `{report.next_command}`"


def _section(heading: str, items: Sequence[str], count: int) -> Iterator[str]:
    if items:
        yield from ("", f"{heading}:", *(f"  {item}" for item in items[:_MAX_LISTED]))
    if count > _MAX_LISTED:
        yield f"  and {count - _MAX_LISTED} more; `--format json` lists them all"
