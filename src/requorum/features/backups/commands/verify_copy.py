"""Check one store's copy of a backup: its stored bytes, its unpacked bytes, and a test restore."""

import os
import time
from dataclasses import replace
from pathlib import Path

from requorum.base.serialization.times import format_time
from requorum.features.backups import spool
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.commands import encryption_keys
from requorum.features.backups.commands.trial_restore import trial_restore
from requorum.features.backups.reading import stored_copy
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.reports.backup_manifest import Manifest, Verification
from requorum.survey.datafiles.failures import BadCopy
from requorum.survey.datafiles.files import DataFiles


def check_copy(
    copy: StoredBackup, manifest: Manifest, access: ClusterAccess | None, at: HostSelection, spool_dir: Path | None
) -> tuple[Verification, tuple[str, ...] | None]:
    """Return the result, and the keys that Kubernetes encrypted values with. Raises RequorumError if it cannot check."""
    began, keys = time.monotonic(), manifest.encryption_keys
    readable = [
        file
        for file in manifest.files
        if file.role in ("snapshot", "config", "secrets") and (at.identities or not file.name.endswith(".age"))
    ]
    unpacked = readable if manifest.snapshot in readable else []
    result = Verification(
        time="", seconds=0, method="digest", subject="store", passed=True, plain_sha256=manifest.snapshot.plain_sha256
    )
    try:
        with DataFiles(at.identities) as data:
            for file in manifest.files:
                if file not in unpacked:
                    stored_copy.check(copy, file)
            if unpacked:
                with spool.open_spool(spool_dir) as directory:
                    snapshot = directory / "snapshot"
                    # A wrong key fails on a small file, before a long download.
                    for file in sorted(unpacked, key=lambda file: file.size):
                        target = snapshot if file.role == "snapshot" else Path(os.devnull)
                        stored_copy.unpack(copy, file, directory, data.identities, target)
                    result = trial_restore(snapshot, manifest, access, "store", etcd_dir=at.etcd_dir)
                    keys = encryption_keys.keys_in(snapshot) if keys is None else keys
    except BadCopy as bad:
        result = replace(result, method=bad.method, passed=False, problem=str(bad))
    return replace(result, time=format_time(time.time()), seconds=round(time.monotonic() - began, 3)), keys
