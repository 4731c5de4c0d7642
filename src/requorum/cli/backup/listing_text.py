"""Print lists and descriptions of backups."""

import datetime
import time
from collections.abc import Sequence

from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import format_count, format_duration, join_names
from requorum.base.serialization.times import timestamp
from requorum.base.shell import shellwords
from requorum.cli.render.common import format_size, new_table
from requorum.cli.terminal import console
from requorum.features.backups.reports.backup_list import (
    BackupList,
    BackupShow,
    ListedArchive,
    ListedBackup,
    ListedTimeline,
)
from requorum.features.backups.selection import SKEW
from requorum.reports.backup_manifest import Manifest

_STYLES = {"verified": "green", "damaged": "red", "unreadable": "red", "unsigned": "red"}
_TIMELINES = 5
_SUBJECTS = {"spool": "before the upload", "store": "from the store"}


def print_list(report: BackupList, *, wide: bool) -> None:
    """Print a table of backups, and then how far the latest can be trusted."""
    screen = console.console()
    subject = f"backups of {report.cluster}" if report.cluster else "backups"
    for store in report.stores:
        if store.missing:
            screen.print(f"The directory {store.store} does not exist. Check its path, and that its disk is mounted.")
    read = [store.store for store in report.stores if not (store.problem or store.missing)]
    if not read:
        return
    subject += f" in {join_names(read)}"
    if not report.backups:
        if any(store.parent for store in report.stores):
            return  # a warning names the right store
        gone = any(reason.code == "backups-gone" for reason in report.warning_reasons)
        may_be_unmounted = gone or any(store.missing for store in report.stores)  # a new backup would hide that
        advice = "" if may_be_unmounted else " To take one, run `requorum backup create`."
        screen.print(f"There are no {subject}.{advice}")
        return
    screen.print(f"The {subject}:")
    several = len(report.stores) > 1
    columns = ["id", ">age", ">revision", ">size", "state", *([">copies"] if several else [])]
    table = new_table(*columns, *(("test-restored", ">keys", "etcd", "cluster id", "encrypted") if wide else ()))
    for backup in report.backups:
        manifest = backup.manifest
        cells = [backup.id, *((_age(manifest.time), str(manifest.revision)) if manifest else ("-", "-"))]
        relation = f", {backup.relation.replace('-', ' ')}" if backup.relation else ""
        pins = sum(copy.pinned for copy in backup.copies)
        pinned = "" if not pins else ", pinned" if pins == len(backup.copies) else ", partly pinned"
        interim = ", interim" if manifest and manifest.interim else ""
        state = console.styled(
            (backup.state, _STYLES.get(backup.state, "yellow")), (relation, "yellow"), interim, pinned
        )
        good = sum(copy.state in ("verified", "unverified") for copy in backup.copies)
        more = [f"{good}/{len(report.stores)}"] if several else []
        if wide and manifest:
            check = backup.restored
            more += [f"{_moment(check.time)}, in {_seconds(check.seconds)}" if check else "-", _known(manifest.keys)]
            more += [manifest.etcd_version, manifest.cluster_id, "yes" if manifest.recipients else "no"]
        table.add_row(*cells, format_size(backup.copies[0].size), state, *more)
    screen.print(table)
    _print_timelines(report.timelines if wide else report.timelines[-_TIMELINES:])
    latest = next((backup for backup in report.backups if backup.id == report.latest), None)
    if latest is None and any(reason.code == "timelines-undecided" for reason in report.warning_reasons):
        return  # the warning says why
    if latest is None and any(backup.relation == "other-cluster" for backup in report.backups):
        screen.print(
            "The cluster that is now on these hosts has no usable backup. If it lost its data, preview a restore with "
            "`requorum restore latest --dry-run`."
        )
        return
    if latest is None:
        screen.print("No backup is usable. To take one, run `requorum backup create`.")
        return
    screen.print(f"The latest backup{_proof(report, latest)}")
    if not latest.restored and (verified := next((backup for backup in report.backups if backup.restored), None)):
        screen.print(f"The newest verified backup{_proof(report, verified)}")


def _print_timelines(timelines: Sequence[ListedTimeline]) -> None:
    if len(timelines) < 2:
        return
    table = new_table("timeline", "since", "cause", ">from revision", "state")
    for item in timelines:
        state = (
            console.styled((item.state.replace("-", " "), "red"))
            if item.state == "undecided"
            else item.state.replace("-", " ")
        )
        cause = "move" if item.moved else item.cause.replace("-", " ")
        table.add_row(item.id, item.time, cause, str(item.fork_revision or "-"), state)
    console.console().print(table)


def print_archive(archive: ListedArchive) -> None:
    """Print the times that the WAL archive can restore, and the gaps between them."""
    screen = console.console()
    screen.print(f"The WAL archive ({format_count(archive.objects, 'object')}, {format_size(archive.size)}):")
    lines = [
        (period.since, period.until, ("can be restored", "green"), f" from {period.base}") for period in archive.periods
    ]
    lines += [(gap.since, gap.until, ("GAP", "yellow"), f": {gap.cause}") for gap in archive.gaps]
    for since, until, state, cause in sorted(lines):
        screen.print(console.styled(f"  {since} to {until}  ", state, cause))


