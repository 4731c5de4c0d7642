"""What is run where, for the logger ``requorum.calls``: commands, paths and units, never the content of a file."""

import logging
import re
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path

from requorum.hosts import programs

_LOG = logging.getLogger("requorum.calls")
_NAME = re.compile(r"/\S*|\S+\.service|https?://[^\s@]+")


def call(host: str, function: Callable[..., object], args: Sequence[object]) -> None:
    """Log a call of one of our functions on a host."""
    if not _LOG.isEnabledFor(logging.DEBUG):
        return
    flat = [item for arg in args for item in (arg if isinstance(arg, list | tuple) else [arg])]
    words = [str(item) for item in flat if isinstance(item, str | Path)]
    name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
    if name.startswith("client.ctl"):
        words = ["etcdctl", *words]
    elif function is not programs.run:
        words = [name, *filter(_NAME.fullmatch, words)]
    command(host, words)


def command(host: str, argv: Sequence[str]) -> None:
    """Log a command line."""
    _LOG.debug("%s", shlex.join(argv), extra={"host": host})
