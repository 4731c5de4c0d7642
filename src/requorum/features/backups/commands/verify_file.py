"""Test-restore a snapshot file on this machine, which may be packed or encrypted."""

import contextlib
import shutil
from dataclasses import replace
from pathlib import Path

from requorum.base import interfaces
from requorum.base.errors import UsageError
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.shell import shellwords
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.features.backups import catalog, spool
from requorum.features.backups.commands.trial_restore import trial_restore
from requorum.features.backups.reports.backup_verify import BackupVerify, CheckedCopy
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import files
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.support import inputs
from requorum.reports.backup_manifest import MAX_RECORD_BYTES, Manifest, parse_manifest
from requorum.survey.datafiles.files import DataFiles

__all__ = ["verify_file"]


def verify_file(
    path: Path, at: HostSelection, access: ClusterAccess | None = None, *, spool_dir: Path | None = None
) -> BackupVerify:
    """Check a file, and compare it with its manifest if that is next to it. Nothing is recorded.

    Raises RequorumError if the file cannot be checked.
    """
    path = path.absolute()
    with spool.open_spool(spool_dir) as directory:
        _fetch(path, snapshot := directory / "snapshot", at)
        beside = _manifest_beside(path)
        manifest = beside if beside and beside.snapshot.plain_sha256 == files.compute_sha256(snapshot) else None
        check = trial_restore(snapshot, manifest or _describe(snapshot), access, "spool", etcd_dir=at.etcd_dir)
    copy = CheckedCopy(
        id=path.name,
        store=str(path.parent),
        result="restored" if check.passed else "bad",
        verification=check if manifest else replace(check, compared=()),
        problem=check.problem,
        hint="" if check.passed else f"for details, run `{shellwords.requorum('inspect', '--verify', str(path))}`",
    )
    report = BackupVerify(cluster=manifest.cluster if manifest else "", passed=check.passed, copies=(copy,))
    if beside and not manifest:
        text = f"{path} is not the snapshot of backup {beside.id}, which the {catalog.MANIFEST} next to it describes"
        return add_warnings(report, Reason(code="backup-sums-wrong", text=text))
    return report


def _fetch(path: Path, target: Path, at: HostSelection) -> None:
    with DataFiles(at.identities) as data, inputs.reading(str(path), "a snapshot file, a backup ID or `latest`"):
        if not (db := interfaces.objects.files_of_backup(data, LocalConnection(), str(path)).db):
            raise UsageError(f"{path} has no snapshot")
        spool.require_space(target.parent, db.stat().st_size)
        try:
            shutil.copyfile(db, target)
        except OSError as err:
            raise spool.failure(target.parent.parent, err) from err


def _manifest_beside(path: Path) -> Manifest | None:
    with contextlib.suppress(OSError, ValueError):
        return parse_manifest(files.read_head(path.with_name(catalog.MANIFEST), MAX_RECORD_BYTES + 1))
    return None


def _describe(snapshot: Path) -> Manifest:
    """Return what a snapshot says about itself. If it is unreadable, the test restore reports that."""
    blank = Manifest(
        id="", cluster="", cluster_id="", members=(), etcd_version="", revision=0, index=0, term=0, time=""
    )
    try:
        facts = dbfile.read_facts(str(snapshot))
    except EtcdFileError:
        return blank
    return replace(blank, etcd_version=facts.cluster_version or facts.storage_version, revision=facts.revision)