def print_backup(report: BackupShow) -> None:
    """Print a backup's manifest, copies and checks."""
    screen, backup = console.console(), report.backup
    screen.print(f"Backup {backup.id} of {report.cluster}{_proof(report, backup)}")
    for label, text in _facts(backup.manifest) if backup.manifest else ():
        screen.item(f"  {label:12}", text)
    for copy in backup.copies:
        screen.item(
            f"  {'copy':12}",
            f"{copy.store}/{report.cluster}/{backup.id} ({copy.state}{', pinned' if copy.pinned else ''})",
        )
        for check in copy.checks:
            method = f"test restore {_SUBJECTS[check.subject]}" if check.method == "restore" else "digest check"
            result = f"passed in {_seconds(check.seconds)}" if check.passed else f"FAILED: {check.problem}"
            screen.item(" " * 14, f"{_moment(check.time)}: {method} {result}")


def print_remarks(report: BackupList | BackupShow, shown: Sequence[str]) -> None:
    """Print warnings, and the stores' clusters that are not in ``shown``, to standard error."""
    screen = console.console(err=True)
    for store in report.stores:
        if others := [name for name in store.other_clusters if name not in shown]:
            screen.print(
                f"note: {store.store} also has backups of {abridged(others)}; select them with `--cluster NAME`"
            )
    for note in report.notes if isinstance(report, BackupList) else ():
        screen.print(f"note: {note}")
    for warning in report.warnings:
        screen.print(console.styled(("warning: ", "yellow"), warning))


def _proof(report: BackupList | BackupShow, backup: ListedBackup) -> str:
    """Complete a sentence whose subject is the backup."""
    if backup.manifest is None or backup.state == "damaged":
        return f" is {backup.state}."
    taken = f", taken at {_moment(backup.manifest.time)},"
    if check := backup.restored:
        return (
            f"{taken} was test-restored at {_moment(check.time)}, in {_seconds(check.seconds)} "
            f"({_SUBJECTS[check.subject]})."
        )
    cluster = ("--cluster", report.cluster) if any(store.other_clusters for store in report.stores) else ()
    command = shellwords.requorum("backup", "verify", backup.id, *cluster)
    return f"{taken} is not proven to restore. To test it, run `{command}`."


def _facts(manifest: Manifest) -> list[tuple[str, str]]:
    members = [f"{m.name} ({m.id}{', learner' if m.learner else ''}) {' '.join(m.peer_urls)}" for m in manifest.members]
    facts = [
        ("taken by", manifest.taken_by),
        ("taken from", manifest.source),
        ("etcd", f"{manifest.etcd_version}, cluster ID {manifest.cluster_id}"),
        ("kube-system", manifest.kubernetes_uid),
        ("revision", f"{manifest.revision} (index {manifest.index}, term {manifest.term})"),
        ("keys", _known(manifest.keys)),
        ("hash", _known(manifest.hash)),
        *(("member", member) for member in members),
        *_host_facts(manifest),
        ("encrypted", f"to {', '.join(manifest.recipients)}" if manifest.recipients else "no"),
        ("Secret keys", ", ".join(manifest.encryption_keys or ())),
        *(("file", f"{f.name}, {format_size(f.size)} ({format_size(f.plain_size)} unpacked)") for f in manifest.files),
    ]
    return [(label, text) for label, text in facts if text]


def _host_facts(manifest: Manifest) -> list[tuple[str, str]]:
    if manifest.hosts is None:
        return [
            (
                "host files",
                "not recorded; `requorum backup get ID DIR` lists them" if len(manifest.files) > 1 else "none",
            )
        ]
    contents = "configuration, certificates and keys" if manifest.has_secrets else "configuration"
    complete = [host.member or host.name for host in manifest.hosts if host.complete]
    return [
        ("host files", f"{contents} of {join_names(complete)}" if complete else "" if manifest.hosts else "none"),
        ("lacks", f"some or all files of {join_names(manifest.lacking)}" if manifest.lacking else ""),
    ]


def _known(number: int | None) -> str:
    return "unknown" if number is None else str(number)


def _age(text: str) -> str:
    seconds = time.time() - timestamp(text)
    return "future" if seconds < -SKEW else format_duration(max(seconds, 0))


def _moment(text: str) -> str:
    """Format a time in this machine's time zone, such as "03:10 UTC today"."""
    moment = datetime.datetime.fromtimestamp(timestamp(text), datetime.UTC).astimezone()
    days = (datetime.datetime.now().astimezone().date() - moment.date()).days
    day = {0: "today", 1: "yesterday"}.get(days, f"on {moment:%Y-%m-%d}")
    return f"{moment:%H:%M %Z} {day}"


def _seconds(seconds: float) -> str:
    return format_duration(seconds) if seconds >= 120 else f"{seconds:.{0 if seconds >= 10 else 1}f} seconds"
