"""Write the IDs of recovery sources, and read the one that an operator passes to ``--source``.

An ID is a name for people. Nothing is concluded from the ID of a source that has been surveyed: its fields say what it is.
"""

import re
from dataclasses import dataclass

WITH_WAL = " + WAL"
"""The suffix for a snapshot that a WAL is replayed onto."""
SINCE_RESTORE = " + WAL since restore"
"""The suffix for the replay of a whole WAL onto the snapshot with whose restore that WAL begins."""
SALVAGED = ": salvaged db"
"""The suffix for a salvaged db, with or without a replay."""
WITHOUT_AUTH = " without authentication"
"""The further suffix for the same salvage with authentication turned off."""
_SNAPSHOT = "snapshot "
_ANY_ID = re.compile(r"snapshot |merged log |.*: ")
_SUFFIX = re.compile(
    r"(?=(?P<wal> \+ WAL(?P<since> since restore)?(?: \(.*\))?)\Z|: salvaged db(?: without authentication)?\Z)",
    re.DOTALL,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedSnapshot:
    """The snapshot ``file`` that an ID names, and what the ID's ``suffix`` asks to do with it."""

    file: str
    suffix: str = ""
    with_wal: bool = False
    since_restore: bool = False


def of_snapshot(file: object) -> str:
    """Return the ID of a snapshot without a replay."""
    return f"{_SNAPSHOT}{file}"


def of_salvage(name: str, *, auth_disabled: bool = False) -> str:
    """Return the ID of the salvaged db of a member or snapshot."""
    return name + SALVAGED + (WITHOUT_AUTH if auth_disabled else "")


def is_source_id(text: str) -> bool:
    """Return whether an argument has the form of an ID."""
    return bool(_ANY_ID.match(text))


def named_snapshots(source_id: str) -> list[NamedSnapshot]:
    """Return each way to read an ID as a snapshot and a suffix, shortest file name first.

    There are several if the ID has a suffix, because that could also be the end of the file's name. The files decide.
    """
    if not source_id.startswith(_SNAPSHOT):
        return []
    text = source_id.removeprefix(_SNAPSHOT)
    readings = [
        NamedSnapshot(
            file=text[: match.start()],
            suffix=text[match.start() :],
            with_wal=bool(match["wal"]),
            since_restore=bool(match["since"]),
        )
        for match in _SUFFIX.finditer(text)
    ]
    return [reading for reading in (*readings, NamedSnapshot(file=text)) if reading.file]


def salvaged_name(source_id: str) -> str:
    """Return the member or snapshot whose salvaged db an ID names, or "" for any other ID."""
    name, _, suffix = source_id.rpartition(SALVAGED)
    return name if suffix in ("", WITHOUT_AUTH) else ""
