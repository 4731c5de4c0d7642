"""Strings that etcd and etcdctl print, which have no code to match instead.

Runs on the hosts too: Python 3.8, standard library only.
"""

NO_USER = "user name is empty"
"""The error for a request without credentials while authentication is enabled."""
_DENIALS = {
    NO_USER: "etcd sees no user name (a certificate needs a common name, and etcd needs client-cert-auth)",
    "etcdserver: permission denied": "the user lacks the root role",
    "auth: permission denied": "the user lacks the root role",
    "user name not found": "there is no such user",
    "auth: user not found": "there is no such user",
    "invalid user ID or password": "the user name or the password is wrong",
    "password was given for no password user": "the user has no password",
}
COMPACTED = "has been compacted"
"""The error for a revision at or below the compaction point."""
UNHEALTHY_CLUSTER = "unhealthy cluster"
"""The error for a membership change until all members have been connected for a few seconds."""
LEARNER_BEHIND = "in sync with leader"
"""The error for promoting a learner that has not caught up."""
NOT_A_LEARNER = "not a learner"
"""The error for promoting a member that already votes."""
NOT_FOR_LEARNER = "not supported for learner"
"""The error for a request that only a voter serves."""
NO_LEASES = "found 0 "
"""How the output of ``etcdctl lease list`` begins when there is no lease."""
SHUTTING_DOWN = "shutting down"
"""Logged when etcd has received a signal to stop."""
LATE_HEARTBEAT = "heartbeat on time"
"""Logged when the leader has sent a heartbeat late."""
RAFT_STARTED = "newRaft "
"""How the log message begins that gives raft's state at startup."""


def denial(error: str) -> str:
    """Return why authentication has denied a request, given etcdctl's error output. Empty for any other failure."""
    return next((reason for mark, reason in _DENIALS.items() if mark in error), "")


def is_fatal(log: str) -> bool:
    """Return whether server log text has a panic or a fatal error."""
    return any(mark in log for mark in ("panic:", '"level":"fatal"', '"level":"panic"'))
