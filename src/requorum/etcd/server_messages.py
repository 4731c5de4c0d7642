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
_PLAIN_FATAL = re.compile(r"^(?:panic|fatal error|SIG[A-Z]{3,4}): |^(?:\S+ \S+ )?C \| |^\S+\t(?:fatal|panic)\t")
"""A crash of the Go runtime, or a fatal line in capnslog's or zap's text format. No frame of a stack trace matches."""
_BAD_FLAG = r"^(?:flag provided but not defined|flag needs an argument|invalid (?:boolean )?value .* for )"
_START = re.compile(
    rf'"msg":"(?:Running: |loaded server configuration|failed to verify flags)|\| etcdmain: etcd Version|{_BAD_FLAG}',
    re.MULTILINE,
)
"""The first line of a start. A start with bad flags logs nothing but its error."""
_EXIT = re.compile(
    rf"{_BAD_FLAG}|^(?:.* E \| etcdmain: error verifying flags|failed to verify flags)"
    r"|^(?:failed to start: .*--initial-cluster|failed to bootstrap; discovery token was already used)"
    r"|^member (?:has been registered with discovery service|with duplicated name has already been registered)"
    r"|^(?:.* E \| etcdserver: |server error: )the member has been permanently removed"
)
"""The errors on which etcd exits without logging them as fatal."""
_LOGGED = re.compile(r"^(?:\{|(?:raft)?\d{4}[-/]\d\d|[A-Z] \| |(?:INFO|WARNING)[: ]|\[WARNING\]|.*\bINFO\b)")
"""A line from one of etcd's loggers, or a start script's progress message."""
_TOLD_TO_STOP = re.compile(r'"msg":"received signal; shutting down"|\| pkg/osutil: received \w+ signal')
_RAFT_STATE = re.compile(
    r'(?:"msg":"|INFO: )(?:raft\.node: )?[0-9a-f]{1,16} ((?:is starting a|lost|elected|changed|became) \w+)'
)
_LEADER_KNOWN = ("elected leader", "changed leader", "became leader")
_LEADER_MISSING = ("is starting a new", "lost leader")
_NOT_PUBLISHED = re.compile(r'"msg":"failed to publish local member|\| etcdserver: publish error')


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


def exit_error(log: str, *, failed: bool) -> str:
    """Return the error that ended the last start in a server log, or an empty string. An ordinary line is never returned.

    If the program is known to have ``failed``, a last line that no logger wrote counts too. It comes from a start
    script, the engine or the loader.
    """
    lines = [line for line in _last_start(log).splitlines() if line.strip()]
    error = fatal_error(log) or next((text for text in map(_message, lines) if _EXIT.search(text)), "")
    in_stack_trace = any(line.startswith("goroutine ") for line in lines)
    if not error and failed and lines and not in_stack_trace and not _LOGGED.match(lines[-1]):
        error = lines[-1].strip()
    return error[:MAX_LENGTH]


def missing_commit_index(error: str) -> int:
    """Return the index in raft's panic about a committed entry that the WAL lacks, or 0 for any other error."""
    match = re.search(r"tocommit\((\d{1,19})\) is out of range", error)
    return int(match[1]) if match else 0


def disaster_of(error: str) -> str:
    """Return the value in :data:`PAGES` for an error, or an empty string if it is not a known one."""
    return next((page for message, page in PAGES.items() if message in error), "")


def was_told_to_stop(log: str) -> bool:
    """Return whether the last start in a server log ended with a request to shut down."""
    return bool(_TOLD_TO_STOP.search(_last_start(log)))


def lacks_leader(log: str) -> bool:
    """Return whether the last start in a server log was looking for a leader at its end."""
    log = _last_start(log)
    states = [state for state in _RAFT_STATE.findall(log) if state in (*_LEADER_KNOWN, *_LEADER_MISSING)]
    # A learner starts no election. A member with a leader can also fail to publish itself, if its disk is slow.
    return states[-1] in _LEADER_MISSING if states else bool(_NOT_PUBLISHED.search(log))


def is_start(line: str) -> bool:
    """Return whether a line of a server log marks a start of etcd."""
    return bool(_START.search(line))


def is_from_etcd(log: str) -> bool:
    """Return whether a unit's log shows a start or a crash of etcd, and not only a script's or etcdctl's output."""
    return bool(_START.search(log) or fatal_error(log) or "goroutine " in log)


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
