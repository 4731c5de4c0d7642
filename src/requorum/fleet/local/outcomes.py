"""Store the results of tasks that could not store their own."""

from dataclasses import replace

from requorum.errors import RequorumError
from requorum.fleet import results
from requorum.fleet.engine import Records
from requorum.reports.fleet import ClusterResult


def store_failure(records: Records, failure: ClusterResult) -> ClusterResult:
    """Store and return ``failure``, unless the task has already finished. A storage error is added to its details."""
    try:
        stored = results.load(records, failure.operation, failure.cluster)
        if stored and results.completes(stored, failure.batch) and stored.approval == failure.approval:
            return stored
        return results.store(records, failure)
    except RequorumError as err:
        return replace(failure, details=(*failure.details, f"this result was not saved: {err.message}"))
