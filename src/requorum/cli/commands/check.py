"""``requorum check``: report the cluster's health and its readiness for a recovery."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.base.errors import RequorumError, UsageError
from requorum.cli import completion, options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.plans.choices import Choices

EXIT_CODES = {"ok": errors.DONE, "warning": errors.DONE_WITH_WARNINGS, "critical": RequorumError.exit_code}
NAGIOS_CODES = {"ok": 0, "warning": 1, "critical": 2}
NAGIOS_UNKNOWN = 3
PAGE_FORMATS = ("md", "html")


@click.command()
@options.cluster_selection
@options.ignored_checks
@options.stores
@options.powered_off
@options.seen_revision
@click.option(
    "--ready",
    "readiness",
    is_flag=True,
    help="Instead of checking the cluster's health, check the prerequisites for running a recovery from this "
    "machine. Works even if etcd is down.",
)
@click.option(
    "--nagios",
    is_flag=True,
    help="Act as a monitoring plugin: print one line, and exit with 0 (ok), 1 (warning), 2 (critical) or 3 (unknown).",
)
@click.option(
    "--textfile",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Also write metrics to this file for the Prometheus node exporter, even if no host responds.",
)
@options.output(*PAGE_FORMATS)
@options.as_choices
def check(
    where: HostSelection,
    choices: Choices,
    readiness: bool,
    nagios: bool,
    textfile: Path | None,
    output: str,
) -> int:
    """Check the cluster's health, and whether it could be recovered now. Changes nothing on the hosts.

    The check covers member status, membership, data hashes, alarms, TLS certificates, clocks, quota, known etcd bugs,
    backup age and the free space that a recovery needs. To silence a warning that is tagged with a [name], list that
    name under `accepted` in the inventory (see `requorum help inventory`).

    With --ready, the command checks ssh, host keys, sudo, Python, free space, etcd binaries, container images and
    certificates instead. It also estimates the duration and data loss of a recovery. Use -o md or -o html to get that
    report as a printable page, including the steps of a manual recovery.

    Exits with 0 if the check passes, 3 if there are warnings, and 1 if there is a critical problem.
    """
    from requorum.cli.render import check as render_check
    from requorum.cli.render import common as render
    from requorum.cli.render import prometheus as render_prometheus
    from requorum.cli.terminal import console, current_call
    from requorum.operations import check as operation
    from requorum.operations import hosts
    from requorum.plans.guidance import next_step
    from requorum.plans.guidance.actions import Answers

    if readiness or output in PAGE_FORMATS:
        if nagios or textfile or choices.seen_revision:
            raise UsageError(
                "--ready cannot be combined with --nagios, --textfile or --seen-revision",
                hint="omit --ready; a regular check also reports the result of the last readiness check",
            )
        return _check_readiness(where, choices, output)
    cluster = where.cluster
    try:
        with hosts.open_cluster(where, choices.powered_off) as access:
            cluster = access.inventory.cluster
            result, now = operation.examine(access, Answers(choices=choices))
    except RequorumError as err:
        render_prometheus.write(textfile, cluster, None)
        if not nagios:
            raise
        console.print_lines(f"ETCD UNKNOWN - {_replace_pipes(err.message)}")
        return NAGIOS_UNKNOWN
    report = result.report
    completion.save(result.judged.survey, result.judged.verdict)
    render_prometheus.write(textfile, cluster, result)
    if nagios:
        size = max((row.db_size for row in report.rows), default=0)
        console.print_lines(
            f"ETCD {report.state.upper()} - {_replace_pipes(report.summary)} | db_size={size}B revision={report.revision}"
        )
        return NAGIOS_CODES[report.state]
    # The hosts are repeated even for a run, which may have begun on another machine.
    steps = current_call.CallOptions(options.selection_args(where), foreign_runs=True).complete(
        next_step.after_check(now)
    )
    report = replace(report, next=current_call.complete(steps))
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        render_check.print_check(replace(result, report=report), wide=output == "wide")
    return EXIT_CODES[report.state]


def _replace_pipes(text: str) -> str:
    """Replace each ``|``, because monitoring systems read the text after it as performance data."""
    return text.replace("|", "¦")


def _check_readiness(where: HostSelection, choices: Choices, output: str) -> int:
    from requorum.cli.render import check as render_check
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console as terminal_console
    from requorum.operations import hosts, ready

    with hosts.open_cluster(where, choices.powered_off) as access:
        report = ready.check_ready(access, powered_off=choices.powered_off)
    if output in PAGE_FORMATS:
        from requorum.cli.render import readiness_page as render_readiness_page

        explicit = where if where.names_members else replace(where, inventory_path=access.inventory.path, typed=True)
        text = render_readiness_page.markdown(report, options.selection_args(explicit))
        terminal_console.print_document(text if output == "md" else render_readiness_page.html(text))
    elif options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        render_check.print_readiness(report)
    return EXIT_CODES[report.state]
