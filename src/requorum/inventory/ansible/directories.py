"""List the files of an inventory within its limits, before any of them is read."""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from requorum import input_files
from requorum.errors import UsageError
from requorum.inventory import limits


class Lister:
    """Count the directory entries and bytes of one inventory. The methods raise OverLimit or UsageError."""

    def __init__(self) -> None:
        self._entries = limits.Budget(limits.DIRECTORY_ENTRIES)
        self._bytes = limits.Budget(limits.DIRECTORY_BYTES)

    def walk(self, directory: Path, wanted: Callable[[Path], bool], above: tuple[str, ...] = ()) -> Iterator[Path]:
        """Yield the files below ``directory`` in name order. ``wanted`` selects both files and subdirectories."""
        target = os.path.realpath(directory)
        if target in above:
            return  # a symbolic link to a directory that is being read
        if len(above) >= input_files.MAX_DEPTH:
            raise input_files.OverLimit(f"directories are {input_files.TOO_DEEP}")
        for path in filter(wanted, (directory / name for name in self.names(directory))):
            if os.path.isdir(path):
                yield from self.walk(path, wanted, (*above, target))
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
        """Count the bytes of files that will be read. Return the files that exceed the size limit on their own."""
        oversized = []
        for path in paths:
            with contextlib.suppress(OSError):  # reported when the file is read
                size = path.stat().st_size
                if size > input_files.MAX_BYTES:
                    oversized.append(path)
                else:
                    self._bytes.spend(size)
        return oversized
