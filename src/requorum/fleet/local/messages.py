"""The messages between the engine and a worker. They are pickled, and travel only over a private socket pair."""

import functools
import os
from dataclasses import dataclass, field, replace

from requorum.errors import UsageError
from requorum.fleet.engine import Task
from requorum.fleet.local.records import DirectoryRecords
from requorum.operations.credentials import EtcdAuth, resolve
from requorum.operations.hosts import HostSelection
from requorum.reports.fleet import ClusterResult

CALL_LOGGER = "requorum.calls"
GRACE_SECONDS = 2.0
"""How long an aborted task may take to remove its temporary files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """The only message to a worker. ``where`` can contain passwords."""

    task: Task
    records: DirectoryRecords
    where: HostSelection = field(repr=False)
    logins: int
    log_calls: bool

    @property
    def abortable(self) -> bool:
        """Whether the task may be ended at any point. A recovery is only asked to stop."""
        return self.task.operation != "recover"

    @property
    def timeout(self) -> float:
        """The seconds after which the task is aborted, or 0 for no limit."""
        return self.task.timeout + self.task.wait if self.abortable and self.task.timeout else 0.0


@dataclass(frozen=True, slots=True)
class Claimed:
    """The worker has claimed its task, and the timeout starts again."""


@dataclass(frozen=True, slots=True)
class Activity:
    """What the task is doing."""

    text: str


@dataclass(frozen=True, slots=True)
class Call:
    """A call on a host, for ``--verbose``."""

    host: str
    text: str


Message = Claimed | Activity | Call | ClusterResult


def without_prompts(where: HostSelection) -> HostSelection:
    """Ask for any passwords now, and return options that can be sent to workers, which have no terminal."""
    password = functools.partial(str, where.password())
    return replace(where, password=password, accept=None, tell=str, etcd_auth=_with_password(where.etcd_auth))


def _with_password(auth: EtcdAuth) -> EtcdAuth:
    try:
        credentials = resolve(auth, os.environ)
    except UsageError:
        if not auth.optional:
            raise
        credentials = None
    if credentials and credentials.password:
        return EtcdAuth(user=credentials.user, password=credentials.password, optional=auth.optional)
    return replace(auth, prompt=None)
