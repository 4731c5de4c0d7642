"""``requorum backup pin``, ``unpin``, ``delete``, ``copy`` and ``sign``: change which backups the stores keep."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.base.messages.phrases import format_count
from requorum.cli import options
from requorum.cli.backup import options as backup_options

if TYPE_CHECKING:
    from requorum.features.backups.commands.targets import Target
    from requorum.features.backups.reports.backup_change import BackupChange, ChangedCopy
    from requorum.operations.hosts import HostSelection

_shared = options.stack(backup_options.stores, options.cluster_selection, options.output())
_LINES = {
    "pinned": "pinned {id} in {store}",
    "unpinned": "unpinned {id} in {store}",
    "deleted": "deleted {id} from {store}",
    "copied": "copied {id} to {store}",
    "signed": "signed {id} in {store}",
    "unsigned": "would sign {id} in {store}",
    "present": "{id} is already in {store}",
}


@click.command()
@click.argument("backup")
@_shared
def pin(backup: str, where: HostSelection, stores: tuple[str, ...], output: str) -> int:
    """Keep a backup until it is unpinned, whatever the retention policy says.

    BACKUP is `latest`, an ID, the start of an ID, or its last six characters. It is pinned in each store that has it.

    Exits with 3 if a store failed, and 1 if all did.
    """
    from requorum.features.backups.commands import changes

    return _run(where, stores, output, lambda target: changes.pin(target, backup))


@click.command()
@click.argument("backup")
@_shared
def unpin(backup: str, where: HostSelection, stores: tuple[str, ...], output: str) -> int:
    """Remove a backup's pin, so that the next prune may delete it.

    Exits with 3 if a store failed, and 1 if all did.
    """
    from requorum.features.backups.commands import changes

    return _run(where, stores, output, lambda target: changes.unpin(target, backup))


@click.command()
@click.argument("backup")
@click.option("--allow-last", is_flag=True, help="Delete it even if it is a store's last verified or usable backup.")
@_shared
def delete(backup: str, allow_last: bool, where: HostSelection, stores: tuple[str, ...], output: str) -> int:
    """Permanently delete one backup from each store. Does not ask for confirmation.

    BACKUP is a whole ID, or its last six characters. With --store, the copies in the other stores remain.

    Exits with 4 if the backup is pinned or is the last good one, 3 if a store failed, and 1 if all did.
    """
    from requorum.features.backups.commands import changes

    return _run(where, stores, output, lambda target: changes.delete(target, backup, allow_last=allow_last))


@click.command()
@click.argument("backup", required=False)
@click.option("--to", required=True, type=backup_options.STORE_URL, metavar="URL", help="The store to copy to.")
@_shared
def copy(backup: str | None, to: str, where: HostSelection, stores: tuple[str, ...], output: str) -> int:
    """Copy verified backups, with their pins and WAL archive, to another store. Needs no private key.

    Without BACKUP, every verified backup that the store lacks is copied from the other stores, or from --store. Each
    file is checked against the manifest, and read back. Repeat the command to finish an interrupted copy.

    Exits with 3 if something was not copied, 1 if none could be, and 6 if none is verified.
    """
    from requorum.features.backups.commands import copying

    show = str if options.is_machine_readable(output) else _print_copy
    return _run(where, stores, output, lambda target: copying.copy_backups(target, to, backup, show=show), shown=True)


@click.command()
@click.argument("names", nargs=-1, metavar="[BACKUP|PATH]...")
@click.option("--all", "everything", is_flag=True, help="Sign every unsigned backup, shipment and record.")
@click.option("--renew", is_flag=True, help="Sign what another signer has signed, so that you can remove that signer.")
@click.option("--dry-run", is_flag=True, help="List what would be signed, and change nothing.")
@_shared
def sign(
    names: tuple[str, ...],
    everything: bool,
    renew: bool,
    dry_run: bool,
    where: HostSelection,
    stores: tuple[str, ...],
    output: str,
) -> int:
    """Sign backups that are already stored, so that they are trusted.

    BACKUP is a whole ID, or its last six characters. PATH is an object or a directory in the store, as --dry-run prints
    it. Damaged objects are not signed. No check can show who made an object, so sign only what you know to be yours.

    Exits with 3 if something was not signed, and 1 if nothing could be.
    """
    from requorum.features.backups.commands import signing

    if bool(names) + everything + renew != 1:
        raise errors.UsageError(
            "use exactly one of BACKUP, --all and --renew",
            hint="run `requorum backup sign --all --dry-run` to see what is unsigned",
        )

    def change(target: Target) -> BackupChange:
        with contextlib.nullcontext(target) if stores else signing.with_default_store(target) as whole:
            return (
                signing.renew(whole, dry_run=dry_run) if renew else signing.sign(whole, names or None, dry_run=dry_run)
            )

    return _run(where, stores, output, change)


def _run(
    where: HostSelection,
    stores: tuple[str, ...],
    output: str,
    change: Callable[[Target], BackupChange],
    *,
    shown: bool = False,
) -> int:
    """Change each selected cluster's backups. ``shown`` says that ``change`` prints its own results."""
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console
    from requorum.features.backups.commands import targets

    reports, misses = [], []
    with targets.open_targets(where, stores) as selected:
        for target in selected:
            try:
                reports.append(report := change(target))
            except errors.UsageError as err:  # an ID belongs to only one of the clusters
                misses.append(err)
                continue
            if options.is_machine_readable(output):
                render.print_data(report, output)
            elif not shown:
                for result in report.copies:
                    _print_copy(result)
            elif report.archive_objects:
                console.print_lines(f"Copied {format_count(report.archive_objects, 'object')} of the WAL archive.")
    if not reports:
        raise misses[0]
    results = [result for report in reports for result in report.copies]
    failed = [result for result in results if result.result == "failed"]
    fatal = failed.pop() if failed and len(failed) == len(results) else None
    warnings = [warning for report in reports for warning in report.warnings]
    warnings += ["; ".join(filter(None, (result.problem, result.hint))) for result in failed]
    notes = [f"note: {note}" for report in reports for note in report.notes]
    if messages := [*notes, *(f"warning: {text}" for text in warnings)]:
        console.print_lines(*messages, err=True)
    if fatal:
        raise errors.RequorumError(fatal.problem, code="store-failed", hint=fatal.advice)
    return errors.DONE_WITH_WARNINGS if warnings else errors.DONE


def _print_copy(result: ChangedCopy) -> None:
    from requorum.cli.terminal import console

    if result.result != "failed":
        console.print_lines(_LINES[result.result].format(id=result.id, store=result.store))
