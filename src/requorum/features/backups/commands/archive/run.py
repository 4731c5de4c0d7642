"""The workflow of ``requorum backup archive``. Each store has its own archiver, so one that is down delays no other."""

import contextlib
import itertools
import queue
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.reasons import Reason, add_warnings, with_warnings
from requorum.base.runtime import polling
from requorum.features.backups import packing
from requorum.features.backups.archive import upkeep
from requorum.features.backups.commands import create, targets
from requorum.features.backups.commands.archive.interim import InterimBases
from requorum.features.backups.commands.archive.shipping import Archiver
from requorum.features.backups.create_options import CreateOptions
from requorum.features.backups.reports.backup_archive import BackupArchive, Shipped
from requorum.features.backups.stores.base import Store, StoreError
from requorum.features.backups.stores.opening import open_stores
from requorum.hosts.parallel import Task, parallel_map
from requorum.inventory.backups import ARCHIVE_EXAMPLE, BASE_AFTER, StoreSettings
from requorum.inventory.inventory import Inventory
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.reports.backup_create import BackupCreate, BackupFailure
from requorum.reports.backup_manifest import Manifest

__all__ = ["archive", "follow"]

_MERGE_SECONDS = 30.0
_GATHER_SECONDS = 3.0
_SLOW_SETTINGS_SECONDS = 1.0
"""Settings that take longer to read, such as a dynamic Ansible inventory, are read a tenth of the time at most."""


@dataclass(slots=True)
class _Demand:
    """The stores that share a base. ``lock`` is held while one is taken. ``base`` is the last one, and when it ended.

    ``in_need`` has the URLs of the stores that wait for one.
    """

    lock: threading.Lock = field(default_factory=threading.Lock)
    base: tuple[float, BackupCreate] | None = None
    in_need: set[str] = field(default_factory=set)


@dataclass(slots=True)
class _Job:
    """One cluster's settings.

    - ``required``, ``interim``: the two kinds of base. They are apart, so that no shipment waits for an interim one.
    - ``old_keys``: the URLs of the stores whose base has earlier recipients.
    - ``ended``: whether these settings no longer apply.
    """

    where: HostSelection
    inventory: Inventory
    cluster: str
    stores: tuple[StoreSettings, ...]
    recipients: tuple[str, ...]
    every: float
    required: _Demand = field(default_factory=_Demand)
    interim: _Demand = field(default_factory=_Demand)
    old_keys: set[str] = field(default_factory=set)
    ended: bool = False

    @property
    def base_after(self) -> int:
        if self.inventory.backups.archive:
            return self.inventory.backups.archive.base_after
        return BASE_AFTER if self.every else 0

    @property
    def settings(self) -> tuple[object, ...]:
        return self.cluster, self.stores, self.recipients, self.every, self.inventory.backups, self.inventory.hosts


@dataclass(slots=True)
class _Bases:
    """The backups that one store needs. Each attempt loads etcd, so the pause after a failure doubles."""

    job: _Job
    url: str
    pause: float = 0.0
    failure: tuple[float, RequorumError] | None = None

    def take(self, access: ClusterAccess, store: Store, after: float) -> Manifest:
        """Return a backup that was finished after a monotonic time. Raises RequorumError.

        Every store that needs a base now gets the same one, so that one can supply an object that another has lost.
        """
        if self.failure and time.monotonic() < self.failure[0] + self.pause:
            raise self.failure[1]
        try:
            manifest = self.share(access, store, after, interim=False)
        except RequorumError as err:
            err.message = f"the archive needs a new backup as its base, which failed: {err.message}"
            self.failure, self.pause = (time.monotonic(), err), min(max(2 * self.pause, 15.0), 3600.0)
            raise
        self.pause = 0.0
        self.job.old_keys.discard(self.url)
        return manifest

    def share(self, access: ClusterAccess, store: Store, after: float, *, interim: bool) -> Manifest:
        """Take a backup, unless the store received one of this kind after a monotonic time. Raises RequorumError."""
        demand = self.job.interim if interim else self.job.required
        demand.in_need.add(self.url)
        try:
            with demand.lock:
                if not (demand.base and demand.base[0] > after and not _error_in(demand.base[1], store)):
                    options = CreateOptions(stores=self._receivers(demand), recipients=self.job.recipients)
                    if self.job.ended:  # the newest backup must not be encrypted to a retired key
                        raise RequorumError("the archiver has stopped, or its settings have changed")
                    report = create.create(access, options, interim=interim)
                    demand.base = (time.monotonic(), report)
                report = demand.base[1]
        finally:
            demand.in_need.discard(self.url)
        if error := _error_in(report, store):
            raise RequorumError(error.message, code=error.code, hint=error.advice)
        assert report.manifest
        return report.manifest

    def _receivers(self, demand: _Demand) -> tuple[str, ...]:
        """Return this store, and the others that ask for a base soon. They have just been listed, so none is hung."""
        if self.pause:  # another store may have caused the failure
            return (self.url,)
        polling.wait_until(lambda: len(demand.in_need) == len(self.job.stores), _GATHER_SECONDS)
        return (self.url, *sorted(demand.in_need - {self.url}))


