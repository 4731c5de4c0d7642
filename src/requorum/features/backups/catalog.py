"""Name and read the backups in a store. Objects are only ever added, so writers need no lock or delete permission.

README.md
CLUSTER/keys/HASH.json               see freshness.py
CLUSTER/base-claim.json              see archive/claims.py; only these two objects are replaced
CLUSTER/ID/snapshot.db.zst[.age]     and the other files that the manifest lists
CLUSTER/ID/SHA256SUMS
CLUSTER/ID/verified-ID.json          one for each check
CLUSTER/ID/arrived-TIME              in a copy: when the original was stored
CLUSTER/ID/pinned                    keeps the backup from being deleted
CLUSTER/ID/held-by-RUN               see holds.py
CLUSTER/ID/manifest.json             written last, deleted first
CLUSTER/ID/*.sig                     see stores.signatures
CLUSTER/timelines/                   see timelines.records
CLUSTER/wal/                         see archive.layout
"""

import contextlib
import datetime
import hashlib
import re
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

import msgspec

from requorum.features.backups.stores import signed
from requorum.features.backups.stores.base import Altered as Altered
from requorum.features.backups.stores.base import (
    Archived,
    Denied,
    Missing,
    ReadsAhead,
    Store,
    StoredObject,
    StoreError,
    take,
)
from requorum.hosts import activity
from requorum.hosts.parallel import parallel_map
from requorum.reports.backup_manifest import (
    MAX_RECORD_BYTES,
    BackupFile,
    Manifest,
    Verification,
    parse_manifest,
    parse_verification,
)
from requorum.survey.evidence.backup_ids import id_time

T = TypeVar("T")

