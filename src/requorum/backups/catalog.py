"""Name and read the backups in a store. Objects are only ever added, so writers need no lock or delete permission.

README.md
CLUSTER/ID/snapshot.db.zst[.age]     and the other files that the manifest lists
CLUSTER/ID/SHA256SUMS
CLUSTER/ID/verified-ID.json          one for each check
CLUSTER/ID/manifest.json             written last, deleted first
"""

import datetime
import re
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeVar

import msgspec

from requorum import decoding
from requorum.backups.manifest import SCHEMA, Manifest, Verification
from requorum.backups.stores.base import Missing, Store, StoredObject, StoreError
from requorum.hosts.parallel import parallel_map

T = TypeVar("T")

MANIFEST = "manifest.json"
MAX_RECORD_BYTES = 1 << 20
PARALLEL_READS = 8
_ID = r"[0-9]{8}T[0-9]{6}Z-[0-9a-f]{6}"
_KEY = re.compile(rf"([\w.-]+)/({_ID})/([^/]+)")
_VERIFICATION = re.compile(rf"verified-{_ID}\.json")


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """The directory of one backup, as a listing shows it. ``objects`` is keyed by file name."""

    store: Store
    cluster: str
    id: str
    objects: dict[str, StoredObject]

    @property
    def complete(self) -> bool:
        """Whether the upload finished."""
        return MANIFEST in self.objects

    def key(self, name: str) -> str:
        """Return the key of one of the backup's files."""
        return f"{self.cluster}/{self.id}/{name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredBackup:
    """A backup with its records, oldest check first. ``problem`` is why it is unusable, if that is known."""

    entry: Entry
    manifest: Manifest | None
    verifications: tuple[Verification, ...] = ()
    problem: str = ""

    @property
    def verified(self) -> Verification | None:
        """The latest test restore, or None if there was none or the backup has a problem."""
        restores = [check for check in self.verifications if check.method == "restore" and check.passed]
        return restores[-1] if restores and not self.problem else None


def new_id(now: datetime.datetime) -> str:
    """Return a unique name that sorts by time."""
    return f"{now.astimezone(datetime.UTC):%Y%m%dT%H%M%SZ}-{secrets.token_hex(3)}"


def list_entries(store: Store, cluster: str = "") -> list[Entry]:
    """List the backups of one cluster, or of all, by descending ID. No object is read, and foreign files are ignored."""
    entries: dict[tuple[str, str], Entry] = {}
    for stored in store.objects(cluster):
        if match := _KEY.fullmatch(stored.key):
            name, backup_id, file = match.groups()
            entry = entries.setdefault((backup_id, name), Entry(store=store, cluster=name, id=backup_id, objects={}))
            entry.objects[file] = stored
    return [entries[key] for key in sorted(entries, reverse=True)]


def list_stores(stores: Sequence[Store], cluster: str = "") -> tuple[list[Entry], list[StoreError]]:
    """List several stores at once. Return their entries, and the error of each store that failed."""
    return _from_each(stores, lambda store: list_entries(store, cluster))


def load_stores(stores: Sequence[Store], cluster: str) -> tuple[list[StoredBackup], list[StoreError]]:
    """Load a cluster's backups from several stores at once. Also return the error of each store that failed."""
    return _from_each(stores, lambda store: load_all(list_entries(store, cluster)))


def load_all(entries: Sequence[Entry]) -> list[StoredBackup]:
    """Load backups in parallel. Raises the first StoreError, without waiting for every other read to fail too."""
    failures: list[StoreError] = []

    def load_one(entry: Entry) -> StoredBackup:
        if failures:
            raise failures[0]
        try:
            return load(entry)
        except StoreError as err:
            failures.append(err)
            raise

    return parallel_map(load_one, entries, limit=PARALLEL_READS)


def load(entry: Entry) -> StoredBackup:
    """Read a backup's records, and compare them with the listing. Raises StoreError if the store fails."""
    if not entry.complete:
        return StoredBackup(entry=entry, manifest=None, problem="the upload has not finished")
    manifest = _read(entry, MANIFEST, Manifest)
    if manifest is None or manifest.schema != SCHEMA or all(file.role != "snapshot" for file in manifest.files):
        return StoredBackup(entry=entry, manifest=None, problem="the manifest is damaged, or from a newer requorum")
    names = sorted(filter(_VERIFICATION.fullmatch, entry.objects), key=lambda name: entry.objects[name].modified)
    records = (_read(entry, name, Verification) for name in names)
    checks = tuple(check for check in records if check and check.plain_sha256 == manifest.snapshot.plain_sha256)
    return StoredBackup(entry=entry, manifest=manifest, verifications=checks, problem=_problem(entry, manifest, checks))


def write_manifest(entry: Entry, manifest: Manifest) -> None:
    """Mark a backup as complete."""
    _write(entry, MANIFEST, manifest)


def write_verification(entry: Entry, verification: Verification) -> None:
    """Record a check beside its backup."""
    _write(entry, f"verified-{new_id(datetime.datetime.now(datetime.UTC))}.json", verification)


def _from_each(stores: Sequence[Store], read: Callable[[Store], list[T]]) -> tuple[list[T], list[StoreError]]:
    def attempt(store: Store) -> list[T] | StoreError:
        try:
            return read(store)
        except StoreError as err:
            return err

    results = parallel_map(attempt, stores)
    found = [item for result in results if isinstance(result, list) for item in result]
    return found, [result for result in results if isinstance(result, StoreError)]


def _problem(entry: Entry, manifest: Manifest, checks: tuple[Verification, ...]) -> str:
    for file in manifest.files:
        if file.name not in entry.objects:
            return f"{file.name} is missing"
        if (size := entry.objects[file.name].size) != file.size:
            return f"{file.name} has {size} bytes instead of {file.size}"
    restores = [check for check in checks if check.method == "restore"]  # matching digests do not undo their failure
    return next(
        (f"a check failed: {check.problem}" for check in (*checks[-1:], *restores[-1:]) if not check.passed), ""
    )


def _write(entry: Entry, name: str, record: object) -> None:
    entry.store.put(entry.key(name), [msgspec.json.format(msgspec.json.encode(record)) + b"\n"])


def _read(entry: Entry, name: str, shape: type[T]) -> T | None:
    raw = b""
    try:
        for chunk in entry.store.get(entry.key(name)):
            raw += chunk
            if len(raw) > MAX_RECORD_BYTES:
                return None
        return decoding.from_json(raw, shape)
    except (Missing, *decoding.ERRORS):
        return None
