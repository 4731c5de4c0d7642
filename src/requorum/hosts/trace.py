"""Log host calls to the ``requorum.calls`` logger. Commands, paths and unit names are logged, but never file contents."""

import contextlib
import logging
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from requorum.hosts import activity
from requorum.hosts.system import commands
from requorum.hosts.timeouts import call_timeout

_LOG = logging.getLogger("requorum.calls")
_LOGGABLE = re.compile(r"/\S*|\S+\.service|https?://[^\s@]+")
_DESCRIPTIONS = {
    "append_if_held": "write the journal",
    "append_missing": "write the journal",
    "fault_of_restored": "check the restored db",
}
"""The functions whose names would read like errors."""


@contextlib.contextmanager
def call(host: str, function: Callable[..., object], args: Sequence[object]) -> Iterator[None]:
    """Log a function call on a host, and show it as the host's current activity during the block."""
    if _LOG.isEnabledFor(logging.DEBUG):
        log_command(host, _loggable_args(function, args))
    with activity.waiting(host, lambda: _describe_call(function, args)):
        yield


@contextlib.contextmanager
def together(host: str, calls: Sequence[tuple[Callable[..., object], Sequence[object]]]) -> Iterator[None]:
    """Log the calls that one request sends, and show the slowest as the host's current activity during the block."""
    if len(calls) > 1 and _LOG.isEnabledFor(logging.DEBUG):
        listed = "; ".join(shlex.join(_loggable_args(*it)) for it in calls)
        _LOG.debug("in one request: %s", listed, extra={"host": host})
    with activity.waiting(host, lambda: _describe_call(*max(calls, key=lambda it: call_timeout(it[0])))):
        yield


def _loggable_args(function: Callable[..., object], args: Sequence[object]) -> list[str]:
    flat = [item for arg in args for item in (arg if isinstance(arg, list | tuple) else [arg])]
    words = [str(item) for item in flat if isinstance(item, str | Path)]
    name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
    if name.startswith("client.ctl"):
        return ["etcdctl", *words]
    return words if function is commands.run else [name, *filter(_LOGGABLE.fullmatch, words)]


def _describe_call(function: Callable[..., object], args: Sequence[object]) -> str:
    """Describe a call in a few words, such as ``systemctl stop etcd.service`` or ``read member /var/lib/etcd``."""
    if function.__name__ in _DESCRIPTIONS:
        return _DESCRIPTIONS[function.__name__]
    first, *rest = _loggable_args(function, args)
    if first.endswith(f".{function.__name__}"):
        return " ".join([function.__name__.replace("_", " "), *rest[:1]])
    if (first, *rest[:1]) == ("sh", "-c") or any("\n" in word for word in rest[:2]):
        return "run a script"
    return " ".join([Path(first).name, *[word for word in rest if not word.startswith("-")][:2]])


def log_command(host: str, argv: Sequence[str]) -> None:
    """Log a command line."""
    _LOG.debug("%s", shlex.join(argv), extra={"host": host})
