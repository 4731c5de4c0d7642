"""Download, check, decrypt and decompress a file of one store's copy of a backup.

:mod:`requorum.features.backups.reading.stores` tries each store's copy until one is intact.
:func:`check` and :func:`unpack` judge a single copy instead: they repair nothing, and the bytes must match its manifest.
"""

import contextlib
import hashlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import IO

from requorum.base.errors import RequorumError
from requorum.features.backups import catalog, spool
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.stores.base import Missing
from requorum.hosts import activity
from requorum.hosts.parallel import call_with_timeout
from requorum.reports.backup_manifest import BackupFile
from requorum.survey.datafiles.failures import BadCopy, CannotUnpack
from requorum.survey.datafiles.unpacking import age
from requorum.survey.datafiles.unpacking.compression import Decompression
from requorum.survey.datafiles.workspace import Workspace
from requorum.survey.evidence.codes import KEY_CODES


def download(
    copy: StoredBackup, file: BackupFile | None, workspace: Workspace, *, stall_seconds: float | None = None
) -> IO[bytes]:
    """Return a file's stored bytes, once they match the manifest. Without ``file``, return the snapshot unchecked.

    Raises Missing or Altered if the copy is damaged, and TimeoutError if nothing arrives for ``stall_seconds``.
    """
    entry = copy.entry
    if file:
        chunks, size = catalog.checked_chunks(copy, file), file.size
    else:
        chunks, size = iter(entry.store.get(entry.key(entry.snapshot_name))), entry.objects[entry.snapshot_name].size
    if stall_seconds is None:
        return workspace.store(chunks, any_content=True)
    with activity.transferring(f"download {entry.id}", size) as advance:
        return workspace.store(_unless_stalled(chunks, stall_seconds, advance), any_content=True)


def plain_blocks(
    packed: IO[bytes], identities: Sequence[Path], workspace: Workspace, *, encrypted: bool
) -> Iterable[bytes]:
    """Decrypt a downloaded file, and return its decompressed blocks. Both steps raise CannotUnpack."""
    if encrypted:
        packed = age.decrypt(packed, identities, workspace)
        workspace.keep_only([packed])
    return Decompression("zstd", packed)


def check(copy: StoredBackup, file: BackupFile) -> None:
    """Compare a file's stored bytes with the manifest, without keeping them. Raises BadCopy or StoreError."""
    with _damage_as_bad_copy(file):
        for _ in catalog.checked_chunks(copy, file):
            pass


def unpack(copy: StoredBackup, file: BackupFile, directory: Path, identities: Sequence[Path], target: Path) -> None:
    """Write a file's plain bytes to ``target``, and check them. ``directory`` is a spool.

    Raises BadCopy, or RequorumError if the file cannot be checked.
    """
    encrypted = file.name.endswith(".age")
    try:
        if identities and copy.manifest and encrypted:
            age.require_identity(copy.manifest.recipients, identities)
        spool.require_space(directory, file.size + file.plain_size)
        with contextlib.closing(Workspace(directory)) as workspace:
            with _damage_as_bad_copy(file):
                packed = download(copy, file, workspace)
            blocks = plain_blocks(packed, identities, workspace, encrypted=encrypted)
            with target.open("wb") as output:
                output.writelines(_checked_plain(blocks, file))
    except OSError as err:
        raise spool.failure(directory.parent, err) from err
    except CannotUnpack as err:
        if err.code in ("archive-damaged", "archive-truncated"):
            raise BadCopy("restore", f"{file.name}: {err.problem}") from err
        if err.code == "no-space":
            raise RequorumError(err.problem, code="no-space", hint=spool.HINT) from err
        subject = "" if err.code in KEY_CODES else f"{file.name}: "
        raise RequorumError(subject + err.problem, code="backup-not-unpacked", hint=err.advice) from err


def _unless_stalled(chunks: Iterator[bytes], seconds: float, advance: Callable[[int], object]) -> Iterator[bytes]:
    while (chunk := call_with_timeout(lambda: next(chunks, None), seconds)) is not None:
        advance(len(chunk))
        yield chunk


@contextlib.contextmanager
def _damage_as_bad_copy(file: BackupFile) -> Iterator[None]:
    try:
        yield
    except Missing as err:
        raise BadCopy("digest", f"{file.name} is missing") from err
    except catalog.Altered as err:
        raise BadCopy("digest", f"{file.name} was altered: its SHA-256 does not match the manifest") from err


def _checked_plain(blocks: Iterable[bytes], file: BackupFile) -> Iterator[bytes]:
    digest, size = hashlib.sha256(), 0
    for block in blocks:
        digest.update(block)
        size += len(block)
        if size > file.plain_size:
            break
        yield block
    if (size, digest.hexdigest()) != (file.plain_size, file.plain_sha256):
        raise BadCopy("restore", f"{file.name} unpacks to data whose SHA-256 does not match the manifest")
