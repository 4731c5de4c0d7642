"""A private directory for the temporary files of a backup. If its process is killed, the next spool removes it."""

import contextlib
import errno
import fcntl
import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.runtime import private_dirs
from requorum.base.runtime.state import state_directory
from requorum.hosts.system import files

RESERVE_BYTES = 256 << 20
"""The space to leave free, because etcd may use the same disk. It preallocates 64 MB for each WAL segment."""
HINT = "free some space, or choose another directory with `--spool-dir`"
_NAME = re.compile(r"requorum-spool-[0-9a-f]{16}")


class SpoolError(RequorumError):
    """The spool is full or unusable."""


@contextlib.contextmanager
def open_spool(parent: Path | None = None) -> Iterator[Path]:
    """Yield a new directory with mode 0700, in ``parent`` or the state directory, and remove it afterward."""
    parent = (parent or state_directory() / "spool").absolute()
    with contextlib.ExitStack() as cleanup:
        try:
            files.make_dir(parent)
            _clear_abandoned(parent)
            while True:
                path = cleanup.enter_context(private_dirs.create("requorum-spool-", parent))
                with contextlib.suppress(FileNotFoundError, BlockingIOError):  # cleared before it was locked
                    cleanup.enter_context(_locked(path))
                    break
        except OSError as err:
            raise failure(parent, err) from err
        yield path


def require_space(directory: Path, size: int) -> None:
    """Raise SpoolError unless ``size`` more bytes fit in a spool."""
    if (free := files.measure_free_space(directory)) < size + RESERVE_BYTES:
        raise SpoolError(
            f"not enough space in {directory.parent}: {describe_shortage(free, size)}", code="no-space", hint=HINT
        )


def count_spools(directory: Path) -> int:
    """Return the number of spools in the same parent as ``directory``, including itself."""
    return sum(bool(_NAME.fullmatch(path.name)) for path in directory.parent.iterdir())


def describe_shortage(free: int, size: int) -> str:
    """Explain why ``size`` bytes do not fit in ``free`` bytes."""
    return (
        f"{free >> 20} MiB free, but {-(-size >> 20)} MiB must be written and {RESERVE_BYTES >> 20} MiB must stay free"
    )


def failure(directory: Path, error: OSError) -> SpoolError:
    """Return the error to raise for a failed read or write in a spool."""
    full = error.errno in (errno.ENOSPC, errno.EDQUOT)
    return SpoolError(
        f"cannot use {directory} for temporary files: {error.strerror or error}",
        code="no-space" if full else "failed",
        hint=HINT if full else "choose another directory with `--spool-dir`",
    )


def _clear_abandoned(parent: Path) -> None:
    for path in parent.iterdir():
        with contextlib.suppress(OSError):
            if _NAME.fullmatch(path.name) and not path.is_symlink() and path.stat().st_uid == os.geteuid():
                with _locked(path):
                    pass


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Lock a spool during the block, then remove it. Raises BlockingIOError if it is in use."""
    fd = os.open(path / ".lock", os.O_RDWR | os.O_CREAT, 0o600)  # NFS locks only files that are open for writing
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        (path / ".lock").stat()
        try:
            yield
        finally:
            shutil.rmtree(path, ignore_errors=True)
    finally:
        os.close(fd)
