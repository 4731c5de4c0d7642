"""A check as metrics, for the textfile collector of Prometheus' node exporter."""

import datetime
import time
from collections.abc import Mapping
from pathlib import Path

from requorum.cli.terminal import console
from requorum.operations.check import Checked
from requorum.procedures.replace import serves

STATES = {"ok": 0, "warning": 1, "critical": 2, "": 3}


def write(path: Path | None, cluster: str, checked: Checked | None) -> None:
    """Replace the file, if one is named, in one step; a check that could not be made is written down too. A failure is told, and
    leaves the exit code to the check."""
    if path is None:
        return
    from prometheus_client import CollectorRegistry, Gauge, write_to_textfile

    registry = CollectorRegistry()
    for name, text, label, values in _gauges(checked):
        gauge = Gauge(
            f"requorum_{name}", text, ["etcd_cluster", label] if label else ["etcd_cluster"], registry=registry
        )
        for key, value in values.items():
            gauge.labels(cluster, *([console.printable(key)] if label else [])).set(value)
    try:
        write_to_textfile(str(path), registry)
    except OSError as err:
        console.say(f"warning: {path} was not written: {err.strerror}", err=True)


def _gauges(checked: Checked | None) -> list[tuple[str, str, str, Mapping[str, float]]]:
    """Of each its name, its help, its label beside the cluster, and its values by that."""
    state = STATES[checked.report.state if checked else ""]
    always = [
        ("check_state", "0 ok, 1 warning, 2 critical, 3 it could not be checked.", "", {"": float(state)}),
        ("check_timestamp_seconds", "When it was checked.", "", {"": time.time()}),
    ]
    if checked is None:
        return [*always]
    report, members = checked.report, checked.judged.survey.members
    ready = datetime.datetime.fromisoformat(report.ready_at).timestamp() if report.ready_at else 0
    levels = {level: sum(one.level == level for one in report.findings) for level in ("warning", "danger")}
    sizes = {one.name: one.readable_db.total_size for one in members if one.readable_db}
    quotas = {one.name: one.known_config.quota for one in members if one.known_config}
    free = {one.name: one.layout.free for one in members if one.layout}
    ends = {one.name: min(each.not_after for each in one.certificates) for one in members if one.certificates}
    return [
        *always,
        ("findings", "What the check found, less what is accepted.", "level", levels),
        (
            "ready_state",
            "The last check --ready: as check_state, 3 if there was none.",
            "",
            {"": STATES[report.ready_state]},
        ),
        ("ready_timestamp_seconds", "When check --ready was last done; 0 for never.", "", {"": ready}),
        ("member_serving", "1 if it answers with a leader.", "member", {one.name: serves(one) for one in members}),
        ("db_size_bytes", "The size of its db.", "member", sizes),
        ("db_quota_bytes", "The size at which etcd refuses writes.", "member", quotas),
        ("disk_free_bytes", "The room beside its data.", "member", free),
        ("certificate_expiry_timestamp_seconds", "When the first of its certificates expires.", "member", ends),
    ]
