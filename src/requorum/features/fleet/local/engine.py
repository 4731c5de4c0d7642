"""The engine that runs each task in its own process on this machine."""

import contextlib
import logging
import os
import signal
import threading
from collections.abc import Callable, Iterable, Iterator

from requorum.base.errors import RequorumError
from requorum.features.fleet import results
from requorum.features.fleet.engine import Task
from requorum.features.fleet.local import records, worker
from requorum.features.fleet.local.pool import Pool
from requorum.features.fleet.local.records import DirectoryRecords, directory_of, store_failure
from requorum.features.fleet.model import Fleet
from requorum.features.fleet.reports import ClusterResult, Operation
from requorum.hosts import interrupts
from requorum.hosts.parallel import process_limit
from requorum.hosts.ssh.logins import SLOTS
from requorum.operations.hosts import HostSelection
from requorum.survey.datafiles.unpacking import identities

PARALLEL_RECOVERIES = 4
"""Few by default, so that priorities matter and a common fault is noticed before it affects many clusters."""
_POLL_SECONDS = 0.1


def default_parallel(operation: Operation) -> int:
    """Return how many tasks run at once by default. Tasks mostly wait for hosts, so several share each CPU."""
    return PARALLEL_RECOVERIES if operation == "recover" else min(max(4 * (os.cpu_count() or 1), 8), 32)


class LocalEngine:
    """Runs up to ``parallel`` tasks at once, with up to ``logins`` concurrent ssh logins for each bastion.

    The constructor asks for any passwords that ``where`` prompts for, and reads its identities.
    """

    name = "local"

    def __init__(
        self, fleet: Fleet, where: HostSelection, *, parallel: int | None = None, logins: int | None = None
    ) -> None:
        self.records = DirectoryRecords(directory_of(fleet))
        self._where = worker.without_prompts(where)
        self._secrets = identities.read_ahead(where.identities)
        self._parallel = parallel and process_limit(parallel)
        self._logins = logins or SLOTS

    def user(self) -> str:
        """Return the operator as ``user@machine``."""
        from requorum.runs.state.journal import current_operator  # slow to import, and only approvals need it

        return current_operator()

    def unrecorded(self, *_: object) -> Iterable[ClusterResult]:
        """Return no results, because the command that starts a worker also records why it failed."""
        return ()

    def running(self) -> set[tuple[Operation, str]]:
        """Return the operation and cluster key of each running task, whichever command started it."""
        return records.claimed(self.records.directory)

    def run(self, tasks: Iterable[Task], working: Callable[[str, str], None]) -> Iterator[ClusterResult]:
        """Run tasks, and yield each result as soon as it is known.

        After SIGINT or SIGTERM, recoveries stop at a safe point and yield their results, other tasks are aborted, and
        KeyboardInterrupt is raised. A second signal raises it without waiting for the workers to stop.
        """
        remaining, limit = iter(tasks), 1
        with _deferred_interrupts() as interrupted, contextlib.closing(Pool(working)) as pool:
            while pool or limit:
                if finished := pool.collect(0 if len(pool) < limit else _POLL_SECONDS):
                    yield from finished
                elif interrupted():
                    limit = 0
                    pool.stop()
                elif len(pool) < limit:
                    task = next(remaining, None)
                    limit = (self._parallel or default_parallel(task.operation)) if task else 0
                    if task and (failure := self._start(pool, task)):
                        yield failure

    def _start(self, pool: Pool, task: Task) -> ClusterResult | None:
        """Start a task. Return a result only if that fails."""
        log_calls = logging.getLogger(worker.CALL_LOGGER).isEnabledFor(logging.DEBUG)
        assignment = worker.Assignment(
            task=task,
            records=self.records,
            where=self._where,
            logins=self._logins,
            log_calls=log_calls,
            secrets=self._secrets,
        )
        try:
            pool.start(assignment)
        except OSError as err:
            error = RequorumError(
                f"cannot start a process on this machine: {err.strerror or err}",
                hint="rerun the command with a lower --parallel",
            )
            return store_failure(self.records, results.from_error(task, error))
        return None


@contextlib.contextmanager
def _deferred_interrupts() -> Iterator[Callable[[], bool]]:
    """Yield a test for SIGINT or SIGTERM. The first raises KeyboardInterrupt after the block, and the second at once.

    SIGHUP ends only this process, which holds no data, so that a lost terminal does not stop a recovery.
    """
    received = threading.Event()
    with interrupts.stopping_with(received.set), contextlib.ExitStack() as restore:
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
            restore.callback(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_DFL))
        yield received.is_set
    if received.is_set():
        raise KeyboardInterrupt
