"""Make pods take turns with first backups that have the same name and store.

A store refuses a second cluster under one name, but only once the first cluster's backup is complete.
"""

import contextlib
import time
from collections.abc import Callable, Iterator

from requorum.errors import RequorumError
from requorum.fleet import results
from requorum.fleet.engine import Task
from requorum.fleet.jobs import names, states
from requorum.fleet.jobs.client import Api
from requorum.inventory.inventory import Inventory
from requorum.state import file_key

_EXPIRY_SECONDS = 900
"""The age at which a lock is taken over, because its pod may have died."""


@contextlib.contextmanager
def exclusive(api: Api, task: Task, inventory: Inventory, working: Callable[[str], None]) -> Iterator[None]:
    """Hold a ConfigMap for each of the inventory's stores as a lock. A cluster takes over its own lock at once."""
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
    lock = {"kind": "ConfigMap", "metadata": {"name": name, "labels": names.MANAGED}, "data": {"cluster": cluster}}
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
