"""Display labels for values stored in plans, journals and JSON reports.

The stored values cannot change, because saved runs and scripts depend on them. Recovery source IDs and warning names
are always shown unchanged, because operators copy them into commands and inventories.
"""

from collections.abc import Mapping

RUN_STATES = {"not begun": "not started", "stopped or running": "unfinished"}
READINESS_CHECKS = {"programs": "binaries", "room": "free space", "users": "authentication"}
HOST_FACTS = {"log in": "login", "programs": "binaries"}
LOSS_SCENARIOS = {
    "as it stands": "in the current state",
    "in a power cut": "after a power failure",
    "with every disk gone": "if all disks fail",
}
WAL_ENDS = {
    "torn": "torn write",
    "cut": "truncated inside a record",
    "short": "truncated after a complete record",
    "broken": "damaged",
}


def label(table: Mapping[str, str], value: str) -> str:
    """Return the label for a stored value, or the value itself if ``table`` has none."""
    return table.get(value, value)
