"""Check one store's copy of a backup: its stored bytes, its unpacked bytes, and a test restore."""

import contextlib
import hashlib
import os
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import IO, Literal

from requorum.backups import catalog, spool
from requorum.backups.catalog import StoredBackup
from requorum.backups.manifest import BackupFile, Manifest, Verification, format_time
from requorum.backups.stores.base import Missing
from requorum.datafiles.failures import CannotUnpack
from requorum.datafiles.unpacking import age
from requorum.datafiles.unpacking.compression import Decompression
from requorum.datafiles.workspace import Workspace
from requorum.errors import RequorumError
from requorum.evidence.codes import KEY_CODES
from requorum.operations.backup import encryption_keys
from requorum.operations.backup.trial_restore import trial_restore
from requorum.operations.hosts import ClusterAccess, HostSelection


class BadCopy(Exception):
    """The copy is bad. A later check of the digests alone can clear only a failure of the "digest" method."""

    def __init__(self, method: Literal["restore", "digest"], problem: str) -> None:
        super().__init__(problem)
        self.method = method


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
        for file in manifest.files:
            if file not in unpacked:
                for _ in _stored_chunks(copy, file):
                    pass
        if unpacked:
            with spool.open_spool(spool_dir) as directory:
                snapshot = directory / "snapshot"
                for file in sorted(unpacked, key=lambda file: file.size):  # a wrong key fails before a long download
                    unpack(
                        copy, file, directory, at.identities, snapshot if file.role == "snapshot" else Path(os.devnull)
                    )
                result = trial_restore(snapshot, manifest, access, "store", etcd_dir=at.etcd_dir)
                keys = encryption_keys.keys_in(snapshot) if keys is None else keys
    except BadCopy as bad:
        result = replace(result, method=bad.method, passed=False, problem=str(bad))
    return replace(result, time=format_time(time.time()), seconds=round(time.monotonic() - began, 3)), keys


def _stored_chunks(copy: StoredBackup, file: BackupFile) -> Iterator[bytes]:
    try:
        yield from catalog.checked_chunks(copy, file)
    except Missing as err:
        raise BadCopy("digest", f"{file.name} is missing") from err
    except catalog.Altered as err:
        raise BadCopy("digest", f"{file.name} was altered: its SHA-256 does not match the manifest") from err


def unpack(copy: StoredBackup, file: BackupFile, directory: Path, identities: Sequence[Path], target: Path) -> None:
    """Write a file's plain bytes to ``target``, and check them. ``directory`` is a spool.

    Raises BadCopy, or RequorumError if the file cannot be checked.
    """
    try:
        if identities and copy.manifest and file.name.endswith(".age"):
            age.require_identity(copy.manifest.recipients, identities)
        spool.require_space(directory, file.size + file.plain_size)
        with contextlib.closing(Workspace(directory)) as workspace:
            packed = workspace.store(_stored_chunks(copy, file), any_content=True)
            if file.name.endswith(".age"):
                packed = age.decrypt(packed, identities, workspace)
                workspace.keep_only([packed])
            with target.open("wb") as output:
                output.writelines(_plain_blocks(packed, file))
    except OSError as err:
        raise spool.failure(directory.parent, err) from err
    except CannotUnpack as err:
        if err.code in ("archive-damaged", "archive-truncated"):
            raise BadCopy("restore", f"{file.name}: {err.problem}") from err
        if err.code == "no-space":
            raise RequorumError(err.problem, code="no-space", hint=spool.HINT) from err
        subject = "" if err.code in KEY_CODES else f"{file.name}: "
        raise RequorumError(subject + err.problem, code="backup-not-unpacked", hint=err.advice) from err


def _plain_blocks(packed: IO[bytes], file: BackupFile) -> Iterator[bytes]:
    digest, size = hashlib.sha256(), 0
    for block in Decompression("zstd", packed):
        digest.update(block)
        size += len(block)
        if size > file.plain_size:
            break
        yield block
    if (size, digest.hexdigest()) != (file.plain_size, file.plain_sha256):
        raise BadCopy("restore", f"{file.name} unpacks to data whose SHA-256 does not match the manifest")
