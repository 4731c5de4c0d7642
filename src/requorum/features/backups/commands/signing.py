"""Sign what is already in a store, at the operator's request.

Invariant: only the bytes that were checked are signed, whatever happens to the store meanwhile.
"""

import contextlib
import hashlib
import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from requorum.base.errors import UsageError
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.features.backups import catalog
from requorum.features.backups.archive import layout, shipments
from requorum.features.backups.catalog import Entry, StoredBackup
from requorum.features.backups.commands.targets import Target, require_valid_settings
from requorum.features.backups.reports.backup_change import BackupChange, ChangedCopy
from requorum.features.backups.stores import signatures, signed
from requorum.features.backups.stores.base import Missing, StoredObject, StoreError, take
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.stores.signed import SignedStore
from requorum.features.backups.timelines import records
from requorum.features.backups.timelines.listing import Listing
from requorum.operations import recovery_stores
from requorum.reports.backup_manifest import MAX_RECORD_BYTES, Manifest, parse_manifest, parse_verification

__all__ = ["renew", "sign"]

_UNCHANGED = "nothing was signed"


def sign(target: Target, names: Sequence[str] | None, *, dry_run: bool = False) -> BackupChange:
    """Check and sign the unsigned objects that ``names`` select, or all of them if it is None.

    A name is a backup's ID or its random suffix, or the path of an object or a directory in the store. Raises
    UsageError if one selects nothing or this machine cannot sign, and StoreError if no store can be listed.
    """
    listings, warnings = _list(target, dry_run=dry_run)
    for name in names or ():
        selected = [it.key for listing in listings.values() for it in listing.objects if _selects(name, it.key)]
        if "/" not in name and len({key.split("/")[1] for key in selected}) > 1:
            raise UsageError(f"{name!r} matches several backups", changed=_UNCHANGED, hint="give the whole ID")
        if not selected:
            raise UsageError(
                f"no backup has the whole ID {name!r}, and no object has that path",
                changed=_UNCHANGED,
                hint="run `requorum backup sign --all --dry-run` to see what is unsigned",
            )
    results = []
    for store, listing in listings.items():
        keys = [key for key in listing.unsigned if names is None or any(_selects(name, key) for name in names)]
        # A backup counts as soon as its manifest is signed, so the records that qualify it come first.
        for key in sorted(keys, key=lambda key: key.endswith(catalog.MANIFEST)):
            result = ChangedCopy(id=key, store=store.url, result="unsigned")
            results += [result] if dry_run else _check_and_sign(store, listings, key)
    return _report(target, results, warnings)


def renew(target: Target, *, dry_run: bool = False) -> BackupChange:
    """Add this machine's signature to everything that another signer has signed. Raises like :func:`sign`."""
    listings, warnings = _list(target, dry_run=False)
    results = []
    for store, listing in listings.items():
        ours, found = (signed.load_key(store.signing).public,), signatures.by_subject(listing.objects)
        for key in (stored.key for stored in listing.objects):
            lacking = store.signed_digests(key) - {signatures.signed_digest(name, ours) for name in found.get(key, ())}
            for digest in () if dry_run else lacking:
                store.sign(key, digest)
            if lacking:
                results.append(ChangedCopy(id=key, store=store.url, result="unsigned" if dry_run else "signed"))
    return _report(target, results, warnings)


@contextlib.contextmanager
def with_default_store(target: Target) -> Iterator[Target]:
    """Add the default directory to the inventory's stores. A survey reads it too, and reports what is unsigned there."""
    settings = target.access.inventory.backups if target.access else None
    default = recovery_stores.default_store(settings.signing if settings else None)
    is_extra = os.path.isdir(default.url) and all(store.url != default.url for store in target.stores)
    with open_stores([default] if is_extra else []) as extra:
        yield replace(target, stores=(*target.stores, *extra))


