"""Write check results as metrics for the Prometheus node exporter's textfile collector."""

import datetime
import math
import time
from collections.abc import Mapping
from pathlib import Path

from requorum.base.serialization.times import timestamp
from requorum.cli.terminal import console
from requorum.operations.check import CheckResult
from requorum.plans.replace import is_serving_voter
from requorum.reports.backup_freshness import BackupFreshness, DatedBackup

STATES = {"ok": 0, "warning": 1, "critical": 2, "": 3}
_Gauge = tuple[str, str, str, Mapping[str, float]]


def write(path: Path | None, cluster: str, checked: CheckResult | None) -> None:
    """Replace the metrics file at ``path`` atomically. Do nothing if ``path`` is None.

    ``checked`` is None if the check could not run. A write error prints a warning and does not affect the exit code.
    """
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
        console.print_lines(f"warning: cannot write {path}: {err.strerror}", err=True)


def _gauges(checked: CheckResult | None) -> list[_Gauge]:
    """Return each gauge as (name, help text, extra label name, values by label value)."""
    state = STATES[checked.report.state if checked else ""]
    basic = [
        ("check_state", "Result of the check: 0 ok, 1 warning, 2 critical, 3 unknown.", "", {"": float(state)}),
        ("check_timestamp_seconds", "Unix time of the check.", "", {"": time.time()}),
    ]
    if checked is None:
        return [*basic]
    report, members = checked.report, checked.judged.survey.members
    ready = datetime.datetime.fromisoformat(report.ready_at).timestamp() if report.ready_at else 0
    levels = {level: sum(finding.level == level for finding in report.findings) for level in ("warning", "danger")}
    sizes = {member.name: member.readable_db.total_size for member in members if member.readable_db}
    quotas = {member.name: member.known_config.quota for member in members if member.known_config}
    free = {member.name: member.known_place.free for member in members if member.known_place}
    expiries = {
        member.name: min(cert.not_after for cert in member.certificates) for member in members if member.certificates
    }
    return [
        *basic,
        ("findings", "Number of findings, excluding warnings silenced in the inventory.", "level", levels),
        (
            "ready_state",
            "Result of the last readiness check: 0 ok, 1 warning, 2 critical, 3 never run.",
            "",
            {"": STATES[report.ready_state]},
        ),
        ("ready_timestamp_seconds", "Unix time of the last readiness check, or 0 if it never ran.", "", {"": ready}),
        (
            "member_serving",
            "1 if the member responds and has a leader, otherwise 0.",
            "member",
            {member.name: is_serving_voter(member) for member in members},
        ),
        ("db_size_bytes", "Size of the member's db.", "member", sizes),
        ("db_quota_bytes", "The member's db quota, above which etcd rejects writes.", "member", quotas),
        ("disk_free_bytes", "Free space on the file system that holds the member's data.", "member", free),
        (
            "certificate_expiry_timestamp_seconds",
            "Earliest expiry of the member's TLS certificates, as Unix time.",
            "member",
            expiries,
        ),
        *(_backup_gauges(report.backups) if report.backups and report.backups.configured else ()),
    ]


def _backup_gauges(backups: BackupFreshness) -> list[_Gauge]:
    def taken(backup: DatedBackup | None) -> float:
        return timestamp(backup.time) if backup else 0

    opened = backups.key_opened_at
    read = {store.store: store for store in backups.stores if not store.error}
    archiving = read if backups.max_archive_lag_seconds else {}
    return [
        (
            "backup_verified_timestamp_seconds",
            "Unix time at which the newest verified backup was taken, or 0 if none was found.",
            "",
            {"": taken(backups.verified)},
        ),
        ("backup_max_age_seconds", "Age at which a backup is overdue.", "", {"": backups.max_age_seconds}),
        (
            "backup_key_opened_timestamp_seconds",
            "Unix time at which a private key last opened a backup with the newest one's recipients, or 0.",
            "",
            {} if opened is None else {"": timestamp(opened) if opened else 0},
        ),
        (
            "backup_store_up",
            "1 if the store could be read, otherwise 0.",
            "store",
            {store.store: not store.error for store in backups.stores},
        ),
        (
            "backup_store_newest_timestamp_seconds",
            "Unix time at which the store's newest usable backup was taken, or 0.",
            "store",
            {url: taken(store.newest) for url, store in read.items()},
        ),
        (
            "backup_store_verified_timestamp_seconds",
            "Unix time at which the store's newest verified backup was taken, or 0.",
            "store",
            {url: taken(store.verified) for url, store in read.items()},
        ),
        (
            "backup_store_restore_duration_seconds",
            "Duration of the test restore of the store's newest verified backup.",
            "store",
            {url: store.verified.restore_seconds or 0 for url, store in read.items() if store.verified},
        ),
        (
            "backup_store_failed_backups",
            "Number of backups since the store's newest verified one that were found damaged or failed a check.",
            "store",
            {url: len(store.failed) for url, store in read.items()},
        ),
        (
            "backup_archive_max_lag_seconds",
            "Lag at which the WAL archive has stalled.",
            "",
            {"": backups.max_archive_lag_seconds} if archiving else {},
        ),
        (
            "backup_store_archive_timestamp_seconds",
            "Unix time before which the store's WAL archive has every write, or 0.",
            "store",
            {url: timestamp(store.archived_at) if store.archived_at else 0 for url, store in archiving.items()},
        ),
        (
            "backup_store_archive_lag_seconds",
            "Age of that time when the check ran, or +Inf if the store has no WAL archive.",
            "store",
            {
                url: math.inf if it.archive_lag_seconds is None else it.archive_lag_seconds
                for url, it in archiving.items()
            },
        ),
    ]
