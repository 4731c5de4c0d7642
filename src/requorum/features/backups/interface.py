"""What the core asks of the backups around a run, and during a check."""

from requorum.features.backups.commands.monitor import read_stores
from requorum.features.backups.commands.restore_time import estimate as estimate_restore
from requorum.features.backups.commands.v2_keys import findings as v2_key_findings
from requorum.features.backups.for_runs.other_hosts import drill_result
from requorum.features.backups.for_runs.saved_keys import find as find_saved_keys
from requorum.features.backups.for_runs.writing import back_up, hold, record_run, release
from requorum.features.backups.reading.expected_encryption import of_plan as encryption_warnings
from requorum.operations.hosts import ClusterAccess

__all__ = [
    "back_up",
    "drill_result",
    "encryption_warnings",
    "estimate_restore",
    "find_saved_keys",
    "hold",
    "read_stores",
    "record_run",
    "release",
    "schedule_obstacles",
    "v2_key_findings",
]


def schedule_obstacles(access: ClusterAccess, hosts: set[str]) -> list[str]:
    """Return why the next scheduled backup may fail."""
    from requorum.features.backups.commands.schedule import status  # slow to import

    return [*status.obstacles(access, hosts)]
