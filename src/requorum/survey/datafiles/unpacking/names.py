"""Parse the paths that name a part of an archive, such as ``PATH#2`` and ``PATH#wal``."""

import re

_SUFFIX = re.compile(r"(#\d{1,3})?(#(wal|snap)(/[^/]*)?)?\Z")


def without_suffix(path: str) -> str:
    """Return the archive that ``path`` would be a part of, or ``path`` itself if it has no such suffix."""
    return _SUFFIX.sub("", path, count=1)