def _list(target: Target, *, dry_run: bool) -> tuple[dict[SignedStore, Listing], list[Reason]]:
    if target.access:
        require_valid_settings(target.access.inventory.backups)
    stores = [store for store in target.stores if isinstance(store, SignedStore)]
    if not stores:
        hint = (
            "set `backups.signers` and `backups.signing_key` in the inventory, or run `requorum backup schedule --sign`"
        )
        raise UsageError("no signers are configured", changed=_UNCHANGED, hint=hint)
    if not dry_run:
        signed.require_keys(stores)
    listings, failures = catalog.from_each(stores, lambda store: Listing.of(store, store.objects(target.cluster)))
    if not listings:
        raise failures[0]
    warnings = [Reason(code="store-not-read", text=err.message) for err in failures]
    return {store: listings[store] for store in stores if store in listings}, warnings


def _report(target: Target, results: Sequence[ChangedCopy], warnings: Sequence[Reason]) -> BackupChange:
    notes = () if results else (f"there is nothing to sign for {target.cluster}",)
    return with_warnings(BackupChange(cluster=target.cluster, copies=tuple(results), notes=notes), warnings)


def _selects(name: str, key: str) -> bool:
    """A part of an ID could also select a backup that the operator has not seen."""
    if "/" in name:
        return f"{key}/".startswith(f"{name.rstrip('/')}/")
    directory = key.split("/")[1]
    return bool(name) and name in (directory, directory.partition("-")[2])


def _check_and_sign(store: SignedStore, listings: dict[SignedStore, Listing], key: str) -> list[ChangedCopy]:
    digest = hashlib.sha256()
    try:
        for chunk in _checked(store, listings, key):
            digest.update(chunk)
        store.sign(key, digest.digest())
    except (StoreError, ValueError) as err:
        if isinstance(err, Missing) and key.endswith(".wal"):
            return []  # an archiver has merged it
        problem = f"{key} in {store.url} was not signed: {err}"
        hint = "if it is damaged or is not yours, move it out of the store"
        return [ChangedCopy(id=key, store=store.url, result="failed", problem=problem, hint=hint)]
    return [ChangedCopy(id=key, store=store.url, result="signed")]


def _checked(store: SignedStore, listings: dict[SignedStore, Listing], key: str) -> Iterable[bytes]:
    """Return an object's bytes. Raises StoreError or ValueError unless it is intact, and matches its name."""
    stored = StoredObject(key=key, size=0, modified=0)
    for piece in layout.pieces_in([stored]):
        return shipments.checked_chunks(store.inner, piece)
    for record in records.read_all(store.inner, [stored]):
        if record.problem:
            raise ValueError(record.problem)
        return [record.raw]
    entry = next(entry for entry in listings[store].entries if key.startswith(entry.key("")))
    raw, manifest = _read_manifest(store, entry)
    # The operator has examined one copy. A forged one in another store must not be signed along with it.
    for other, listing in listings.items():
        for copy in (it for it in listing.complete if it.id == entry.id and other is not store):
            if replace(_read_manifest(other, copy)[1], timeline="", reset_time="") != replace(
                manifest, timeline="", reset_time=""
            ):
                raise ValueError(
                    f"{other.url} has another backup with this ID; examine and sign one with `--store URL`"
                )
    if key == entry.key(catalog.MANIFEST):
        catalog.check_all_files(StoredBackup(entry=entry, manifest=manifest), manifest)
        return [raw]
    raw = take(store.inner.get(key), MAX_RECORD_BYTES)
    try:
        parse_verification(raw, manifest)
    except ValueError as err:
        raise ValueError(f"the record {err}") from err
    return [raw]


def _read_manifest(store: SignedStore, entry: Entry) -> tuple[bytes, Manifest]:
    raw = take(store.inner.get(entry.key(catalog.MANIFEST)), MAX_RECORD_BYTES)
    try:
        return raw, parse_manifest(raw, entry.id)
    except ValueError as err:
        raise ValueError(f"the manifest {err}") from err