def _error_in(report: BackupCreate, store: Store) -> BackupFailure | None:
    """Return why a backup is of no use to a store, or None if the store has it."""
    upload = next((upload for upload in report.stores if upload.store == store.url), None)
    absent = create.failure_of(StoreError(f"{store.url} did not receive it"))
    return (upload.error if upload else absent) or report.error


def archive(at: HostSelection, stores: Sequence[str] = (), recipients: Sequence[str] = ()) -> Iterator[BackupArchive]:
    """Ship each selected cluster's new committed entries once. A failure is in the report. Raises UsageError."""
    for job in _jobs(at, stores, recipients):
        with hosts.open_cluster(job.where) as access, open_stores(job.stores, access.connections) as opened:
            pairs = [*zip(job.stores, opened, strict=True)]
            results = parallel_map(partial(_ship_once, job, access), pairs, abandon=True)
        report = BackupArchive(cluster=job.cluster, stores=tuple(shipped for shipped, _ in results))
        yield with_warnings(report, dict.fromkeys(warning for _, warnings in results for warning in warnings))


def follow(
    at: HostSelection, stores: Sequence[str] = (), recipients: Sequence[str] = (), *, every: float = 0.0
) -> Generator[BackupArchive, None, None]:
    """Ship every ``every`` seconds, or at the inventory's interval, until the iterator is closed. Raises UsageError.

    Yield the report of each round of each store. After a failure, the next round tries again. The settings are read
    again at every interval.
    """

    def read_jobs(known: Inventory | None) -> list[_Job]:
        jobs = _jobs(at, stores, recipients, every, known)
        if not all(job.every for job in jobs):
            raise UsageError("--follow needs an interval", hint=f"add `--every 5s`, or {ARCHIVE_EXAMPLE}")
        return jobs

    jobs = read_jobs(None)
    discovered = jobs[0].inventory if at.workload.given else None  # it comes from no file
    while True:
        changed = yield from _follow_until_changed(jobs, partial(read_jobs, discovered))
        for old, new in itertools.product(jobs, changed):
            if old.cluster == new.cluster:
                same_keys = {*old.recipients} == {*new.recipients}
                new.old_keys = {*old.old_keys} if same_keys else {store.url for store in new.stores}
        jobs = changed


def _follow_until_changed(
    jobs: Sequence[_Job], read_jobs: Callable[[], list[_Job]]
) -> Generator[BackupArchive, None, list[_Job]]:
    """Yield each round's report, and return the new jobs once the settings have changed."""
    results: queue.SimpleQueue[BackupArchive | BaseException] = queue.SimpleQueue()
    stop = threading.Event()
    tasks = [Task(partial(_follow, job, store, results.put, stop), daemon=True) for job in jobs for store in job.stores]
    every = min(job.every for job in jobs)
    due = time.monotonic() + every / 2  # between two rounds
    warnings: list[Reason] = []
    try:
        while True:
            for report in _reports_until(results, due):
                yield add_warnings(report, *warnings)
            began, warnings = time.monotonic(), []
            try:
                current = read_jobs()
                if [job.settings for job in current] != [job.settings for job in jobs]:
                    return current
            except RequorumError as err:  # a half-edited file must not stop the archive
                text = f"the archiver keeps its earlier settings: {err.message}"
                warnings = [Reason(code="wal-archive-old-settings", text=text)]
            seconds = time.monotonic() - began
            due = began + max(every, 10 * seconds if seconds > _SLOW_SETTINGS_SECONDS else 0)
    finally:
        stop.set()
        for job in jobs:
            job.ended = True
        for task in tasks:
            task.wait(5)  # so that it can close its connections


def _reports_until(results: "queue.SimpleQueue[BackupArchive | BaseException]", due: float) -> Iterator[BackupArchive]:
    with contextlib.suppress(queue.Empty):
        while not isinstance(result := results.get(timeout=max(due - time.monotonic(), 0)), BaseException):
            yield result
        raise result


