"""Turn the age and condition of the stored backups into findings."""

from collections.abc import Iterator

from requorum.base.messages import unsigned
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import format_count, format_duration
from requorum.base.shell import shellwords
from requorum.reports.backup_freshness import BackupFreshness, DatedBackup, StoreFreshness
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding
from requorum.verdict.recovery.stores import ACCEPT

DEFAULT_MAX_AGE = 7 * 86400.0
MIN_GRACE_SECONDS = 600.0


def max_age(every: float) -> float:
    """Return the age in seconds at which a backup is overdue. The grace period lets the next one start late and finish."""
    return every + max(every / 2, MIN_GRACE_SECONDS) if every else DEFAULT_MAX_AGE


def max_lag(every: float) -> float:
    """Return the lag in seconds at which the WAL archive has stalled. Its times are rounded down to a second."""
    return max(2 * every, every + 3)


def findings(backups: BackupFreshness | None) -> Iterator[Finding]:
    """Yield the age of the newest verified backup and, if backups are configured, each store's problems."""
    if backups is None:
        return
    if backups.problem:
        yield _warning("backup-settings-invalid", "backup-settings", f"no backup can be taken: {backups.problem}")
        return
    for store in [store for store in backups.stores if store.diverged][:1]:
        yield _divergence(store)
        if store.moved_to:  # the newest backups are another site's, and this one's are refused
            return
    text, recent = _describe(backups.verified), backups.is_recent(backups.verified)
    if any(store.error for store in backups.stores):
        text += " (not every store could be read)"
    if not recent:
        text += _advice(backups)
    interim = min((store.interim_seconds for store in backups.stores if backups.is_recent(store.newest)), default=0)
    if recent and interim > backups.max_age_seconds:  # nothing prunes the store either
        recent = False
        text += (
            f"; only the archiver has taken backups for {format_duration(interim)}; run "
            "`requorum backup schedule --show` to check the schedule"
        )
    if recent or not backups.configured:
        yield Finding(code="last-backup", level="info", subject="cluster", text=text, name="backup")
    else:
        yield _warning("backup-overdue", "backup", text)
    if backups.configured and backups.newest and backups.key_opened_at == "":
        text = (
            f"decryption has not been tested with the key of backup {backups.newest.id}; to test your private key, run "
            f"`requorum backup verify {shellwords.quote(backups.newest.id)} --identity FILE`"
        )
        yield _warning("backup-key-untried", "backup-key", text)
    for store in backups.stores if backups.configured else ():
        yield from _store_findings(store, behind=recent and not backups.is_recent(store.verified))
    for store in backups.stores if backups.max_archive_lag_seconds else ():
        if not store.error:
            yield _archive_finding(store, backups.max_archive_lag_seconds)
        if store.archive_recipients and backups.recipients and store.archive_recipients != backups.recipients:
            text = (
                f"the WAL archive in {store.store} is encrypted to {abridged(store.archive_recipients)}, not to the "
                "inventory's recipients; keep that key, and run `requorum backup schedule --show` to find the archiver "
                "with the old settings"
            )
            yield _warning("wal-archive-other-key", "wal-archive", text)


def _divergence(store: StoreFreshness) -> Finding:
    if store.moved_to:
        text = (
            f"the cluster has moved to {abridged(store.moved_to)}, but still serves here, so two clusters may be "
            "accepting writes; stop this one with `requorum fence`; to move it back instead, stop it there and run "
            "`requorum restore latest --move`"
        )
        return Finding(code="cluster-moved", level="danger", subject="cluster", text=text)
    text = (
        f"the cluster does not continue backup {store.latest} in {store.store}: {store.diverged}; if it lost its "
        f"data, run `requorum restore latest`; {ACCEPT}"
    )
    return Finding(code="cluster-diverged", level="danger", subject="cluster", text=text)


def _archive_finding(store: StoreFreshness, limit: float) -> Finding:
    lag = store.archive_lag_seconds
    if lag is None:
        text = f"{store.store} has no WAL archive of this cluster"
    else:
        text = (
            f"the WAL archive in {store.store} has every write up to {format_duration(lag)} ago ({store.archived_at})"
        )
    if lag is not None and lag < limit:
        return Finding(code="wal-archive-lag", level="info", subject="cluster", text=text, name="wal-archive")
    advice = "run `requorum backup archive` to see why, and `requorum backup schedule --show` to check its service"
    return _warning("wal-archive-stalled", "wal-archive", f"{text}; the limit is {format_duration(limit)}; {advice}")


def _describe(backup: DatedBackup | None) -> str:
    if backup is None:
        return "no verified backup of this cluster was found"
    return (
        f"newest verified backup: {format_duration(backup.age_seconds)} ago, at revision {backup.revision} "
        f"({backup.id}); test-restored at {backup.restored_at} in {backup.restore_seconds:.1f} s"
    )


def _advice(backups: BackupFreshness) -> str:
    limit = f"; the age limit is {format_duration(backups.max_age_seconds)}" if backups.verified else ""
    for store in backups.stores:
        if store.newest and backups.is_recent(store.newest):
            return f"{limit}; run `requorum backup verify {shellwords.quote(store.newest.id)}` to test a recent backup"
    return f"{limit}; run `requorum backup create` to take a backup"


def _store_findings(store: StoreFreshness, *, behind: bool) -> Iterator[Finding]:
    if store.error:
        text = f"cannot read {store.store}: {store.error}; run `requorum backup list` to retry with a longer timeout"
        yield _warning("backup-store-unreadable", "backup-store", text)
    elif store.gone:
        yield _warning("backups-gone", "backup-store", store.gone)
    elif behind:
        text = f"{store.store} has no recent verified backup; run `requorum backup create` to see whether uploads fail"
        yield _warning("backup-store-behind", "backup-store", text)
    if store.refusal:
        text = f"the next backup to {store.store} would fail: {store.refusal}; run `requorum backup create` for advice"
        yield _warning("backup-would-fail", "backup-store", text)
    if store.unsigned:
        yield _warning("objects-unsigned", "backup-signatures", f"{store.store}: {unsigned.describe(store.unsigned)}")
    for backup_id, problem in store.failed.items():
        text = f"backup {backup_id} in {store.store} is unusable: {problem}; run `requorum backup create` to replace it"
        yield _warning("backup-unusable", "backup-damaged", text)
    for count, cause in (
        (store.foreign, "that may be of another cluster; run `requorum backup list` for details"),
        (store.future, "dated in the future; check the clocks of this machine and of those that take backups"),
    ):
        if count:
            text = f"{store.store}: ignored {format_count(count, 'backup')} {cause}"
            yield Finding(code="backups-ignored", level="info", subject="cluster", text=text)


def _warning(code: FindingCode, name: str, text: str) -> Finding:
    return Finding(code=code, level="warning", subject="cluster", text=text, name=name)
