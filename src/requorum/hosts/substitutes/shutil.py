"""Substitute for ``shutil``."""

from __future__ import annotations

import os


def rmtree(path: str | os.PathLike[str], *, dir_fd: int | None = None, **_handlers: object) -> None:
    """Remove a directory tree without following symlinks. Error handlers are ignored, so failures raise OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=dir_fd)
    try:
        for entry in list(os.scandir(fd)):
            if entry.is_dir(follow_symlinks=False):
                rmtree(entry.name, dir_fd=fd)
            else:
                os.unlink(entry.name, dir_fd=fd)
    finally:
        os.close(fd)
    os.rmdir(path, dir_fd=dir_fd)
