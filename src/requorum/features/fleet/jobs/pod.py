"""Run one task in a pod, and tell Kubernetes whether to try again."""

import contextlib
import math
import time
from collections.abc import Callable, Iterator
from dataclasses import replace

from requorum.base import errors
from requorum.base.errors import RequorumError
from requorum.base.runtime.state import file_key
from requorum.features.fleet import results
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.jobs import management, outcomes, pod_setup, protocol, states
from requorum.features.fleet.jobs.client import Api, Target
from requorum.features.fleet.jobs.records import ConfigMapRecords
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.tasks.perform import perform
from requorum.hosts.parallel import call_with_timeout
from requorum.inventory.inventory import Inventory
from requorum.operations.hosts import HostSelection

_OUTAGE_SECONDS = 60.0
_UNREACHABLE_HINT = (
    "check that pods can reach the hosts, and check the ssh user and the keys and known_hosts in the Secret that "
    "`kubernetes.ssh_secret` names"
)


_EXPIRY_SECONDS = 900
"""The age at which a lock is taken over, because its pod may have died."""


def run(
    fleet: str, namespace: str, task: Task, working: Callable[[str], None], interrupted: Callable[[], bool]
) -> ClusterResult:
    """Run a task with the pod's inventory. Raises RequorumError if its result could not be stored.

    After a timeout, the task's threads keep running, so the caller must exit.
    """
    limit = task.timeout if task.timeout and task.operation != "recover" else math.inf
    with Api(Target(), namespace, patience=_OUTAGE_SECONDS) as api:
        records = ConfigMapRecords(api, fleet)
        try:
            return call_with_timeout(lambda: _perform(api, task, records, working, interrupted), limit)
        except TimeoutError:
            return results.store(records, results.timed_out(task))


def follow(fleet: str, namespace: str, task: Task, working: Callable[[str], None]) -> Iterator[ClusterResult]:
    """Keep shipping a cluster's WAL archive, and yield each change of outcome. Only a failure to start ends it."""
    from requorum.features.fleet.tasks import archive  # slow to import

    with Api(Target(), namespace) as api:
        records = ConfigMapRecords(api, fleet)
        try:
            task, where = _prepare(task)
            yield from archive.follow(task, records, where, _turn(api, task, records, where, working), lambda: False)
        except RequorumError as err:
            yield outcomes.not_run(records, task, err)


def exit_code(result: ClusterResult) -> int:
    """Return the pod's exit code. Kubernetes counts only 0 as success, so warnings and saved plans map to it."""
    if result.exit_code in (errors.DONE, errors.DONE_WITH_WARNINGS) or (result.operation == "plan" and result.plan):
        return errors.DONE
    # Retrying a timeout would multiply the time that one cluster can cost.
    retry = results.is_retryable(result) and result.state != "timed-out"
    return protocol.EXIT_RETRY if retry else protocol.EXIT_NO_RETRY


def _perform(
    api: Api, task: Task, records: Records, working: Callable[[str], None], interrupted: Callable[[], bool]
) -> ClusterResult:
    try:
        task, where = _prepare(task)
        if task.operation == "recover":
            management.require_outside(task, where)
        with _turn(api, task, records, where, working):
            result = perform(task, records, where, working, interrupted)
        if task.operation == "plan" and result.plan:  # a healthy management cluster gets no plan, and no refusal
            management.require_outside(task, where)
    except RequorumError as err:
        return outcomes.not_run(records, task, err)
    try:
        return results.store(records, _with_notes(result))  # perform tolerates a failure to store
    except RequorumError as err:
        err.changed = f"the task's result was not stored: {result.state}: {result.summary}"
        raise


def _prepare(task: Task) -> tuple[Task, HostSelection]:
    where = pod_setup.prepare()
    assert where.inventory_path
    cluster = replace(task.cluster, inventory=where.inventory_path)
    return replace(task, cluster=cluster), replace(where, cluster=cluster.select)


@contextlib.contextmanager
def _turn(
    api: Api, task: Task, records: Records, where: HostSelection, working: Callable[[str], None]
) -> Iterator[None]:
    """Hold the lock for first backups, if the task may take one."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(errors.Unreachable):  # an API outage must not prevent a backup
            if task.operation in ("backup", "archive") and not _has_backup(task, records):
                inventory = replace(where, for_backups=True).inventory()
                stack.enter_context(exclusive_first_backup(api, task, inventory, working))
        yield


def _has_backup(task: Task, records: Records) -> bool:
    last = results.load(records, "backup", task.cluster.name)
    return bool(last and last.succeeded)


def _with_notes(result: ClusterResult) -> ClusterResult:
    """Add what the pod lacks to a result. A check warns about it, so that it is fixed before an outage."""
    if result.state == "unreachable" and result.operation != "recover":
        # The usual hint and next command would test the operator's machine.
        command = "recover" if result.operation == "plan" else result.operation
        hint = _UNREACHABLE_HINT + (f"; outside a Job: {result.hint}" if result.hint else "")
        result = replace(result, hint=hint, next_args=("fleet", command, result.cluster))
    warnings = pod_setup.warnings()
    if warnings and (result.operation, result.state) == ("check", "ok"):
        summary, again = f"{result.summary}; {warnings[0]}", ("fleet", "check", result.cluster)
        result = replace(result, state="warning", exit_code=errors.DONE_WITH_WARNINGS, summary=summary, next_args=again)
    return replace(result, details=tuple(dict.fromkeys((*result.details, *warnings, *pod_setup.notes()))))


@contextlib.contextmanager
def exclusive_first_backup(
    api: Api, task: Task, inventory: Inventory, working: Callable[[str], None]
) -> Iterator[None]:
    """Hold a ConfigMap for each of the inventory's stores as a lock. A cluster takes over its own lock at once.

    A store refuses a second cluster under one name, but only once the first cluster's backup is complete.
    """
    keys = {file_key(store.endpoint, store.url, inventory.backup_name) for store in inventory.backups.stores}
    held = {}
    try:
        for name in sorted(f"first-backup-{key}" for key in keys):
            held[name] = _acquire(api, name, task.cluster.name, working)
        yield
    finally:
        with contextlib.suppress(RequorumError):  # the lock expires
            for name, uid in held.items():
                api.delete("ConfigMap", name, uid)


def _acquire(api: Api, name: str, cluster: str, working: Callable[[str], None]) -> str:
    """Wait for a lock, and return its UID."""
    lock = {"kind": "ConfigMap", "metadata": {"name": name, "labels": protocol.MANAGED}, "data": {"cluster": cluster}}
    while True:
        if found := api.create(lock) or api.get("ConfigMap", name):
            holder, uid = found.get("data", {}).get("cluster"), str(found["metadata"]["uid"])
            if holder == cluster:
                return uid
            if time.time() - results.seconds(states.created(found)) > _EXPIRY_SECONDS:
                api.delete("ConfigMap", name, uid)
            else:
                working(f"waiting for the first backup of {holder}, which has the same backup name and store")
                time.sleep(2)
