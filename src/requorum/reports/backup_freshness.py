"""The state of a cluster's newest backups, as ``requorum check`` reports it."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class DatedBackup:
    """A backup with no known problem.

    - ``time``: when it was taken or, if that is earlier, when the store received it. ``age_seconds`` counts from then.
    - ``restored_at``, ``restore_seconds``: its last test restore, if it is verified.
    - ``recipients``: the public keys that it is encrypted to.
    """

    id: str
    time: str
    age_seconds: int
    revision: int
    restored_at: str = ""
    restore_seconds: float | None = None
    recipients: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreWork:
    """What a restore must process: a db of ``db_bytes``, and the archived ``entries`` that follow the backup.

    ``test_restore_seconds`` is how long the backup's last test restore took, if it is verified.
    """

    backup: str
    db_bytes: int
    entries: int
    test_restore_seconds: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreFreshness:
    """A cluster's newest backups in one store. If the store cannot be read, only ``error`` is known.

    - ``failed``: the problem of each damaged backup that was found before reaching ``verified``, by ID.
    - ``foreign``, ``future``: how many backups were skipped for being of another cluster or dated in the future.
    - ``key_opened_at``: when a private key last opened a backup here that has the recipients of ``newest``, if ever.
    - ``gone``: a description of the backups that this machine saw here and that have disappeared, if any.
    - ``archived_at``: the time before which ``latest`` and the WAL archive have every write, if the archive has any.
      ``archive_lag_seconds`` counts from then. ``archive_recipients`` are those of its last shipment, if it has any.
    - ``latest``: the ID of the backup that ``latest`` names in this store. ``work`` is what restoring it involves.
    - ``diverged``: why the serving cluster does not continue this store's history, if it does not.
    - ``unsigned``: the directories with objects that have no valid signature.
    - ``interim_seconds``: for at least how long the only new backups have been the archiver's interim bases.
    - ``moved_to``: the addresses of the cluster that has replaced this one, if it has ``diverged`` through a move.
    - ``refusal``: any other reason than ``diverged`` why the next backup to this store would fail.
    """

    store: str
    on_cluster_host: bool = False
    error: str = ""
    newest: DatedBackup | None = None
    verified: DatedBackup | None = None
    failed: dict[str, str] = field(default_factory=dict)
    foreign: int = 0
    future: int = 0
    key_opened_at: str = ""
    gone: str = ""
    archived_at: str = ""
    archive_lag_seconds: int | None = None
    archive_recipients: tuple[str, ...] = ()
    latest: str = ""
    diverged: str = ""
    unsigned: tuple[str, ...] = ()
    work: RestoreWork | None = None
    interim_seconds: int = 0
    refusal: str = ""
    moved_to: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupFreshness:
    """A cluster's newest verified backup in any store.

    - ``configured``: whether the inventory sets stores or a schedule. If not, nothing here causes a warning.
    - ``problem``: why the inventory's backup settings are invalid.
    - ``max_archive_lag_seconds``: the lag at which the WAL archive has stalled, or 0 if none is configured.
    - ``recipients``: the inventory's public keys, as shipments name them.
    """

    configured: bool
    max_age_seconds: float
    verified: DatedBackup | None = None
    stores: tuple[StoreFreshness, ...] = ()
    problem: str = ""
    max_archive_lag_seconds: float = 0.0
    recipients: tuple[str, ...] = ()

    @property
    def newest(self) -> DatedBackup | None:
        """The newest usable backup in any store."""
        return max(filter(None, (store.newest for store in self.stores)), key=lambda it: it.time, default=None)

    @property
    def key_opened_at(self) -> str | None:
        """When a private key last opened a backup like the newest: "" if never, or None if it is not encrypted."""
        if not (recipients := self.newest and self.newest.recipients):
            return None
        return max(it.key_opened_at for it in self.stores if it.newest and it.newest.recipients == recipients)

    def is_recent(self, backup: DatedBackup | None) -> bool:
        """Return whether a backup exists and is within the age limit."""
        return backup is not None and backup.age_seconds <= self.max_age_seconds
