"""``requorum backup probe``: test that the stores can be written."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import options
from requorum.cli.backup import options as backup_options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@backup_options.stores
@options.cluster_selection
@options.output()
def probe(where: HostSelection, stores: tuple[str, ...], output: str) -> int:
    """Test that this user, on this machine, can write to every store.

    The command writes a small object, encrypted as a backup would be, and deletes it. It does not contact etcd.
    `requorum backup schedule` runs it on each machine before it installs a timer.

    Exits with 1 if a store cannot be written, and 3 if there are warnings.
    """
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console, failures
    from requorum.features.backups.commands import probe as operation
    from requorum.features.backups.commands import targets

    with targets.open_targets(where, stores, every=True) as selected:
        reports = [operation.probe(target) for target in selected]
    for report in reports:
        if options.is_machine_readable(output):
            render.print_data(report, output)
        for store in report.stores:
            if store.problem:
                failures.print_error("store-failed", store.problem, "", store.advice)
            elif not options.is_machine_readable(output):
                console.print_lines(f"{store.store} can be written")
            if store.empty:
                console.print_lines(f"note: {store.note(report.cluster)}", err=True)
        for warning in report.warnings:
            console.print_lines(f"warning: {warning}", err=True)
    if any(store.problem for report in reports for store in report.stores):
        return errors.RequorumError.exit_code
    return errors.DONE_WITH_WARNINGS if any(report.warnings for report in reports) else errors.DONE
