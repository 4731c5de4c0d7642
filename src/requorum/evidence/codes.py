"""Stable codes in a survey, with their meanings. Runs on the hosts too: Python 3.8, standard library only."""

from __future__ import annotations

from typing import Literal

UnknownCode = Literal[
    "absent",
    "empty",
    "invalid",
    "denied",
    "io-error",
    "changed",
    "unreachable",
    "not-installed",
    "no-python",
    "not-running",
    "no-answer",
    "auth-denied",
    "skipped",
    "undetermined",
    "failed",
    "unspecified",
]

UNKNOWN: dict[UnknownCode, str] = {
    "absent": "The file or directory does not exist, or the WAL directory has no WAL file.",
    "empty": "The file exists and holds no data.",
    "invalid": "The file was read and cannot be used: it is damaged, or of another format.",
    "denied": "This user may not read it.",
    "io-error": "The disk or the operating system failed to read it.",
    "changed": "It changed while it was being read.",
    "unreachable": "Its host cannot be reached.",
    "not-installed": "No etcd is installed on the host.",
    "no-python": "Reading it needs Python, and the host has none.",
    "not-running": "The member's etcd is not running.",
    "auth-denied": "The member's etcd is running and denies the request: credentials are missing or wrong.",
    "no-answer": "The member's etcd is running and gave no usable answer.",
    "skipped": "This survey did not look for it.",
    "undetermined": "It is computed from other evidence, which is missing or inconclusive.",
    "failed": "Another error prevented reading it.",
    "unspecified": "The saved file has no code that this version knows. Treated as not read.",
}

HOLDS_NOTHING: tuple[UnknownCode, ...] = ("absent", "empty")
"""The only codes that prove that a member's db or WAL holds no data."""

LogRefusalCode = Literal[
    "wal-truncated-by-etcd",
    "snap-missing",
    "wal-starts-after-snap",
    "wal-damaged",
    "wal-metadata-missing",
    "wal-gap",
    "snap-ahead-of-db",
    "db-ahead-of-wal",
    "unspecified",
]

LOG_REFUSAL: dict[LogRefusalCode, str] = {
    "wal-truncated-by-etcd": "etcd's own repair truncated the WAL; a `.broken` copy holds the later entries.",
    "snap-missing": "No .snap file is usable, and the WAL does not reach back to its first entry.",
    "wal-starts-after-snap": "The WAL does not reach back to the .snap file that etcd would load.",
    "wal-damaged": "A WAL record is damaged.",
    "wal-metadata-missing": "The WAL has no cluster id or no hard state.",
    "wal-gap": "Entries are missing in the middle of the WAL.",
    "snap-ahead-of-db": "The newest .snap file is ahead of the db.",
    "db-ahead-of-wal": "The db is ahead of the WAL, so etcd would skip new entries as already applied.",
    "unspecified": "The saved file has no code that this version knows.",
}

ComparisonKind = Literal["records", "revision", "not-compared"]

COMPARISON: dict[ComparisonKind, str] = {
    "records": "The members' records were compared, up to revision `up_to`.",
    "revision": "The members' revisions after WAL entry `up_to` were compared.",
    "not-compared": "The members could not be compared.",
}
