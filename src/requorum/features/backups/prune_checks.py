"""Check, just before a prune deletes, that the store still matches its plan. No lock keeps other writers out."""

import contextlib
import time

from requorum.base.errors import Refused
from requorum.base.serialization.times import format_time
from requorum.features.backups import catalog
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import Missing, StoreError
from requorum.hosts.parallel import parallel_map
from requorum.reports.backup_manifest import Verification


def require_intact(anchor: Backup, *, record: bool) -> None:
    """Read a backup's stored bytes. If they are damaged, record that and raise Refused."""
    copy, started = anchor.copies[0], time.monotonic()
    try:
        catalog.check_all_files(copy, anchor.manifest)
    except (Missing, catalog.Altered) as err:
        if not catalog.refresh(copy.entry).complete:
            return  # another prune is ahead of this one, which will delete nothing
        problem = err.message.removeprefix(f"{copy.entry.store.url}: ")
        failure = Verification(
            time=format_time(time.time()),
            seconds=round(time.monotonic() - started, 3),
            method="digest",
            subject="store",
            passed=False,
            plain_sha256=anchor.manifest.snapshot.plain_sha256,
            problem=problem,
        )
        if record:
            with contextlib.suppress(StoreError):
                catalog.write_verification(copy.entry, failure)
        raise Refused(
            problem, code="prune-unsafe", hint="run `requorum backup create` to replace the damaged backup"
        ) from err


def still_due(copy: StoredBackup, anchor: StoredBackup) -> bool:
    """Return whether nothing was written to a backup since it was read, and the anchor is as good as it was."""
    entry, anchor_entry = parallel_map(catalog.refresh, (copy.entry, anchor.entry))
    if anchor_entry.objects != anchor.entry.objects and catalog.load(anchor_entry).problem:
        return False
    return entry.objects.items() <= copy.entry.objects.items()
