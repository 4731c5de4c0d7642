"""Messages from etcd and etcdctl that must be matched as text, because they have no error code.

Runs on the hosts too: Python 3.8, standard library only.
"""

import re

NO_USER = "user name is empty"
"""The error for a request without credentials while authentication is enabled."""
_DENIALS = {
    NO_USER: (
        "etcd received no user name (for certificate authentication, the certificate must have a common name "
        "and etcd must have `client-cert-auth` enabled)"
    ),
    "etcdserver: permission denied": "the user lacks the root role",
    "auth: permission denied": "the user lacks the root role",
    "user name not found": "the user does not exist",
    "auth: user not found": "the user does not exist",
    "invalid user ID or password": "the user name or the password is wrong",
    "password was given for no password user": "the user has no password",
}
COMPACTED = "has been compacted"
"""The error for a revision at or below the compaction point."""
UNHEALTHY_CLUSTER = "unhealthy cluster"
"""etcd's error for a membership change while a member is disconnected or has only just connected."""
LEARNER_BEHIND = "in sync with leader"
"""The error for promoting a learner that has not caught up."""
NOT_A_LEARNER = "not a learner"
"""The error for promoting a member that already votes."""
NOT_FOR_LEARNER = "not supported for learner"
"""Part of the error that a learner returns for a request that only voters serve."""
NO_LEASES = "found 0 "
"""The start of the output of ``etcdctl lease list`` if there are no leases."""
SHUTTING_DOWN = "shutting down"
"""The message that etcd logs when it receives a signal to stop."""
LATE_HEARTBEAT = "heartbeat on time"
"""Part of the message that a leader logs when it sends a heartbeat late."""
RAFT_STARTED = "newRaft "
"""The prefix of the log message that reports raft's state at startup."""


def denial(error: str) -> str:
    """Return the reason for an authentication failure in etcdctl's error output, or an empty string for other errors."""
    return next((reason for mark, reason in _DENIALS.items() if mark in error), "")


def is_fatal(log: str) -> bool:
    """Return whether server log text has a panic or a fatal error."""
    return any(mark in log for mark in ("panic:", '"level":"fatal"', '"level":"panic"'))


def system_error(log: str) -> str:
    """Return the first error in server log text that blames the machine and not the data, or an empty string."""
    match = re.search(
        "no space left on device|disk quota exceeded|file too large|input/output error|read-only file system"
        "|cannot allocate memory|out of memory|too many open files|resource temporarily unavailable|stale [a-zA-Z ]*handle"
        "|no such file or directory|permission denied|operation not permitted|timed out|timeout|deadline exceeded",
        log,
    )
    return match.group(0) if match else ""
