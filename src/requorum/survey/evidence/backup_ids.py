"""Read the ID of a stored backup, and match it with what the operator typed."""

from requorum.base.serialization.times import timestamp

LATEST = "latest"


def matches(backup_id: str, name: str) -> bool:
    """Return whether ``name`` is the start of an ID, or of its random suffix."""
    return bool(name) and (backup_id.startswith(name) or backup_id.partition("-")[2].startswith(name))


def id_time(backup_id: str) -> float:
    """Return the Unix time in an ID, or 0 if it is not a valid time."""
    try:
        return timestamp(backup_id.partition("-")[0])
    except ValueError:
        return 0.0
