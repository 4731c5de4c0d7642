"""Read the operator's input files within the limits of docs/reference/limits.md."""

import codecs
import contextlib
import os
import select
import stat
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.etcd.faults import open_regular

MAX_BYTES = 8 << 20
MAX_DEPTH = 100
TOO_DEEP = f"nested deeper than the limit of {MAX_DEPTH} levels"
LIMITS_HINT = "check that this is the intended file; docs/reference/limits.md lists the limits"
WRITER_SECONDS = 10
_PIPE_LOCK = threading.Lock()
_INODES: dict[Path, int] = {}
"""The inode of each pipe that this process has read. A path such as /dev/fd/5 can later name another pipe."""
_SECRETS: dict[Path, bytes] = {}
"""The contents of pipes, which can be read only once, and of files that another process read for this one."""
_WIDE_ENCODINGS = {
    codecs.BOM_UTF32_LE: "UTF-32",  # first, because it starts with UTF-16's mark
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}


class LimitError(UsageError):
    """An input is too large or complex to read, or is not a regular file.

    Callers must not retry such an input with another parser. See docs/reference/limits.md for the limits.
    """


class Malformed(ValueError):
    """A parse error, to which :func:`parsing` adds the file name. ``line`` starts at 1, and is 0 if unknown."""

    def __init__(self, message: str, line: int = 0) -> None:
        super().__init__(message)
        self.message = message
        self.line = line


class OverLimit(Malformed):
    """A parse error for input that exceeds a limit, such as the maximum nesting depth."""


@contextlib.contextmanager
def parsing(path: Path, hint: str = "") -> Iterator[None]:
    """Turn a parser's error into a UsageError that names ``path`` and the line."""
    try:
        yield
    except Malformed as err:
        location = f"{path}, line {err.line}" if err.line else str(path)
        if isinstance(err, OverLimit):
            raise LimitError(f"{location}: {err.message}", hint=LIMITS_HINT) from err
        raise UsageError(f"{location}: {err.message}", hint=hint) from err


def read(path: Path, max_bytes: int = MAX_BYTES) -> bytes:
    """Return the contents of a file.

    Raises UsageError if it is unreadable, larger than ``max_bytes``, or not a regular file. Devices and oversized files
    are never opened.
    """
    try:
        info = os.stat(path)
        if not stat.S_ISREG(info.st_mode):
            raise LimitError(f"{path}: not a regular file", hint="save the input to a regular file, and pass its path")
        if info.st_size <= max_bytes:
            with open(path, "rb", opener=open_regular) as file:
                raw = file.read(info.st_size + 1) or b""
                if len(raw) > info.st_size:  # the file is growing, or reports no size as those in /proc do
                    raw += file.read(max_bytes - info.st_size) or b""
            if len(raw) <= max_bytes:
                return raw
    except (OSError, ValueError) as err:
        raise UsageError(f"{path}: {getattr(err, 'strerror', None) or err}") from err
    raise LimitError(f"{path}: larger than the limit of {max_bytes >> 20} MiB", hint=LIMITS_HINT)


def read_secret(path: Path, max_bytes: int) -> bytes:
    """Return the contents of a file or a pipe. Raises LimitError if there is too much, and OSError."""
    with _PIPE_LOCK:
        raw, inode = _SECRETS.get(path), path.stat().st_ino if path.is_fifo() else 0
        if raw is None or (inode and _INODES.get(path, inode) != inode):
            is_file = path.is_file()
            raw = _read_start(path, max_bytes + 1)
            if not is_file:
                _SECRETS[path], _INODES[path] = raw, inode
    if len(raw) > max_bytes:
        raise LimitError(f"{path}: the file exceeds the limit of {max_bytes} bytes", hint=LIMITS_HINT)
    return raw


def _read_start(path: Path, size: int) -> bytes:
    """Read up to ``size`` bytes. A named pipe that gets no writer counts as empty."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
        if stat.S_ISFIFO(os.fstat(file.fileno()).st_mode):
            select.select([file], [], [], WRITER_SECONDS)
        os.set_blocking(file.fileno(), True)
        return file.read(size)


def adopt_secrets(contents: Mapping[Path, bytes]) -> None:
    """Make :func:`read_secret` return what another process has read from these paths."""
    with _PIPE_LOCK:
        _SECRETS.update(contents)
        for path in contents:
            _INODES.pop(path, None)


def encoding_of(raw: bytes) -> str:
    """Return the encoding that a byte order mark declares, or UTF-8."""
    return next((name for mark, name in _WIDE_ENCODINGS.items() if raw.startswith(mark)), "UTF-8")


def decode(raw: bytes) -> str:
    """Decode a file's contents and strip any byte order mark. Raises Malformed if the encoding is invalid."""
    encoding = encoding_of(raw)
    try:
        return raw.decode(encoding).removeprefix("\ufeff")
    except UnicodeDecodeError as err:
        line = raw[: err.start].decode(encoding, "replace").count("\n") + 1
        raise Malformed(f"not valid {encoding}; save the file as UTF-8", line) from err


def check_depth(value: object) -> None:
    """Raise OverLimit if the lists and dicts of ``value`` are nested too deeply."""
    containers = (dict, list)
    level = [value] if isinstance(value, containers) else []
    for _ in range(MAX_DEPTH + 1):
        if not level:
            return
        level = [
            child
            for parent in level
            for child in (parent.values() if isinstance(parent, dict) else parent)
            if isinstance(child, containers)
        ]
    raise OverLimit(TOO_DEEP)
