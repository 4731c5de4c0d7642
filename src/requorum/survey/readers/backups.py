"""List the backups that files, directories and globs stand for, and read their headers. Runs on the hosts."""

from __future__ import annotations

import fnmatch
import glob
import os
import re
import stat
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from requorum.hosts.timeouts import time_limit
from requorum.survey.evidence.model import DbEvidence, Unknown
from requorum.survey.evidence.stores import is_side_file
from requorum.survey.readers import causes, data_dir

MAX_DEPTH = 8
MAX_FILES = 20_000
MAX_HEADERS = 2000
HEADER_SECONDS = 60.0
MIN_DB_BYTES = 16384
"""The size of an empty bbolt file."""
TOO_MANY = Unknown(code="failed", unknown=f"the search stopped after {MAX_FILES} files; use a narrower path or a glob")
_NOT_A_BACKUP = re.compile(
    r"\.(sha\d*(sum)?|md5(sum)?|sum|sig|txt|md|log|json|ya?ml|conf|env|sh|py|pem|crt|key|pub|lock|part|partial|tmp|wal)$"
    r"|\.wal\.broken|^[0-9a-f]{16}-[0-9a-f]{16}\.snap$|sums$|^db\.tmp|^static_kuberesources",
    re.IGNORECASE,
)
_PACKED = re.compile(r"\.(t?gz|t?xz|t?zstd?|bz2|zip|tar|age)$", re.IGNORECASE)
_BACKUP_LIKE = re.compile(r"etcd|snap|backup|\bdb\b|^Incr-\d", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedFile:
    """A file that may be a backup. ``modified`` is a Unix time, and ``header`` is None if it is unreadable or unread."""

    path: str
    size: int
    modified: float
    header: DbEvidence | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing:
    """The files that one pattern stands for. ``problem`` explains why there may be more."""

    files: tuple[ListedFile, ...] = ()
    is_directory: bool = False
    problem: Unknown | None = None


def is_glob(pattern: str) -> bool:
    """Return whether a path contains a wildcard."""
    return any(character in pattern for character in "*?[")


@time_limit(300.0)
def list_backups(patterns: Sequence[str]) -> tuple[Listing, ...]:
    """Return one listing for each absolute path or glob."""
    listings = [_list_files(search_root(pattern)) for pattern in patterns]
    return describe(
        patterns, listings, lambda path: data_dir.read_snapshot(path, "", in_full=False).readable_db, MAX_HEADERS
    )


def search_root(pattern: str) -> str:
    """Return the part of a pattern before ``**``. A POSIX shell cannot expand the rest, so :func:`describe` does."""
    return pattern.partition("/**")[0] or "/"


def describe(
    patterns: Sequence[str], listings: Sequence[Listing], read_header: Callable[[str], DbEvidence | None], limit: int
) -> tuple[Listing, ...]:
    """Drop the files that are not backups, and add the headers of the newest ``limit`` files that are not packed."""
    kept = [[file for file in listings[at].files if _is_wanted(file, pattern)] for at, pattern in enumerate(patterns)]
    times = {file.path: file.modified for files in kept for file in files if not _PACKED.search(file.path)}
    deadline = time.monotonic() + HEADER_SECONDS
    newest = sorted(times, key=lambda path: (times[path], path), reverse=True)[:limit]
    headers = {path: read_header(path) for path in newest if time.monotonic() < deadline}
    return tuple(
        replace(listing, files=tuple(replace(file, header=headers.get(file.path)) for file in kept[at]))
        for at, listing in enumerate(listings)
    )


def _is_wanted(file: ListedFile, pattern: str) -> bool:
    if file.path == pattern:
        return True
    name, rest = os.path.basename(file.path), pattern.partition("/**")[2]
    if _NOT_A_BACKUP.search(name) or is_side_file(file.path) or not file.path.isprintable():
        return False
    matches = fnmatch.fnmatchcase(f"{file.path}/", f"*{rest}/*")
    return matches and bool(file.size >= MIN_DB_BYTES or _PACKED.search(name) or _BACKUP_LIKE.search(name))


def _list_files(pattern: str) -> Listing:
    """List the regular files in and below a pattern's matches. Below them, links to directories are not followed."""
    pending = deque((path, 0) for path in _expand(pattern))
    files, problem = [], None
    for _ in range(MAX_FILES):
        if not pending:
            break
        path, depth = pending.popleft()
        try:
            info = os.stat(path)
            if stat.S_ISREG(info.st_mode):
                files.append(ListedFile(path=path, size=info.st_size, modified=info.st_mtime))
            elif stat.S_ISDIR(info.st_mode) and depth < MAX_DEPTH and not (depth and os.path.islink(path)):
                names = sorted(filter(_is_searched, os.listdir(path)), reverse=True)  # dated names: newest first
                pending.extend((os.path.join(path, name), depth + 1) for name in names[:MAX_FILES])
        except FileNotFoundError:
            continue  # a dangling link, or a backup that was just rotated out
        except OSError as err:
            problem = Unknown(code=causes.code_of(err), unknown=f"cannot search {path!r}: {err.strerror}")
    return Listing(files=tuple(files), is_directory=os.path.isdir(pattern), problem=TOO_MANY if pending else problem)


def _is_searched(name: str) -> bool:
    return not (name.startswith(".") or name.endswith(".requorum") or name == "lost+found")


def _expand(pattern: str) -> list[str]:
    """Expand a glob. The part of it that exists as written is taken literally."""
    literal = pattern
    while literal and not os.path.lexists(literal):
        literal = literal.rpartition("/")[0]
    return sorted(glob.glob(glob.escape(literal) + pattern[len(literal) :]), reverse=True)
