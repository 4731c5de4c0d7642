"""Schema names for a run's stored files. A file or journal line without a schema name is treated as version 1."""

from collections.abc import Mapping

from requorum.base.errors import UsageError

JOURNAL = "requorum/Journal/v1"
LOCK = "requorum/Lock/v1"
RECORD = "requorum/RunRecord/v1"
SHUTDOWN_SNAPSHOT = "shutdown.db"
"""The snapshot that a shutdown leaves in its run's directory on a host."""


def matches(document: Mapping[str, object], schema: str) -> bool:
    """Return whether a stored document has this schema."""
    return document.get("schema", f"{schema.rpartition('/')[0]}/v1") == schema


def require(document: Mapping[str, object], schema: str, label: str) -> None:
    """Raise UsageError unless a stored document has this schema."""
    if not matches(document, schema):
        raise UsageError(
            f"{label} has the schema {str(document.get('schema'))[:80]!r}, but this version reads only {schema}",
            hint="leave the file unchanged, and rerun the command with the requorum version that wrote it, or "
            "a later one",
        )