MANIFEST = "manifest.json"
SUMS = "SHA256SUMS"
PIN = "pinned"
HOLD_PREFIX = "held-by-"
PIN_FOR_HOLDS = b"An unfinished requorum run needs this backup. The run deletes this file when it ends.\n"
"""The content of a pin that only shows the holds to earlier releases. A listing tells it from others by its size."""
PARALLEL_READS = 8
PARALLEL_LOADS = 32
"""S3 has no request for several objects, so a slow link needs many small requests at once."""
_ID = r"[0-9]{8}T[0-9]{6}Z-[0-9a-f]{6}"
_KEY = re.compile(rf"(?!\.\.?/)([\w.-]+)/({_ID})/([^/]+)")
_SNAPSHOT = re.compile(r"snapshot\.db\.zst(\.age)?")
_ARRIVED = re.compile(r"arrived-([0-9]{8}T[0-9]{6}Z)")
_HOLD = re.compile(rf"{HOLD_PREFIX}([A-Za-z0-9][A-Za-z0-9-]{{0,80}})")
_VERIFICATION = re.compile(rf"verified-{_ID}\.json")


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """The directory of one backup, as a listing shows it. ``objects`` is keyed by file name.

    ``named`` is set if the operator has asked for this backup, so that its records are read without a signature.
    """

    store: Store
    cluster: str
    id: str
    objects: dict[str, StoredObject]
    named: bool = False

    @property
    def complete(self) -> bool:
        """Whether the upload finished."""
        return MANIFEST in self.objects

    @property
    def unsigned(self) -> bool:
        """Whether its manifest lacks the valid signature that the operator requires."""
        return self.complete and self.objects[MANIFEST].unsigned

    @property
    def pinned(self) -> bool:
        """Whether the backup must not be deleted, because of a pin or a hold."""
        return PIN in self.objects or bool(self.held_by)

    @property
    def held_by(self) -> tuple[str, ...]:
        """The unfinished runs that need the backup."""
        return tuple(match[1] for name, it in self.objects.items() if it.size and (match := _HOLD.fullmatch(name)))

    @property
    def has_own_pin(self) -> bool:
        """Whether the backup stays pinned once its holds are released."""
        return PIN in self.objects and not (self.held_by and self.objects[PIN].size == len(PIN_FOR_HOLDS))

    @property
    def size(self) -> int:
        """The total bytes of the backup's objects."""
        return sum(stored.size for stored in self.objects.values())

    @property
    def arrival(self) -> float:
        """When a complete backup's upload finished, by the clock of the first store that had it.

        A copy's own time would make an old backup look like a new one whose writer's clock was behind.
        """
        originals = (id_time(match[1]) for match in map(_ARRIVED.fullmatch, self.objects) if match)
        return min(filter(None, originals), default=self.objects[MANIFEST].modified)

    @property
    def date(self) -> float:
        """The earlier of a complete backup's two dates, so that neither a fast clock nor a copy makes it look new."""
        return max(min(id_time(self.id), self.arrival // 1), 0)

    @property
    def snapshot_name(self) -> str:
        """The name of the snapshot file, or an empty string if the listing has none."""
        return next(filter(_SNAPSHOT.fullmatch, self.objects), "")

    def key(self, name: str) -> str:
        """Return the key of one of the backup's files."""
        return f"{self.cluster}/{self.id}/{name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredBackup:
    """A backup with its records, oldest check first. ``problem`` is why it is unusable, if that is known.

    ``unreadable_check`` is set if a record after the last test restore cannot be read. It may have recorded a failure.
    """

    entry: Entry
    manifest: Manifest | None
    verifications: tuple[Verification, ...] = ()
    problem: str = ""
    unreadable_check: bool = False

    @property
    def verified(self) -> Verification | None:
        """The latest test restore, or None if there was none or the backup may have a problem."""
        restores = [check for check in self.verifications if check.method == "restore" and check.passed]
        return restores[-1] if restores and not self.problem and not self.unreadable_check else None

    @property
    def snapshot_problem(self) -> str:
        """Why the snapshot is not worth downloading. The loss of any other file does not count."""
        if self.manifest is None:
            return "" if self.entry.snapshot_name else self.problem
        restores = [check for check in self.verifications if check.method == "restore"]
        return _problem(self.entry, [self.manifest.snapshot], restores)


def new_id(now: datetime.datetime) -> str:
    """Return a unique name that sorts by time."""
    return f"{now.astimezone(datetime.UTC):%Y%m%dT%H%M%SZ}-{secrets.token_hex(3)}"


def is_verification(name: str) -> bool:
    """Return whether a file name is that of a verification record."""
    return bool(_VERIFICATION.fullmatch(name))


def is_hold(name: str) -> bool:
    """Return whether a file name is that of a run's hold, which may have been released."""
    return bool(_HOLD.fullmatch(name))


def is_arrival(name: str) -> bool:
    """Return whether a file name is that of the record of an original's arrival."""
    return bool(_ARRIVED.fullmatch(name))


def refresh(entry: Entry) -> Entry:
    """List one backup's directory again."""
    found = list_entries(entry.store, f"{entry.cluster}/{entry.id}")
    return found[0] if found else replace(entry, objects={})


def list_entries(store: Store, cluster: str = "") -> list[Entry]:
    """List the backups of one cluster, or of all, by descending ID. No object is read, and foreign files are ignored."""
    return entries_in(store, store.objects(cluster))


def entries_in(store: Store, objects: Iterable[StoredObject]) -> list[Entry]:
    """Return the backups in a listing, by descending ID."""
    entries: dict[tuple[str, str], Entry] = {}
    for stored in objects:
        if match := _KEY.fullmatch(stored.key):
            name, backup_id, file = match.groups()
            entry = entries.setdefault((backup_id, name), Entry(store=store, cluster=name, id=backup_id, objects={}))
            entry.objects[file] = stored
    return [entries[key] for key in sorted(entries, reverse=True)]


def enclosing_store(store: Store) -> str:
    """Return the URL of the store in which ``store`` is the directory of a cluster or a backup, or an empty string."""
    for stored in store.objects(""):
        match = re.fullmatch(rf"(.+)/[\w.-]+/{_ID}/{re.escape(MANIFEST)}", f"{store.url}/{stored.key}")
        if match and len(match[1]) < len(store.url) and not match[1].endswith("/"):
            return match[1]
    return ""


def list_stores(stores: Sequence[Store], cluster: str = "") -> tuple[list[Entry], list[StoreError]]:
    """List several stores at once. Return their entries, and the error of each store that failed."""
    listed, failures = from_each(stores, lambda store: list_entries(store, cluster))
    return [entry for entries in listed.values() for entry in entries], failures


def load_all(entries: Sequence[Entry]) -> list[StoredBackup]:
    """Load backups in parallel. Raises the first StoreError, without waiting for every other read to fail too.

    A backup that the store denies access to is only marked as unreadable, unless that happens to all of them.
    """
    failures: list[StoreError] = []
    denials: list[Denied] = []

    def load_one(entry: Entry) -> StoredBackup:
        if failures:
            raise failures[0]
        try:
            return load(entry)
        except Denied as err:
            denials.append(err)
            return _unreadable(entry, err)
        except StoreError as err:
            failures.append(err)
            raise

    with contextlib.ExitStack() as fetched:
        for store in {entry.store for entry in entries}:
            if isinstance(inner := signed.unchecked(store), ReadsAhead):
                records = [it for entry in entries if entry.store is store for it in _records_of(entry)]
                fetched.enter_context(inner.reading_ahead(records))
        backups = parallel_map(load_one, entries, limit=PARALLEL_LOADS)
    if denials and not any(backup.manifest for backup in backups):
        raise denials[0]
    return backups


def _records_of(entry: Entry) -> list[StoredObject]:
    return [stored for name, stored in entry.objects.items() if name == MANIFEST or is_verification(name)]


def _unreadable(entry: Entry, err: StoreError) -> StoredBackup:
    return StoredBackup(entry=entry, manifest=None, problem=err.message.removeprefix(f"{entry.store.url}: "))


def load(entry: Entry) -> StoredBackup:
    """Read a backup's records, and compare them with the listing. Raises StoreError if the store fails."""
    if entry.unsigned and not entry.named:
        return StoredBackup(entry=entry, manifest=None, problem="the manifest has no valid signature")
    try:
        raw = read_record(entry, MANIFEST) if entry.complete else None
    except (Archived, Altered) as err:
        return _unreadable(entry, err)
    if raw is None:  # a prune may have deleted it since the listing
        rest = replace(entry, objects={name: stored for name, stored in entry.objects.items() if name != MANIFEST})
        return StoredBackup(entry=rest, manifest=None, problem="no manifest: an upload or a deletion has not finished")
    try:
        manifest = parse_manifest(raw, entry.id)
    except ValueError as err:
        return StoredBackup(entry=entry, manifest=None, problem=f"the manifest {err}")
    checks, unreadable = _read_checks(entry, manifest)
    return StoredBackup(
        entry=entry,
        manifest=manifest,
        verifications=checks,
        problem=_problem(entry, manifest.files, checks),
        unreadable_check=unreadable,
    )


def load_named(copies: Sequence[StoredBackup]) -> list[StoredBackup]:
    """Read the records of a backup that the operator has named, if no copy of it is signed. Raises StoreError."""
    if any(copy.manifest for copy in copies):
        return [*copies]
    return [load(replace(copy.entry, named=True)) if copy.entry.unsigned else copy for copy in copies]


def write_manifest(entry: Entry, manifest: Manifest) -> None:
    """Mark a backup as complete."""
    _write(entry, MANIFEST, manifest)


def write_sums(entry: Entry, manifest: Manifest) -> None:
    """Write the digests of a backup's files in the format of ``sha256sum``."""
    entry.store.put(entry.key(SUMS), ["".join(f"{file.sha256}  {file.name}\n" for file in manifest.files).encode()])


def write_arrival(entry: Entry, original: Entry) -> None:
    """Record in a copy when its original was stored. The time is in the name, so that a listing shows it."""
    moment = datetime.datetime.fromtimestamp(max(original.arrival, 0), datetime.UTC)
    entry.store.put(entry.key(f"arrived-{moment:%Y%m%dT%H%M%SZ}"), [b"This backup was copied from another store.\n"])


def write_pin(entry: Entry) -> None:
    """Pin a backup. Only the object's name counts, so that no damage to it can unpin the backup."""
    entry.store.put(entry.key(PIN), [b"requorum keeps this backup for as long as this file exists.\n"])


def write_verification(entry: Entry, verification: Verification) -> None:
    """Record a check beside its backup. Its name sorts after the earlier records, even if a clock is wrong."""
    earlier = filter(is_verification, (refresh(entry) if verification.subject == "store" else entry).objects)
    moment = max([time.time(), *(_check_time(name) + 1 for name in earlier)])
    _write(entry, f"verified-{new_id(datetime.datetime.fromtimestamp(moment, datetime.UTC))}.json", verification)


def _check_time(name: str) -> float:
    return id_time(name.removeprefix("verified-"))


def _read_checks(entry: Entry, manifest: Manifest) -> tuple[tuple[Verification, ...], bool]:
    """Return the readable checks in order, and whether an unreadable one may be the last word on the backup."""
    checks, unreadable = [], False
    names = filter(is_verification, entry.objects)
    for name in sorted(names, key=lambda name: (_check_time(name), entry.objects[name].modified)):
        try:
            check = parse_verification(read_record(entry, name) or b"", manifest)
        except (ValueError, Archived, Denied, Altered):
            unreadable = True
            continue
        checks.append(check)
        unreadable = unreadable and (check.method, check.subject) != ("restore", "store")
    return tuple(sorted(checks, key=lambda check: check.subject == "store")), unreadable


def from_each(stores: Sequence[Store], read: Callable[[Store], T]) -> tuple[dict[Store, T], list[StoreError]]:
    """Read several stores at once. Return their results, and the error of each store that failed."""

    def attempt(store: Store) -> T | StoreError:
        try:
            return read(store)
        except StoreError as err:
            return err

    results = dict(zip(stores, parallel_map(attempt, stores), strict=True))
    found = {store: result for store, result in results.items() if not isinstance(result, StoreError)}
    return found, [result for result in results.values() if isinstance(result, StoreError)]


def _problem(entry: Entry, files: Sequence[BackupFile], checks: Sequence[Verification]) -> str:
    for file in files:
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


def read_record(entry: Entry, name: str) -> bytes | None:
    """Return a record's bytes, or None if it is gone. Stop reading once it is too large to be valid."""
    store = signed.unchecked(entry.store) if entry.named else entry.store
    try:
        return take(store.get(entry.key(name)), MAX_RECORD_BYTES)
    except Missing:
        return None


def checked_chunks(backup: StoredBackup, file: BackupFile) -> Iterator[bytes]:
    """Yield a file's stored bytes, which can be trusted only once the iteration ends. Raises StoreError."""
    store, key = backup.entry.store, backup.entry.key(file.name)
    digest, size = hashlib.sha256(), 0
    with activity.transferring(f"download from {store.url}", file.size) as advance:
        for chunk in store.get(key):
            digest.update(chunk)
            size += len(chunk)
            if size > file.size:
                break
            yield chunk
            advance(len(chunk))
    if (size, digest.hexdigest()) != (file.size, file.sha256):
        raise Altered(
            f"{store.url}: {key} was altered: its SHA-256 does not match the manifest",
            hint="run `requorum backup list` to find another copy or another backup",
        )


def check_all_files(backup: StoredBackup, manifest: Manifest) -> None:
    """Read all of a backup's files. Raises Missing or Altered if one is damaged, or another StoreError."""
    for file in manifest.files:
        for _ in checked_chunks(backup, file):
            pass
