"""Save round trips to a host. These blocks change only when calls are sent, and do nothing without a remote agent.

Invariants:

1. A thread's calls run in the order in which it made them, and none runs after a deferred one has failed.
2. No result is reused outside its block, after a call that may have changed the host, or after a reconnection.
"""

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import Any

from requorum.hosts.connection import Connection
from requorum.hosts.remote import RemoteConnection
from requorum.hosts.rpc.batcher import Call


def deferring(host: Connection) -> contextlib.AbstractContextManager[None]:
    """Send this thread's calls that return nothing together with the next call that returns a result.

    The rest are sent when the block ends. The error of a deferred call is raised by the block, and passes every handler
    within it. So the block must not handle such an error, and must not rely on such a call from another thread or host.
    """
    return host.batcher.deferring() if isinstance(host, RemoteConnection) else contextlib.nullcontext()


@contextlib.contextmanager
def remembering(*hosts: Connection, read_only: bool = False) -> Iterator[None]:
    """Read each file and unit once, until another call may have changed it. In a ``read_only`` block, none does.

    The first read also fetches the small files that earlier blocks have read, so a second survey needs one request.
    """
    with contextlib.ExitStack() as stack:
        for host in hosts:
            if isinstance(host, RemoteConnection):
                stack.enter_context(host.batcher.remembering(read_only=read_only))
        yield


def read_ahead(host: Connection, *calls: "partial[Any]") -> None:
    """Within :func:`remembering`, make calls that change nothing in one request. Each result waits for its caller.

    A result that is not repeatable is used once. Raises Unreachable.
    """
    if isinstance(host, RemoteConnection):
        host.batcher.read_ahead([Call(call.func, call.args, call.keywords) for call in calls])


def forget(*hosts: Connection) -> None:
    """Make the next reads of some hosts current."""
    for host in hosts:
        if isinstance(host, RemoteConnection):
            host.batcher.forget()
