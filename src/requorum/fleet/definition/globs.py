"""Find the inventories that a glob matches.

Python's ``glob`` has no limits, and it ignores unreadable directories, whose clusters would silently leave the fleet.
"""

import fnmatch
import os
import re
from collections.abc import Iterator
from pathlib import Path

from requorum import input_files
from requorum.fleet.definition import names
from requorum.inventory import owners
from requorum.inventory.ansible import vars_files
from requorum.inventory.ansible.directories import Lister

WILDCARD = re.compile(r"[*?\[]")
_NOT_INVENTORIES = (*vars_files.KINDS, "lost+found")


def expand(directory: Path, pattern: Path, lister: Lister) -> dict[Path, str]:
    """Return each match of ``pattern`` in ``directory``, with a cluster name made of what the wildcards matched."""
    if len(pattern.parts) > input_files.MAX_DEPTH:
        raise input_files.OverLimit(f"a glob is {input_files.TOO_DEEP}")
    parts = (*pattern.parts, "*") if pattern.name == "**" else pattern.parts
    matches = _matches(directory, parts, (), lister)
    return {
        normalize(path): names.of_inventory(normalize(path), words)
        for path, words in matches
        if pattern.name != "**" or not os.path.isdir(path)
    }


def normalize(path: Path) -> Path:
    """Remove ``..`` from an absolute path. A final symbolic link stays, as Ansible reads the group_vars next to it."""
    return Path(os.path.normpath(Path(os.path.realpath(path.parent), path.name))) if ".." in path.parts else path


def is_searched(path: Path) -> bool:
    """Return whether a file or directory could hold an inventory, judging by its name."""
    return not path.name.startswith(".") and not path.name.endswith("~") and path.name not in _NOT_INVENTORIES


def distrust_reason(path: Path) -> str:
    """Return how another user could modify or create an inventory, or an empty string if no other user could."""
    existing = dict.fromkeys(
        next(filter(os.path.exists, (start, *start.parents))) for start in (path, Path(os.path.realpath(path)))
    )
    inside = filter(os.path.exists, Lister().walk(path, is_searched)) if os.path.isdir(path) else ()
    return next(filter(None, map(owners.distrust_reason, (*existing, *inside))), "")


def _matches(
    path: Path, parts: tuple[str, ...], words: tuple[str, ...], lister: Lister
) -> Iterator[tuple[Path, tuple[str, ...]]]:
    if not _may_exist(path):
        return
    if len(words) > input_files.MAX_DEPTH:
        raise input_files.OverLimit(f"directories are {input_files.TOO_DEEP}")
    if not parts:
        yield path, words
    elif not WILDCARD.search(parts[0]):
        yield from _matches(path / parts[0], parts[1:], words, lister)
    elif not os.path.isfile(path):
        recursive = parts[0] == "**"
        if recursive:
            yield from _matches(path, parts[1:], words, lister)
        for child in filter(is_searched, (path / name for name in fnmatch.filter(lister.names(path), parts[0]))):
            if not recursive or _is_subdirectory(child):
                yield from _matches(child, parts if recursive else parts[1:], (*words, child.name), lister)


def _is_subdirectory(path: Path) -> bool:
    """Return whether ``path`` is a directory, and not a symbolic link back to one of its parents."""
    return os.path.isdir(path) and not (os.path.islink(path) and any(map(path.samefile, path.parents)))


def _may_exist(path: Path) -> bool:
    try:
        path.lstat()
    except OSError as err:
        return not isinstance(err, FileNotFoundError | NotADirectoryError)
    return True
