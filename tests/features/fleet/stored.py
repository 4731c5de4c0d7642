"""Build a fleet with stored results, for tests that need no cluster."""

import time

from requorum.base.serialization.times import format_time
from requorum.features.fleet import results
from requorum.features.fleet.engine import Progress, Scope, Task
from requorum.features.fleet.local.engine import LocalEngine
from requorum.features.fleet.model import Cluster, Fleet
from requorum.operations.hosts import HostSelection

EXIT_CODES = {
    "ok": 0,
    "recovered": 0,
    "running": 0,
    "warning": 3,
    "needs-approval": 4,
    "unreachable": 5,
    "unfinished": 7,
}


def scope_of(root, *names, **settings):
    """Return a local scope for clusters whose inventories do not exist."""
    clusters = tuple(Cluster(name=name, inventory=root / "missing.yaml") for name in names)
    fleet = Fleet(name="test", path=root / "fleet.yaml", clusters=clusters, **settings)
    return Scope(fleet=fleet, clusters=clusters, engine=LocalEngine(fleet, HostSelection()), progress=Progress())


def ago(hours):
    """Return a time in the past."""
    return format_time(time.time() - hours * 3600)


def put(scope, operation, state, hours=0.0, *, index=0, batch="earlier", **fields):
    """Store a result from ``hours`` ago for the cluster at ``index``."""
    task = Task(operation=operation, cluster=scope.clusters[index], batch=batch)
    args = task, state, EXIT_CODES.get(state, 1), state
    times = {name: ago(hours) for name in ("started", "finished", "succeeded") if getattr(results.of_task(*args), name)}
    return results.store(scope.engine.records, results.of_task(*args, **times | fields))
