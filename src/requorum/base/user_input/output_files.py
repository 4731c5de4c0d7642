"""Check the paths of files that users ask requorum to create."""

import os
from pathlib import Path

from requorum.base.errors import UsageError


def require_new_file(path: Path) -> None:
    """Raise UsageError if ``path`` already exists, or if its parent is not a writable directory."""
    if path.exists():
        raise exists_error(path)
    if not path.absolute().parent.is_dir():
        raise UsageError(f"{path.absolute().parent} is not a directory")
    if not os.access(path.absolute().parent, os.W_OK):
        raise UsageError(f"cannot create {path}: the directory is not writable", hint="choose a different directory")


def exists_error(path: Path) -> UsageError:
    """Return the error for an output file that already exists."""
    return UsageError(f"{path} already exists", hint="choose a different file name")
