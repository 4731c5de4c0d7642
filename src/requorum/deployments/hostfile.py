"""Read and rewrite configuration files on a host, within the size limit (docs/reference/deployments.md)."""

from collections.abc import Callable
from pathlib import Path

from requorum.errors import UsageError
from requorum.hosts.connection import Connection
from requorum.hosts.system import files

MAX_BYTES = 1 << 20


class OverLimit(UsageError):
    """A file exceeds a limit of requorum. The program that owns the file may still accept it."""

    def __init__(self, where: str, problem: str) -> None:
        super().__init__(f"{where}: {problem}", hint="check that this is the right file, or make it smaller")


def read(host: Connection, path: Path | str) -> bytes:
    """Return a file's bytes; raises OSError or OverLimit. At most one byte beyond the limit is read."""
    raw = host.call(files.read_begin, Path(path), MAX_BYTES + 1)
    check_size(raw, str(path))
    return raw


def rewrite(host: Connection, path: Path | str, run: str, change: Callable[[bytes], bytes]) -> None:
    """Replace a file by ``change`` of its original, which stays set aside for a rollback of ``run``."""
    host.call(files.keep_aside, Path(path), run)
    kept = files.aside(Path(path), run)
    host.call(files.write_like, Path(path), change(read(host, kept)), kept)


def check_size(raw: bytes, path: str) -> None:
    """Raise OverLimit if ``raw`` is too large."""
    if len(raw) > MAX_BYTES:
        raise OverLimit(path, f"the file exceeds the size limit of {MAX_BYTES >> 20} MiB")


def decode(raw: bytes) -> str:
    """Decode UTF-8, keeping any other byte as a surrogate that :func:`encode` restores."""
    return raw.decode(errors="surrogateescape")


def encode(text: str) -> bytes:
    """Reverse :func:`decode`."""
    return text.encode(errors="surrogateescape")


def line_end(text: str) -> str:
    """Return the line end to use for lines that are added to ``text``."""
    return "\r\n" if "\r\n" in text else "\n"
