"""List an inventory's files, and check their number and size against the input limits before reading them."""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.inventory import limits


class Lister:
    """A directory walker that limits the number and total size of an inventory's files.

    Its methods raise OverLimit if a limit is exceeded, and UsageError if a directory cannot be read.
    """

    def __init__(self) -> None:
        self._entries = limits.Budget(limits.DIRECTORY_ENTRIES)
        self._bytes = limits.Budget(limits.DIRECTORY_BYTES)

    def walk(self, directory: Path, include: Callable[[Path], bool], ancestors: tuple[str, ...] = ()) -> Iterator[Path]:
        """Yield the files under ``directory`` in name order. ``include`` filters both files and subdirectories."""
        target = os.path.realpath(directory)
        if target in ancestors:
            return  # a symbolic link loop
        if len(ancestors) >= input_files.MAX_DEPTH:
            raise input_files.OverLimit(f"directories are {input_files.TOO_DEEP}")
        for path in filter(include, (directory / name for name in self.names(directory))):
            if os.path.isdir(path):
                yield from self.walk(path, include, (*ancestors, target))
            else:
                yield path

    def names(self, directory: Path) -> list[str]:
        """Return the sorted names in ``directory``."""
        names = []
        try:
            with os.scandir(directory) as entries:
                for entry in entries:
                    self._entries.spend(1)
                    names.append(entry.name)
        except OSError as err:
            raise UsageError(f"{directory}: {err.strerror}") from err
        return sorted(names, key=os.fsencode)

    def reserve(self, paths: Iterable[Path]) -> list[Path]:
        """Add the sizes of ``paths`` to the inventory's total size, which is limited.

        Return the files that exceed the per-file limit. They do not count toward the total.
        """
        oversized = []
        for path in paths:
            with contextlib.suppress(OSError):  # reported when the file is read
                size = path.stat().st_size
                if size > input_files.MAX_BYTES:
                    oversized.append(path)
                else:
                    self._bytes.spend(size)
        return oversized
