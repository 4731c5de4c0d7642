"""``requorum backup verify``: test-restore stored backups."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.base.messages.phrases import format_count, join_names
from requorum.cli import options
from requorum.cli.backup import options as backup_options

if TYPE_CHECKING:
    from requorum.features.backups.reports.backup_verify import BackupVerify, CheckedArchive, CheckedCopy
    from requorum.operations.hosts import HostSelection

_LABELS = {"revision": "revision", "keys": "key count", "hash": "hash"}


@click.command()
@click.argument("backup", required=False)
@click.option("--all", "every", is_flag=True, help="Check every backup instead of one.")
@backup_options.stores
@click.option(
    "--spool-dir",
    type=click.Path(path_type=Path, file_okay=False),
    help="The directory for temporary files, which need twice the snapshot's size (default: in the state directory).",
)
@options.cluster_selection
@options.output()
def verify(
    backup: str | None, every: bool, stores: tuple[str, ...], spool_dir: Path | None, where: HostSelection, output: str
) -> int:
    """Restore a backup in a temporary etcd, and record the result.

    BACKUP is an ID, the start of one, or `latest` (the default). Each store's copy is downloaded and restored, and its
    revision, key count and hash are compared with the manifest. The cluster is not changed. If this machine has no
    suitable etcd, the temporary etcd runs on a member's host.

    Any WAL archive is replayed from the backup before, and compared in the same way.
    The entries after the newest backup are decrypted and checked.

    BACKUP can also be a snapshot file on this machine. Its result is not recorded.

    An encrypted backup needs --identity. Without it, only the digests of the stored files are checked.

    Exits with 1 if a copy or the archive is bad or no copy of a backup could be checked, 3 if only digests or only
    some copies were checked or there is another warning, and 6 if there is no backup.
    """
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console
    from requorum.features.backups.commands import targets, verify_file
    from requorum.features.backups.commands import verify as operation

    if every and backup is not None:
        raise errors.UsageError("BACKUP and --all cannot be combined", hint="name one backup, or use only `--all`")
    name = "latest" if backup is None and not every else backup  # None selects every backup
    as_data = options.is_machine_readable(output)
    show: Callable[[CheckedCopy], object] = str if as_data else _print_copy
    reports, failures = [], []
    file = _file_of(name) if name and name != "latest" else None
    with targets.open_targets(where, stores, every=bool(file)) as opened:
        selected = opened[:1] if file else opened  # a file is checked only once
        for target in selected:
            if len(selected) > 1 and not as_data:
                console.print_lines(f"{target.cluster}:")
            try:
                if file:
                    report = verify_file.verify_file(file, where, target.access, spool_dir=spool_dir)
                    show(report.copies[0])
                else:
                    report = operation.verify(target, where, name, spool_dir=spool_dir, show=show)
            except errors.RequorumError as err:
                failures.append(err)
                continue
            reports.append(report)
            if as_data:
                render.print_data(report, output)
            else:
                for part in report.archive:
                    _print_archive(part)
                for warning in report.warnings:
                    console.console().print(console.styled(("warning: ", "yellow"), warning))
    return _conclude(reports, failures)


def _conclude(reports: list[BackupVerify], failures: list[errors.RequorumError]) -> int:
    """Print an error for each failed report and each failure, and return the exit code."""
    from requorum.cli.terminal.failures import print_error
    from requorum.features.backups.commands import verify as operation

    if reports:  # an ID belongs to only one of the clusters
        failures = [failure for failure in failures if not isinstance(failure, errors.UsageError)]
    if failures := [*(operation.failure_of(report) for report in reports if not report.passed), *failures]:
        for failure in failures:
            print_error(failure.code, failure.message, failure.changed, failure.advice)
        return failures[0].exit_code
    unchecked = any(copy.result == "not-checked" for report in reports for copy in report.copies)
    return errors.DONE_WITH_WARNINGS if unchecked or any(report.warnings for report in reports) else errors.DONE


def _file_of(name: str) -> Path | None:
    """Return the file that the argument stands for, or None if it can only be a backup's ID."""
    for path in (name, os.path.join(name, "snapshot.db")):
        if os.path.isfile(path):
            return Path(path)
    if "/" in name or "." in name:
        raise errors.UsageError(f"{name}: no such file", hint="name a snapshot file, a backup's ID, or `latest`")
    return None


def _print_copy(copy: CheckedCopy) -> None:
    from requorum.cli.terminal import console

    check = copy.verification
    if copy.result == "restored" and check:
        matched = join_names(_LABELS[name] for name in check.compared)
        skipped = join_names(label for name, label in _LABELS.items() if name not in check.compared)
        status = "restored", "green"
        detail = f" in {check.seconds:.1f} s with etcd {check.etcd_version}"
        detail += f"; the {matched} matched the manifest" if matched else "; it was not compared with a manifest"
        detail += f"; the {skipped} could not be compared" if matched and skipped else ""
    elif copy.result == "digest-only":
        status, detail = ("digests match", "yellow"), "; the backup was not decrypted or restored"
    elif copy.result == "removed":
        status, detail = ("removed", "yellow"), " from the store during the check"
    elif copy.result == "bad":
        status, detail = ("BAD", "red"), f": {copy.problem}"
    else:
        status, detail = ("not checked", "red"), f": {copy.problem}; nothing was recorded"
    console.console().print(console.styled(f"{copy.id} in {copy.store}: ", status, detail))


def _print_archive(part: CheckedArchive) -> None:
    from requorum.cli.terminal import console

    matched = join_names(_LABELS[name] for name in part.compared)
    status, detail = {
        "replayed": (("replayed", "green"), f" in {part.seconds:.1f} s; the {matched} matched {part.until}"),
        "decrypted": (("intact", "green"), "; it can be replayed and compared once there is a later backup"),
        "digest-only": (("digests match", "yellow"), "; it was not decrypted or replayed"),
        "bad": (("BAD", "red"), f": {part.problem}"),
        "not-checked": (("not checked", "red"), f": {part.problem}"),
    }[part.result]
    subject = f"WAL archive after {part.base} ({format_count(part.last - part.first + 1, 'entry', 'entries')}) in {part.store}: "
    console.console().print(console.styled(subject, status, detail))
