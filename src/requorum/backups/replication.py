"""Decide which backups another store may receive, and copy their files.

The sources are only read. A copy's manifest is written last, after its files were read back, so an interrupted copy is
an incomplete backup that the next run finishes.
"""

import functools
from collections.abc import Sequence
from dataclasses import replace

from requorum.backups import catalog, publish, selection
from requorum.backups.catalog import Entry, StoredBackup
from requorum.backups.selection import Backup
from requorum.backups.stores.base import Missing, Store, put_retrying
from requorum.errors import Refused

UNCHANGED = "nothing was copied"


def of_same_cluster(ours: Sequence[Backup], theirs: Sequence[Backup], destination: Store) -> list[Backup]:
    """Return the backups whose cluster the destination has, or all if it is empty. Raises Refused if there is none."""
    same = [a for a in ours if not theirs or any(a.manifest.same_cluster(b.manifest) for b in theirs)]
    if not same:
        raise Refused(
            f"{destination.url}: the backups named {theirs[0].manifest.cluster} are of another cluster",
            code="store-other-cluster",
            changed=UNCHANGED,
            hint="copy to another directory or prefix",
        )
    return same


def would_displace(backup: Backup, latest: Backup) -> bool:
    """Return whether ``backup`` is older than a store's ``latest``, but would be ordered before it."""
    if backup.taken >= latest.taken or selection.taken_together(backup, latest):
        return False
    return selection.newest_first([*latest.copies, backup.copies[0]])[0].id != latest.id


def copy_files(source: StoredBackup, destination: Store, *, pinned: bool) -> None:
    """Copy a backup's files and records to ``destination``. Raises StoreError."""
    assert source.manifest
    entry = Entry(store=destination, cluster=source.entry.cluster, id=source.entry.id, objects={})
    names = [*filter(catalog.is_verification, sorted(source.entry.objects)), catalog.MANIFEST]
    records = {name: catalog.read_record(source.entry, name) for name in names}  # with any fields of a newer requorum
    publish.ensure_readme(destination)
    for file in source.manifest.files:
        put_retrying(destination, entry.key(file.name), functools.partial(catalog.checked_chunks, source, file))
    catalog.check_all_files(replace(source, entry=entry), source.manifest)
    catalog.write_sums(entry, source.manifest)
    catalog.write_arrival(entry, source.entry)
    if pinned:
        catalog.write_pin(entry)
    for name, raw in records.items():
        if raw is None:
            raise Missing(f"{source.entry.store.url}: {source.entry.id} was deleted during the copy")
        destination.put(entry.key(name), [raw])
