"""Hold the stored backups that a run reads, until it ends. A store that fails never stops the run."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from requorum.base.shell import shellwords
from requorum.hosts.location import origin_of, parse_archive_path
from requorum.hosts.parallel import parallel_map
from requorum.plans.model import Plan
from requorum.runs.support.context import Context

if TYPE_CHECKING:
    from requorum.features.backups.stores.base import Store


def backups_of(plan: Plan) -> set[str]:
    """Return, as ``NAME/ID``, the backups with the plan's data or keys, and those that its archived entries follow."""
    paths = [file.backup for file in plan.key_files]
    if source := plan.source:
        paths += [source.db, *(part.wal_dir for part in source.slices)]
    archived = {parse_archive_path(path)[0] for path in paths if origin_of(path) == "archive"}
    return archived | {path for path in paths if origin_of(path) == "stored-backup"}


def hold(context: Context) -> None:
    """Hold the backups of the current plan in every store that has them. A drill writes nothing to a store."""
    paths = sorted(backups_of(context.plan))
    if not paths or context.journal.agreed.is_drill:
        return
    from requorum.features.backups import catalog, holds  # these are slow to import

    def place(store: "Store") -> None:
        for entry in (entry for path in paths for entry in catalog.list_entries(store, path)):
            holds.place(entry, context.plan.run)

    for url, problem in _in_each_store(context, place).items():
        context.tell(f"note: a prune of {url} could delete this run's backup, which cannot be held there: {problem}")


def release(context: Context) -> None:
    """Release every hold of the run, including those for a source that the re-survey has replaced."""
    agreed, run = context.journal.agreed, context.plan.run
    paths = sorted(backups_of(agreed) | backups_of(context.plan))
    if not paths or agreed.is_drill:
        return
    from requorum.features.backups import catalog, holds  # these are slow to import

    def remove(store: "Store") -> None:
        for name in {path.partition("/")[0] for path in paths}:
            for entry in catalog.list_entries(store, name):
                if run in entry.held_by:
                    holds.release(entry, run)

    for url, problem in _in_each_store(context, remove).items():
        command = shellwords.requorum("backup", "unpin", paths[0].partition("/")[2])
        context.tell(f"note: this run may still hold a backup in {url}: {problem}; if a prune says so, run `{command}`")


def _in_each_store(context: Context, request: "Callable[[Store], None]") -> dict[str, str]:
    """Send a request to the stores, and return the problem of each one that failed."""
    from requorum.features.backups.reading.stores import Client
    from requorum.features.backups.stores import signed  # these are slow to import

    # The run's own clients would take a refused write for a store that cannot be read.
    settings = {store.url: store for store in reversed(context.files.responsive_stores)}
    clients = [Client(store, context.connections) for store in settings.values()]
    parallel_map(lambda client: client.ask(lambda store: request(signed.unchecked(store))), clients)
    return {client.settings.url: client.problem for client in clients if client.problem}
