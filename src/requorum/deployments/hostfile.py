"""Read and rewrite configuration files on a host. Files larger than :data:`MAX_BYTES` are rejected."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import files

MAX_BYTES = 1 << 20


class OverLimit(UsageError):
    """Raised when a file is too large or complex for requorum, although etcd, kubelet or systemd may accept it."""

    def __init__(self, location: str, problem: str) -> None:
        super().__init__(
            f"{location}: {problem}", hint="check that this is the right file; if it is, shorten or simplify it"
        )


def read(host: Connection, path: Path | str) -> bytes:
    """Read a file from a host. Raises OSError on failure, or OverLimit if the file exceeds :data:`MAX_BYTES`."""
    raw = host.call(files.read_head, Path(path), MAX_BYTES + 1)
    check_size(raw, str(path))
    return raw


def read_ahead(host: Connection, paths: Sequence[str]) -> None:
    """Fetch files in one request, if the caller's block remembers them for :func:`read`."""
    batching.read_ahead(host, *map(reading, paths))


def reading(path: Path | str) -> "partial[bytes]":
    """Return the call that :func:`read` makes."""
    return partial(files.read_head, Path(path), MAX_BYTES + 1)


def presume(host: Connection, path: Path | str, content: bytes) -> None:
    """Tell a pipeline what :func:`read` will return for a file that the caller has just written."""
    batching.presume(host, reading(path), content)


def resolve(host: Connection, path: Path | str) -> Path:
    """Return a path without links. Most paths have none."""
    return batching.expect(Path(path), host, files.resolve, Path(path))


def check_size(raw: bytes, path: str) -> None:
    """Raise OverLimit if ``raw`` exceeds :data:`MAX_BYTES`."""
    if len(raw) > MAX_BYTES:
        raise OverLimit(path, f"the file exceeds the size limit of {MAX_BYTES >> 20} MiB")


def decode(raw: bytes) -> str:
    """Decode UTF-8, preserving invalid bytes as surrogates that :func:`encode` restores."""
    return raw.decode(errors="surrogateescape")


def encode(text: str) -> bytes:
    """Encode text as UTF-8, restoring the invalid bytes that :func:`decode` preserved."""
    return text.encode(errors="surrogateescape")


def line_end(text: str) -> str:
    """Return the line ending to use for lines that are added to ``text``."""
    return "\r\n" if "\r\n" in text else "\n"
