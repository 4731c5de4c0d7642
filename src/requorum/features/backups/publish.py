"""Pack a snapshot and upload it to several stores at once. Each store succeeds or fails by itself."""

import contextlib
import functools
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.features.backups import catalog, failed_uploads, readme, spool
from requorum.features.backups.packing import Abandoned, PackedFile
from requorum.features.backups.stores.base import Denied, Missing, Store, put_retrying
from requorum.features.backups.timelines.recording import Admitted
from requorum.hosts import activity
from requorum.hosts.parallel import Task
from requorum.reports.backup_manifest import Manifest, Verification

ABORT_SECONDS = 5.0
"""How long an abandoned upload may take to remove its partial data."""

Records = tuple[Manifest, Verification | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Published:
    """The result of an upload. ``errors`` has one item for each store, which is None if the backup is complete there."""

    manifest: Manifest
    verification: Verification | None
    errors: tuple[RequorumError | None, ...]


def publish(
    snapshot: Iterable[bytes],
    manifest: Manifest,
    stores: Sequence[Store],
    directory: Path,
    *,
    size: int = 0,
    archives: Mapping[str, Iterable[bytes]] | None = None,
    admit: Callable[[Store], Admitted | str] = lambda _: Admitted(),
    finish: Callable[[Manifest], Records] = lambda manifest: (manifest, None),
) -> Published:
    """Upload a snapshot while it is read, encrypted to ``manifest.recipients``. ``directory`` is a spool.

    - ``size``: the snapshot's approximate size, for the progress bar.
    - ``archives``: the tar archives to include, by role.
    - ``admit``: called before a store is written to. It returns the backup's place in that store's history, or only
      its ``reset_time``. It raises RequorumError to exclude the store.
    - ``finish``: receives the manifest with its files while the uploads continue, and returns the records to write.

    A store's error is returned. Any other error is raised, and leaves no complete backup.
    """
    contents = {"snapshot": snapshot, **(archives or {})}
    assert manifest.recipients or "secrets" not in contents
    backup = _Backup(manifest, size, admit)
    uploads: list[Task[RequorumError | None]] = []
    try:
        for role in contents:
            name = "snapshot.db" if role == "snapshot" else f"{role}.tar"
            backup.files.append(PackedFile(directory, role, name, manifest.recipients))
        uploads += [Task(functools.partial(backup.upload, store), daemon=True) for store in stores]
        with contextlib.suppress(Abandoned):
            pairs = zip(backup.files, contents.values(), strict=True)
            packed = tuple(file.pack(_while_needed(blocks, uploads)) for file, blocks in pairs)
            backup.records = finish(replace(manifest, files=packed))
        backup.decided.set()
        errors = tuple(upload.result() for upload in uploads)
    except OSError as err:
        raise spool.failure(directory.parent, err) from err
    finally:
        backup.decided.set()
        for file in backup.files:
            file.close()
        for upload in uploads:
            upload.wait(ABORT_SECONDS)
    manifest, verification = backup.records or (manifest, None)
    manifest = _placed(manifest, max(backup.places, key=lambda it: (it.reset_time, it.timeline), default=Admitted()))
    failed_uploads.record(manifest.cluster, stores, errors)
    return Published(manifest=manifest, verification=verification, errors=errors)


def _placed(manifest: Manifest, place: Admitted) -> Manifest:
    return replace(manifest, timeline=place.timeline, reset_time=place.reset_time)


def _while_needed(blocks: Iterable[bytes], uploads: Sequence[Task[RequorumError | None]]) -> Iterator[bytes]:
    for block in blocks:
        if all(upload.wait(0) for upload in uploads):
            raise Abandoned("every store has failed")
        yield block


class _Backup:
    """The state that the uploads share. Once ``decided`` is set, ``records`` is None only if packing failed."""

    def __init__(self, draft: Manifest, size: int, admit: Callable[[Store], Admitted | str]) -> None:
        self._draft, self._size, self._admit = draft, size, admit
        self.files: list[PackedFile] = []
        self.records: Records | None = None
        self.places: list[Admitted] = []
        self.decided = threading.Event()

    def upload(self, store: Store) -> RequorumError | None:
        entry = catalog.Entry(store=store, cluster=self._draft.cluster, id=self._draft.id, objects={})
        try:
            admitted = self._admit(store)
            place = Admitted(reset_time=admitted) if isinstance(admitted, str) else admitted
            ensure_readme(store)
            with activity.transferring(f"upload to {store.url}", self._size) as advance:
                for file in self.files:
                    put_retrying(store, entry.key(file.name), functools.partial(file.chunks, advance))
            self.decided.wait()
            if self.records is None:
                return Abandoned("the backup was not finished")
            manifest, verification = self.records
            catalog.write_sums(entry, manifest)
            if verification:
                catalog.write_verification(entry, verification)
            catalog.write_manifest(entry, _placed(manifest, place))
            self.places.append(place)
        except RequorumError as err:
            return err
        return None


def ensure_readme(store: Store) -> None:
    """Write the README unless there is one. A writer may be restricted to its cluster's directory."""
    try:
        next(store.get(readme.NAME), b"")
    except (Missing, Denied):
        with contextlib.suppress(Denied):
            store.put(readme.NAME, [readme.TEXT.encode()])
