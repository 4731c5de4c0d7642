"""Stable codes used in a survey, and their meanings.

This module also runs on hosts, so it is limited to Python 3.8 and the standard library.
"""

from __future__ import annotations

from collections.abc import Mapping

from requorum.base.messages.code_tables import codes_of

UNKNOWN: Mapping[str, str] = {
    "absent": "The file or directory does not exist, or the WAL directory has no WAL file.",
    "empty": "The file exists but contains no data.",
    "invalid": "The file was read, but it is damaged or has the wrong format.",
    "denied": "The user does not have permission to read the file.",
    "io-error": "The disk or the operating system returned a read error.",
    "changed": "The file changed while it was being read.",
    "unreachable": "The host is unreachable.",
    "not-mounted": "The file belongs on a volume that is not mounted.",
    "not-installed": "etcd is not installed on the host.",
    "no-python": "Reading this value requires Python, which the host does not have.",
    "not-running": "The member's etcd is not running.",
    "not-ready": "The member's etcd is running, but has not started to serve clients, because it waits for a quorum.",
    "auth-denied": "The member's etcd is running, but denied the request because credentials are missing or wrong.",
    "no-answer": "The member's etcd is running, but returned no usable response.",
    "no-identity": "The backup is encrypted with age, and no `--identity` was given.",
    "wrong-identity": "The age identity cannot be read, or does not decrypt the backup.",
    "archive-truncated": "The compressed or archived backup ends early.",
    "archive-damaged": "The backup's compression, archive or encryption layer is damaged.",
    "unsupported-format": "The backup is in a format that another program must unpack first.",
    "unpack-limit": "The backup exceeds a limit on unpacked size, nesting or number of entries.",
    "no-space": "This machine has too little free space to unpack the backup.",
    "unpack-failed": "An operating system error occurred while the backup was being unpacked.",
    "store-failed": "The backup could not be downloaded, because its store failed.",
    "skipped": "The survey did not collect this value.",
    "undetermined": "The value depends on other evidence that is missing or inconclusive.",
    "failed": "An error occurred while reading the value, and none of the other codes applies.",
    "unspecified": (
        "The saved survey does not say why the value is unknown, or gives a reason that this version of "
        "requorum does not recognize. requorum assumes that the data was not read and may still exist."
    ),
}
UnknownCode = codes_of(UNKNOWN)

NO_DATA_CODES: tuple[UnknownCode, ...] = ("absent", "empty")
"""The reason codes that prove that a member's db or WAL is missing or empty, rather than just unreadable."""

DOWN_CODES: tuple[UnknownCode, ...] = ("not-running", "not-ready")
"""The reason codes that show that a member without a status is not serving. With any other, it may be."""

KEY_CODES = ("no-identity", "wrong-identity")
"""The codes of a backup that only lacks its private key."""
NOT_UNPACKED_CODES: tuple[UnknownCode, ...] = (
    "no-identity",
    "wrong-identity",
    "archive-truncated",
    "archive-damaged",
    "unsupported-format",
    "unpack-limit",
    "no-space",
    "unpack-failed",
    "store-failed",
)
"""The reason codes of a backup that could not be unpacked. The data inside it may be intact."""


LOG_REFUSAL: Mapping[str, str] = {
    "wal-truncated-by-etcd": "etcd truncated the WAL while repairing it; a `.broken` copy contains the removed entries.",
    "snap-missing": "No .snap file is usable, and the WAL does not start at entry 1.",
    "wal-starts-after-snap": "etcd would load a .snap file, but the WAL lacks the entries immediately after that snapshot.",
    "wal-damaged": "A WAL record is damaged.",
    "wal-metadata-missing": "The WAL has no cluster ID or no hard state.",
    "wal-gap": "Entries are missing in the middle of the WAL.",
    "snap-ahead-of-db": "The newest .snap file has a higher raft index than the db.",
    "db-ahead-of-wal": "The db is ahead of the WAL, so etcd would skip new entries as already applied.",
    "unspecified": (
        "etcd cannot safely start from this WAL. The survey was saved without a reason code, or with a code "
        "that this version of requorum does not recognize."
    ),
}
LogRefusalCode = codes_of(LOG_REFUSAL)


COMPARISON: Mapping[str, str] = {
    "records": "The members' key-value records were compared up to revision `up_to`.",
    "revision": "The members' revision numbers were compared as of WAL entry `up_to`.",
    "not-compared": "The members could not be compared.",
}
ComparisonKind = codes_of(COMPARISON)
