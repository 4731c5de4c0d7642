"""``requorum check``: is this cluster well, and could it be recovered right now?"""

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
@click.option("--ready", "readiness", is_flag=True, help="Try all that a recovery from here needs; etcd may be down.")
@click.option("--nagios", is_flag=True, help="Print one line, and exit with 0, 1, 2 or 3 as monitoring plugins do.")
@click.option("--textfile", type=click.Path(path_type=Path, dir_okay=False), help="Also write metrics for Prometheus.")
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
    """Check members, hashes, certificates, clocks, alarms, quota, versions, and room for a recovery. Changes nothing.

    --ready checks the way to a recovery instead: ssh, sudo, Python, room, programs, images. With -o md or -o html it makes a page
    to print, for the day when everything is down.

    Exits with 0 if all is well, 3 if there are warnings, 1 if something is wrong.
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
                "--ready takes no --nagios, --textfile or --seen-revision", hint="a plain check reports its last result"
            )
        return _ready(where, powered_off, output)
    cluster = where.cluster
    try:
        with hosts.opened(where, powered_off) as world:
            cluster = world.inventory.cluster
            checked = operation.check(world, powered_off=powered_off, seen_revision=seen_revision)
    except RequorumError as err:
        render_prometheus.write(textfile, cluster, None)
        if not nagios:
            raise
        console.say(f"ETCD UNKNOWN - {_without_bar(err.message)}")
        return UNKNOWN
    report = checked.report
    next_command.remember(checked.judged.survey, checked.judged.verdict)
    render_prometheus.write(textfile, cluster, checked)
    if nagios:
        size = max((row.db_size for row in report.rows), default=0)
        console.say(
            f"ETCD {report.state.upper()} - {_without_bar(report.summary)} | db_size={size}B revision={report.revision}"
        )
        return NAGIOS[report.state]
    if options.for_programs(output):
        render.data(report, output)
    else:
        render_check.checked(checked, wide=output == "wide")
    return CODES[report.state]


def _without_bar(text: str) -> str:
    """Monitoring systems take everything after the first ``|`` for performance data."""
    return text.replace("|", "¦")


def _ready(where: HostSelection, powered_off: tuple[str, ...], output: str) -> int:
    from requorum.cli.render import check as render_check
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console as terminal_console
    from requorum.operations import hosts, ready

    with hosts.opened(where, powered_off) as world:
        report = ready.check_ready(world, powered_off=powered_off)
    if output in PAGES:
        from requorum.cli.render import readiness_page as render_readiness_page

        whole = where if where.hosts else replace(where, inventory_path=world.inventory.path, typed=True)
        text = render_readiness_page.markdown(report, options.again(whole))
        terminal_console.document(text if output == "md" else render_readiness_page.html(text))
    elif options.for_programs(output):
        render.data(report, output)
    else:
        render_check.ready(report)
    return CODES[report.state]
