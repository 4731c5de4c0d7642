"""Render a fleet's report in the Prometheus text format."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from prometheus_client import CollectorRegistry, Gauge, generate_latest

from requorum.base.errors import RequorumError
from requorum.cli.terminal import console
from requorum.features.fleet.reports import FleetReport
from requorum.features.fleet.results import seconds
from requorum.features.fleet.workflows.table import RANK
from requorum.hosts.system.files import write_durably

_CLUSTER = "etcd_cluster"
_GAUGES = {
    "report_timestamp_seconds": ("Unix time of the report.", ()),
    "period_seconds": ("Expected time between checks or backups, or 0 if none is expected.", ("operation",)),
    "clusters": ("Number of clusters in each state.", ("state",)),
    "cluster_state": ("1 for the cluster's current state.", (_CLUSTER, "state")),
    "cluster_exit_code": ("The cluster's exit code: 0 ok, 3 warning or overdue, otherwise a failure.", (_CLUSTER,)),
    "cluster_label": ("1 for each of the cluster's labels in fleet.yaml.", (_CLUSTER, "key", "value")),
    "last_success_timestamp_seconds": ("Unix time of the last check or backup, or 0.", (_CLUSTER, "operation")),
    "archive_lag_seconds": ("Lag of the cluster's WAL archive at its last check or backup.", (_CLUSTER,)),
    "overdue": ("1 if there was no check or backup in the two periods before the report.", (_CLUSTER, "operation")),
}


def render(report: FleetReport) -> str:
    """Return the metrics. The ``command`` label lets several commands write to one textfile directory."""
    registry = CollectorRegistry()
    gauges = {
        name: Gauge(f"requorum_fleet_{name}", text, ["fleet", "command", *labels], registry=registry)
        for name, (text, labels) in _GAUGES.items()
    }

    def put(name: str, value: float, *labels: str) -> None:
        gauges[name].labels(report.fleet, report.command, *labels).set(value)

    put("report_timestamp_seconds", seconds(report.at))
    for operation, period in report.periods.items():
        put("period_seconds", period, operation)
    for state in RANK:
        put("clusters", sum(row.state == state for row in report.clusters), state)
    for row in report.clusters:
        put("cluster_state", 1, row.name, row.state)
        put("cluster_exit_code", row.exit_code, row.name)
        if row.archive_lag is not None:
            put("archive_lag_seconds", row.archive_lag, row.name)
        for key, value in row.labels.items():
            put("cluster_label", 1, row.name, key, value)
        for operation, time in (("check", row.last_check), ("backup", row.last_backup)):
            put("last_success_timestamp_seconds", seconds(time), row.name, operation)
            put("overdue", operation in row.overdue, row.name, operation)
    return generate_latest(registry).decode()


def write(path: Path, text: str) -> None:
    """Replace a file of metrics. A failure only prints a warning, so that the report is not lost."""
    try:
        write_durably(path, text.encode(), 0o644)  # the exporter runs as another user
    except OSError as err:
        console.print_lines(f"warning: cannot write {path}: {err.strerror}", err=True)


@contextlib.contextmanager
def recording_failure(path: Path | None) -> Iterator[None]:
    """If the block fails, say so in the file ``path``. Its old metrics would go on showing the clusters as ok."""
    try:
        yield
    except (RequorumError, OSError):
        if path:
            registry, text = CollectorRegistry(), "1 if the command that writes this file failed without a report."
            Gauge("requorum_fleet_command_failed", text, ["file"], registry=registry).labels(path.name).set(1)
            write(path, generate_latest(registry).decode())
        raise
