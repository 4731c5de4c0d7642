"""Keep an archiver running on this machine for each cluster that configures a WAL archive.

They are threads of one process. Unlike a task's worker, an archiver must not outlive its command.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from requorum.base.errors import RequorumError
from requorum.features.fleet import results
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.local import worker
from requorum.features.fleet.local.engine import default_parallel
from requorum.features.fleet.model import Cluster
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.tasks import archive
from requorum.hosts.parallel import process_limit
from requorum.hosts.ssh.logins import SHARED_SLOTS, SLOTS
from requorum.inventory.backups import StoreSettings
from requorum.operations.hosts import HostSelection

_TURN_SECONDS = 300.0
"""The longest wait for the first rounds of other clusters, whose stores may hang."""
_PROCESSES_PER_CLUSTER = 16


@dataclass(frozen=True, slots=True)
class _Running:
    cluster: Cluster
    stores: tuple[StoreSettings, ...]
    stopped: threading.Event


class Archivers:
    """A fleet's archivers. Up to ``parallel`` start at once, and ``show`` receives each change of outcome."""

    def __init__(
        self,
        records: Records,
        where: HostSelection,
        show: Callable[[ClusterResult], None],
        *,
        parallel: int | None = None,
        logins: int | None = None,
    ) -> None:
        self._records, self._where, self._show = records, worker.without_prompts(where), show
        self._turns = threading.Semaphore(parallel or default_parallel("archive"))
        self._running: dict[str, _Running] = {}
        SHARED_SLOTS.limit = logins or SLOTS

    def update(self, clusters: Sequence[Cluster]) -> list[str]:
        """Start and stop archivers to match ``clusters`` and their inventories. Return the problems found.

        An invalid inventory leaves its archiver running. An entry with an ``error`` must not be opened, so it does not.
        """
        process_limit(len(clusters) * _PROCESSES_PER_CLUSTER)
        usable = {cluster.name: cluster for cluster in clusters if not cluster.error}
        problems = [f"{cluster.name}: {cluster.error.message}" for cluster in clusters if cluster.error]
        for name in self._running.keys() - usable.keys():
            self._running.pop(name).stopped.set()
        for cluster in usable.values():
            try:
                self._update(cluster, archive.stores_of(cluster, self._where))
            except RequorumError as err:
                problems.append(f"{cluster.name}: {err.message}")
        return problems if problems or self._running else ["no selected cluster configures a WAL archive"]

    def close(self) -> None:
        """Make each archiver stop after its next round."""
        for running in self._running.values():
            running.stopped.set()

    def _update(self, cluster: Cluster, stores: tuple[StoreSettings, ...]) -> None:
        if old := self._running.get(cluster.name):
            if (old.cluster, old.stores) == (cluster, stores) and not old.stopped.is_set():
                return
            self._running.pop(cluster.name).stopped.set()
        if stores:
            self._running[cluster.name] = running = _Running(cluster, stores, threading.Event())
            threading.Thread(target=self._follow, args=(running,), daemon=True).start()

    def _follow(self, running: _Running) -> None:
        task = Task(operation="archive", cluster=running.cluster, batch="follow")
        try:
            for result in archive.follow(task, self._records, self._where, self._turn(), running.stopped.is_set):
                self._show(result)
        except Exception as err:  # a bug must cost only this cluster
            error = err if isinstance(err, RequorumError) else RequorumError(f"the archiver crashed: {err!r}")
            if not running.stopped.is_set():
                self._show(results.try_to_store(self._records, results.from_error(task, error)))
        finally:
            running.stopped.set()  # the next update starts another

    @contextlib.contextmanager
    def _turn(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            if self._turns.acquire(timeout=_TURN_SECONDS):
                stack.callback(self._turns.release)
            yield
