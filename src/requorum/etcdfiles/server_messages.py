"""Recognize etcd's error messages, and find the line of a server log that says why etcd stopped."""

import json
import re
from typing import Dict, Optional

PAGES: Dict[str, str] = {
    "snapshot file doesn't exist": "db-missing",
    "failed to recover v3 backend from snapshot": "db-missing",
    "failed to get all reachable pages": "torn-db",
    "Page expected to be": "torn-db",
    "already freed": "torn-db",
    "walpb: crc mismatch": "corrupt-wal",
    "wal: crc mismatch": "corrupt-wal",
    "max entry size limit exceeded": "corrupt-wal",
    "wal: file not found": "corrupt-wal",
    "is out of range [lastIndex": "one-member-broken",
    "has already been bootstrapped": "one-member-broken",
    "permanently removed from the cluster": "one-member-broken",
    "cluster ID mismatch": "restored-wrongly",
    "etcdserver: no leader": "quorum-lost",
    "etcdserver: request timed out": "quorum-lost",
    "no space left on device": "disk-full",
    "database space exceeded": "nospace",
    "permission denied": "wrong-owner",
    "certificate has expired": "expired-certificate",
    "corrupt cluster": "corrupt-alarm",
    "snapshot missing hash": "db-copy",
    "disallowed v2 WAL": "failed-upgrade",
    "illegal v2store content": "failed-upgrade",
    "too many learner members": "failed-upgrade",
}
"""Each known message, and the disaster that it points to. The index in docs/disasters is generated from this."""
MAX_LENGTH = 400
_PLAIN_FATAL = re.compile(r"^(?:panic|fatal error): |^(?:\S+ \S+ )?C \| ")
"""A crash of the Go runtime, or a critical line in the text format of etcd 3.4. No frame of a stack trace matches."""
_START = re.compile(r'"msg":"(?:Running: |loaded server configuration)|\| etcdmain: etcd Version')


def fatal_error(log: str) -> str:
    """Return the fatal error of the last start in a server log, or an empty string if there is none.

    A panic is logged several times, and only some of those lines have its cause.
    """
    errors = [message for message in map(_fatal_message, _last_start(log).splitlines()) if message]
    return next((error for error in errors if _is_known(error)), errors[0] if errors else "")[:MAX_LENGTH]


def cause_of_exit(log: str) -> str:
    """Return the fatal error of a stopped etcd, or else its last known error, or else its last line."""
    lines = [line.strip() for line in _last_start(log).splitlines() if line.strip()]
    known = [_message(line) for line in lines[-50:] if _is_known(line)]
    return fatal_error(log) or (known or lines or [""])[-1][:MAX_LENGTH]


def _last_start(log: str) -> str:
    starts = [match.start() for match in _START.finditer(log)]
    return log[log.rfind("\n", 0, starts[-1]) + 1 :] if starts else log


def _is_known(text: str) -> bool:
    return any(message in text for message in PAGES)


def _fatal_message(line: str) -> str:
    record = _record(line)
    fatal = record.get("level") in ("fatal", "panic") if record else _PLAIN_FATAL.match(line)
    return _message(line) if fatal else ""


def _message(line: str) -> str:
    """Return a JSON line's message and error without its stack trace, or a plain line as it is."""
    record = _record(line)
    if not record:
        return line.strip()
    return ": ".join(str(record[field]) for field in ("msg", "path", "error") if record.get(field))


def _record(line: str) -> Optional[Dict[str, object]]:
    try:
        return dict(json.loads(line)) if line.startswith("{") else None
    except (ValueError, RecursionError):
        return None
