"""``requorum check``: report the cluster's health and its readiness for a recovery."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import options
from requorum.errors import RequorumError, UsageError

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection

CODES = {"ok": errors.DONE, "warning": errors.DONE_WITH_WARNINGS, "critical": RequorumError.exit_code}
NAGIOS = {"ok": 0, "warning": 1, "critical": 2}
UNKNOWN = 3
PAGES = ("md", "html")


@click.command()
@options.where
@options.powered_off
@options.seen_revision
@click.option(
    "--ready",
    "readiness",
    is_flag=True,
    help="Check the prerequisites of a recovery from this machine instead of the cluster's health. Works even if "
    "etcd is down.",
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
@options.output(*PAGES)
def check(
    where: HostSelection,
    powered_off: tuple[str, ...],
    seen_revision: int,
    readiness: bool,
    nagios: bool,
    textfile: Path | None,
    output: str,
) -> int:
    """Check the cluster's health, and whether it could be recovered now. Changes nothing on the hosts.

    The check covers member status, membership, data hashes, alarms, TLS certificates, clocks, quota, known etcd bugs,
    backup age and the free space that a recovery needs. To silence a warning that ends in a name in brackets, accept
    that name in the inventory (see `requorum help inventory`).

    With --ready, the command checks ssh, host keys, sudo, Python, free space, etcd binaries, container images and
    certificates instead. It also estimates the duration and data loss of a recovery. Use -o md or -o html to get that
    report as a printable page, including the steps of a manual recovery.

    Exits with 0 if the check passes, 3 if there are warnings, and 1 if there is a critical problem.
    """
    from requorum.cli import next_command
    from requorum.cli.render import check as render_check
    from requorum.cli.render import common as render
    from requorum.cli.render import prometheus as render_prometheus
    from requorum.cli.terminal import console
    from requorum.operations import check as operation
    from requorum.operations import hosts

    if readiness or output in PAGES:
        if nagios or textfile or seen_revision:
            raise UsageError(
                "--ready cannot be combined with --nagios, --textfile or --seen-revision",
                hint="omit --ready; a regular check also reports the result of the last readiness check",
            )
        return _ready(where, powered_off, output)
    cluster = where.cluster
    try:
        with hosts.opened(where, powered_off) as access:
            cluster = access.inventory.cluster
            result = operation.check(access, powered_off=powered_off, seen_revision=seen_revision)
    except RequorumError as err:
        render_prometheus.write(textfile, cluster, None)
        if not nagios:
            raise
        console.say(f"ETCD UNKNOWN - {_without_bar(err.message)}")
        return UNKNOWN
    report = result.report
    next_command.remember(result.judged.survey, result.judged.verdict)
    render_prometheus.write(textfile, cluster, result)
    if nagios:
        size = max((row.db_size for row in report.rows), default=0)
        console.say(
            f"ETCD {report.state.upper()} - {_without_bar(report.summary)} | db_size={size}B revision={report.revision}"
        )
        return NAGIOS[report.state]
    if options.for_programs(output):
        render.data(report, output)
    else:
        render_check.checked(result, wide=output == "wide")
    return CODES[report.state]


def _without_bar(text: str) -> str:
    """Replace each ``|``, because monitoring systems read the text after it as performance data."""
    return text.replace("|", "¦")


def _ready(where: HostSelection, powered_off: tuple[str, ...], output: str) -> int:
    from requorum.cli.render import check as render_check
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console as terminal_console
    from requorum.operations import hosts, ready

    with hosts.opened(where, powered_off) as access:
        report = ready.check_ready(access, powered_off=powered_off)
    if output in PAGES:
        from requorum.cli.render import readiness_page as render_readiness_page

        explicit = where if where.hosts else replace(where, inventory_path=access.inventory.path, typed=True)
        text = render_readiness_page.markdown(report, options.again(explicit))
        terminal_console.document(text if output == "md" else render_readiness_page.html(text))
    elif options.for_programs(output):
        render.data(report, output)
    else:
        render_check.ready(report)
    return CODES[report.state]
