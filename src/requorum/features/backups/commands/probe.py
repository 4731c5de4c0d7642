"""Test that this machine, as this user, can pack a backup and write it to every store."""

import contextlib

from requorum.base.messages.reasons import Reason, with_warnings
from requorum.features.backups import catalog, empty_stores, packing, spool
from requorum.features.backups.commands.targets import Target, require_valid_settings
from requorum.features.backups.reports.backup_change import BackupProbe, ProbedStore
from requorum.features.backups.stores import signed
from requorum.features.backups.stores.base import Store, StoreError, put_retrying
from requorum.hosts.parallel import parallel_map

__all__ = ["probe"]

_NAME = "write-test"


def probe(target: Target) -> BackupProbe:
    """Write a small object to each store, and delete it. A store's failure is in the report.

    Raises RequorumError if the settings are invalid, or if this machine cannot encrypt or sign.
    """
    recipients: tuple[str, ...] = ()
    if target.access:
        settings = target.access.inventory.backups
        require_valid_settings(settings)
        packing.require_encryptable(recipients := settings.recipients, secrets=settings.include_secrets)
    signed.require_keys(target.stores)
    with (
        spool.open_spool(None) as directory,
        contextlib.closing(packing.PackedFile(directory, "", _NAME, recipients)) as file,
    ):
        file.pack([b"This object tests the store, and may be deleted.\n"])
        results = parallel_map(lambda store: _probe_store(store, target, file), target.stores)
    report = BackupProbe(cluster=target.cluster, stores=tuple(store for store, _ in results))
    return with_warnings(report, [warning for _, warnings in results for warning in warnings])


def _probe_store(store: Store, target: Target, file: packing.PackedFile) -> tuple[ProbedStore, list[Reason]]:
    key = f"{target.cluster}/{_NAME}".lstrip("/")
    try:
        put_retrying(store, key, file.chunks)
    except StoreError as err:
        return ProbedStore(store=store.url, problem=err.message, hint=err.advice), []
    with contextlib.suppress(StoreError):  # a writer needs no right to delete
        store.delete(key)
    try:
        ids = {entry.id for entry in catalog.list_entries(store, target.cluster) if entry.complete}
    except StoreError as err:
        text = f"{err.message}; a schedule cannot tell there whether a backup is due"
        return ProbedStore(store=store.url), [Reason(code="store-not-checked", subject=store.url, text=text)]
    nearby = "" if ids else empty_stores.suggest_other(store, target.cluster, [other.url for other in target.stores])
    warnings = [Reason(code="store-nearby", subject=store.url, text=nearby)] if nearby else []
    return ProbedStore(store=store.url, empty=not ids), warnings + empty_stores.observe(store, target.cluster, ids)
