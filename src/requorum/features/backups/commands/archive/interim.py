"""Bound the replay: take an interim base once enough entries follow a store's newest backup.

The archive is complete without it. So it is taken beside the shipments, their series goes on, and a failure only warns.
"""

import contextlib
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason
from requorum.features.backups.archive import claims
from requorum.features.backups.stores.base import Store, StoreError
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.timelines import recording
from requorum.features.backups.timelines.history import read_history
from requorum.features.backups.timelines.listing import list_recent
from requorum.hosts.parallel import Task
from requorum.inventory.backups import StoreSettings
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.reports.backup_manifest import Manifest

_REST_FACTOR = 10
"""The pause after a base, as a multiple of its duration. A large, busy cluster would otherwise always be backing up."""
_POLL_SECONDS = 60.0
_FAILURE_SECONDS = claims.HOLD_SECONDS + 5 * _POLL_SECONDS
"""This outlasts the claim, so that an archiver without the fault can take the next turn."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Attempt:
    """The ID of the backup that was taken or why that failed, if either, and the seconds until the next attempt."""

    taken: str = ""
    problem: str = ""
    pause: float = 0.0


class InterimBases:
    """The interim bases of one store. A ``limit`` of 0 entries turns them off.

    ``take`` returns a backup that was finished after a monotonic time, and that the store has.
    """

    def __init__(
        self,
        where: HostSelection,
        store: StoreSettings,
        limit: int,
        take: Callable[[ClusterAccess, Store, float], Manifest],
    ) -> None:
        self._where, self._store, self._limit, self._take = where, store, limit, take
        self._task: Task[_Attempt] | None = None
        self._not_before = -math.inf
        self._problem = ""

    def advance(self, base: Manifest | None, last: int, *, wait: bool = False) -> tuple[str, list[Reason]]:
        """Begin a base if one is due at entry ``last``. Return the ID of one that has finished, and any warning."""
        if base is None or not self._is_due(base, last):
            self._problem = ""
        elif not self._task and time.monotonic() >= self._not_before:
            self._task = Task(partial(self._attempt, base, last), daemon=True)
        taken = ""
        if self._task and self._task.wait(math.inf if wait else 0):
            attempt, self._task = self._task.result(), None
            taken, self._problem, self._not_before = attempt.taken, attempt.problem, time.monotonic() + attempt.pause
        if not self._problem:
            return taken, []
        text = (
            f"{self._store.url}: {self._problem}; shipping continues, but a restore must replay at least {self._limit} "
            "entries; fix the cause and run `requorum backup create`, or wait about an hour for the next attempt"
        )
        return taken, [Reason(code="backup-not-stored", subject=self._store.url, text=text)]

    def _is_due(self, base: Manifest, last: int) -> bool:
        return 0 < self._limit <= last - base.index

    def _attempt(self, base: Manifest, last: int) -> _Attempt:
        try:
            # It needs its own connections, because each round of shipping removes the helpers that it does not use.
            with hosts.open_cluster(self._where) as access, open_stores([self._store], access.connections) as (store,):
                return self._claim_and_take(access, store, base, last)
        except (RequorumError, OSError) as err:
            problem = err.message if isinstance(err, RequorumError) else str(err)
            return _Attempt(problem=f"the interim base failed: {problem}", pause=_FAILURE_SECONDS)

    def _claim_and_take(self, access: ClusterAccess, store: Store, base: Manifest, last: int) -> _Attempt:
        began, cluster = time.monotonic(), access.inventory.backup_name
        if held := claims.seconds_held(store, cluster):
            return _Attempt(pause=min(held, _POLL_SECONDS))
        # The archiver's listing may be older than another machine's backup.
        newest = recording.position_in(read_history([list_recent(store, cluster)]), base.cluster_id).base
        if not (newest and self._is_due(newest.manifest, last) and claims.acquire(store, cluster)):
            return _Attempt()
        claimed = time.monotonic()
        taken = self._take(access, store, began)
        with contextlib.suppress(StoreError):  # the claim then expires by itself
            claims.hold(store, cluster, _REST_FACTOR * (time.monotonic() - claimed))
        return _Attempt(taken=taken.id)