def _jobs(
    at: HostSelection,
    urls: Sequence[str],
    recipients: Sequence[str],
    every: float = 0.0,
    known: Inventory | None = None,
) -> list[_Job]:
    jobs = []
    for selection in hosts.select_clusters(at):
        inventory = known or selection.inventory()
        settings = inventory.backups
        targets.require_valid_settings(settings)
        keys = packing.expand_recipients(recipients or settings.recipients)
        if not keys:
            raise UsageError(
                "the WAL archive is always encrypted, because a WAL holds live session tokens and denied writes",
                hint="create a key with `age-keygen -o key.txt`, and pass its public key with `--recipient KEY` or set "
                "`backups.recipients` in the inventory",
            )
        packing.require_encryptable(keys, secrets=False)
        interval = every or (settings.archive.every if settings.archive else 0.0)
        stores = targets.store_settings(inventory, urls)
        jobs.append(_Job(selection, inventory, inventory.backup_name, stores, keys, interval))
    return jobs


def _archiver(bases: _Bases, access: ClusterAccess, store: Store, *, following: bool = False) -> Archiver:
    return Archiver(access, store, bases.job.recipients, partial(bases.take, access, store), following=following)


def _interim_bases(job: _Job, store: StoreSettings) -> InterimBases:
    return InterimBases(job.where, store, job.base_after, partial(_Bases(job, store.url).share, interim=True))


def _ship_once(job: _Job, access: ClusterAccess, pair: tuple[StoreSettings, Store]) -> tuple[Shipped, list[Reason]]:
    settings, store = pair
    archiver = _archiver(_Bases(job, store.url), access, store)
    try:
        shipped, warnings = archiver.ship()
    except RequorumError as err:
        return Shipped(store=store.url, error=create.failure_of(err)), []
    taken, problems = _interim_bases(job, settings).advance(archiver.base, shipped.last, wait=True)
    return replace(shipped, interim_base=taken), warnings + problems + archiver.merge(_MERGE_SECONDS)


def _follow(
    job: _Job, settings: StoreSettings, report: Callable[[BackupArchive | BaseException], None], stop: threading.Event
) -> None:
    def tell(shipped: Shipped, warnings: Sequence[Reason] = ()) -> None:
        report(with_warnings(BackupArchive(cluster=job.cluster, stores=(shipped,)), warnings))

    rounds, bases, interim = _rounds(job.every, stop), _Bases(job, settings.url), _interim_bases(job, settings)
    try:
        for _ in rounds:
            try:
                with hosts.open_cluster(job.where) as access, open_stores([settings], access.connections) as (store,):
                    _ship_each_round(bases, interim, access, store, rounds, tell)
            except RequorumError as err:  # the connections are made again, because a host may have restarted
                tell(Shipped(store=settings.url, error=create.failure_of(err)))
    except BaseException as err:
        report(err)


def _ship_each_round(
    bases: _Bases,
    interim: InterimBases,
    access: ClusterAccess,
    store: Store,
    rounds: Iterator[None],
    tell: Callable[..., None],
) -> None:
    """Ship now and at each round. Merges and interim bases run beside the shipments, so as not to delay them."""
    merge: Task[list[Reason]] | None = None
    archiver, every, merged_period = _archiver(bases, access, store, following=True), bases.job.every, -1.0
    for _ in itertools.chain([None], rounds):
        period = (time.time() - every - 1) // upkeep.MERGE_SECONDS  # a shipment has begun the period by then
        if period != merged_period:
            archiver.reconsider()
        try:
            shipped, warnings = archiver.ship()
        except StoreError as err:
            tell(Shipped(store=store.url, error=create.failure_of(err)))
        else:
            if merge and merge.wait(0):
                warnings, merge = warnings + merge.result(), None
            if period != merged_period and not merge:
                merge = Task(lambda: archiver.merge(upkeep.MERGE_SECONDS), daemon=True)
            merged_period = period
            taken, problems = interim.advance(archiver.base, shipped.last)
            tell(replace(shipped, interim_base=taken), [*warnings, *problems, *_renew_base(bases, access, store)])


def _renew_base(bases: _Bases, access: ClusterAccess, store: Store) -> list[Reason]:
    """Take a base after the recipients have changed. Until then, the latest state needs the old key and the new one."""
    try:
        if bases.url in bases.job.old_keys:
            bases.take(access, store, 0.0)
    except RequorumError as err:
        return [Reason(code="backup-not-stored", subject=store.url, text=f"{err.message}; keep the old key")]
    return []


def _rounds(every: float, stop: threading.Event) -> Iterator[None]:
    """Yield now and then at a fixed rate. A round that is late begins at once."""
    due = time.monotonic()
    while not stop.wait(max(due - time.monotonic(), 0)):
        due = max(due + every, time.monotonic())
        yield
