"""Download a backup, and unpack its files into a private directory that appears whole or not at all."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

import msgspec

from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.features.backups import catalog, freshness, host_archive, spool
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.commands import listing
from requorum.features.backups.commands.targets import Target
from requorum.features.backups.reading import stored_copy
from requorum.features.backups.reports.backup_change import BackupGet
from requorum.features.backups.stores.base import StoreError
from requorum.features.backups.timelines.listing import list_each
from requorum.hosts.system import files
from requorum.reports.backup_manifest import Manifest
from requorum.survey.datafiles.failures import BadCopy
from requorum.survey.datafiles.files import DataFiles

__all__ = ["get"]

_UNCHANGED = "nothing was written"


def get(target: Target, name: str, directory: Path, identities: Sequence[Path] = ()) -> BackupGet:
    """Unpack the first intact copy of the backup ``name`` into ``directory``, which must be new or empty.

    Raises UsageError or NoSource if there is no such backup, and RequorumError if no copy can be unpacked.
    """
    directory = Path(os.path.realpath(directory))
    _require_unused(directory)
    copies, warnings = listing.find_copies(target, name)
    copies, doubts = listing.open_named(copies)
    warnings += doubts
    failures: list[RequorumError] = []
    for copy in copies:
        entry = copy.entry
        try:
            names = _unpack_into(copy, directory, identities)
        except BadCopy as bad:
            text, hint = (
                f"{entry.id} in {entry.store.url} is damaged: {bad}",
                "run `requorum backup list` to find another",
            )
            failures.append(RequorumError(text, code="backup-damaged", changed=_UNCHANGED, hint=hint))
            continue
        except StoreError as err:
            failures.append(err)
            continue
        assert copy.manifest
        if copy.manifest.recipients:
            with contextlib.suppress(StoreError):  # a reader may have no right to write
                freshness.record_key_proof(entry, copy.manifest.recipients)
        problems = [failure.message for failure in failures]
        problems += [f"{entry.store.url}: {entry.id}: {copy.problem}"] if copy.problem else []
        warnings += [Reason(code="backup-copy-damaged", subject=entry.id, text=text) for text in problems]
        report = BackupGet(
            cluster=target.cluster,
            id=entry.id,
            store=entry.store.url,
            directory=str(directory),
            files=names,
            manifest=copy.manifest,
            lacking_in=_backups_with(target, copy.manifest),
        )
        return with_warnings(report, warnings)
    raise failures[0]


def _backups_with(target: Target, manifest: Manifest) -> dict[str, str]:
    """Return the ID of the newest backup with the keys of each member or host that ``manifest`` lacks."""
    if not (manifest.has_secrets and manifest.hosts is not None and manifest.lacking):
        return {}
    oldest_first = reversed(listing.history_of(list_each(target.stores, target.cluster)[0]).backups)
    return {
        name: backup.id
        for backup in oldest_first
        if backup.usable and backup.manifest.has_secrets and backup.manifest.same_cluster(manifest)
        for host in backup.manifest.saved_hosts
        if host.complete and (name := host.member or host.name) in manifest.lacking
    }


def _require_unused(directory: Path) -> None:
    hint = "name a directory that does not exist yet, inside one that you can write to"
    try:
        if directory.exists() and (any(directory.iterdir()) or directory.is_mount() or directory == Path.cwd()):
            raise UsageError(f"{directory} is already in use", changed=_UNCHANGED, hint=hint)
        if not os.access(directory.parent, os.W_OK):
            raise UsageError(f"cannot write to {directory.parent}", changed=_UNCHANGED, hint=hint)
    except OSError as err:
        raise UsageError(f"cannot use {directory}: {err.strerror}", changed=_UNCHANGED, hint=hint) from err


def _unpack_into(copy: StoredBackup, directory: Path, identities: Sequence[Path]) -> tuple[str, ...]:
    """Build the directory in a spool beside it, and rename it. Return its files."""
    if copy.manifest is None:
        raise BadCopy("digest", copy.problem)
    try:
        with DataFiles(identities) as data, spool.open_spool(directory.parent) as work:
            files.make_dir(staged := work / "files")
            for file in sorted(copy.manifest.files, key=lambda file: file.size):  # a wrong key fails early
                if file.role == "snapshot":
                    stored_copy.unpack(copy, file, work, data.identities, staged / "snapshot.db")
                elif file.role in ("config", "secrets"):
                    stored_copy.unpack(copy, file, work, data.identities, work / f"{file.role}.tar")
                    _extract(work / f"{file.role}.tar", staged / file.role)
            (staged / catalog.MANIFEST).write_bytes(msgspec.json.format(msgspec.json.encode(copy.manifest)) + b"\n")
            paths = sorted(path for path in staged.rglob("*") if path.is_file())
            for path in paths:
                path.chmod(0o600)
                with path.open("rb") as written:
                    os.fsync(written.fileno())
            for parent in {path.parent for path in paths}:
                files.fsync_dir(parent)
            staged.rename(directory)
            files.fsync_dir(directory.parent)
    except (spool.SpoolError, OSError) as err:
        error = spool.failure(directory.parent, err) if isinstance(err, OSError) else err
        hint = "free some space, or name a directory on another disk"
        raise RequorumError(error.message, code=error.code, changed=_UNCHANGED, hint=hint) from err
    return tuple(str(path.relative_to(staged)) for path in paths)


def _extract(archive_path: Path, directory: Path) -> None:
    """Write an archive's files below ``directory``."""
    try:
        with archive_path.open("rb") as file:
            entries = host_archive.read(file)
        for name, saved in entries.items():
            if saved.raw is not None:
                files.make_dir((path := directory / name).parent)
                with path.open("xb") as output:
                    output.write(saved.raw)
    except ValueError as err:
        raise BadCopy("restore", f"{archive_path.name} {err}") from err
    except FileExistsError as err:
        raise BadCopy("restore", f"{archive_path.name} is not a valid archive") from err
