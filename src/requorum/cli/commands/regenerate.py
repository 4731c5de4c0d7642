"""``requorum regenerate``: write the damaged files of kubelet and the control plane again."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import confirm as cli_confirm
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.cluster_selection
@click.option("--dry-run", is_flag=True, help="Print where each file would come from, but do not change anything.")
@cli_confirm.options
@options.output()
def regenerate(where: HostSelection, dry_run: bool, yes: bool, confirm: str, output: str) -> int:
    """Write the files of kubelet and the control plane again that are empty or cut short.

    A manifest comes from its mirror pod in etcd's db, and kubelet's configuration from kubeadm's ConfigMap. kubeadm
    issues certificates and kubeconfigs. A CA or the service account key is copied from another host. etcd need not be
    running.

    No intact file is changed, except the other half of a key pair. The old files are kept. kubelet is
    restarted, and starts the pods. If etcd's data may need a recovery first, kubelet is stopped instead.

    Exits with 3 if some files were left damaged, and with 4 if none can be written.
    """
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console
    from requorum.operations import hosts
    from requorum.operations import regenerate as operation

    with hosts.open_cluster(where) as access:
        report = operation.regenerate(access, cli_confirm.make_operator(yes, confirm), dry_run=dry_run)
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        screen = console.console()
        for file in report.files:
            screen.item(f"{file.host}: ", f"{file.path} would come {file.origin}" if dry_run else f"wrote {file.path}")
        if report.files and not dry_run:
            screen.print(f"the old files are kept, such as {report.files[0].kept}")
        if report.stopped:
            state = "would be stopped" if dry_run else "is stopped"
            screen.print(f"kubelet {state} on {', '.join(report.stopped)}; `requorum on-call` checks and starts etcd")
        for warning in report.warnings:
            screen.print(console.styled(("warning: ", "yellow"), warning))
        if not report.files:
            screen.print("nothing to do: no damaged file was found")
    return errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE
