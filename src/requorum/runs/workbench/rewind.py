"""The parts of a build that only a restore to a revision needs. Runs on the hosts."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from requorum.etcd.messages import Entry
from requorum.etcd.mvcc import rewind
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import requests
from requorum.hosts.timeouts import time_limit


@time_limit(3600.0)
def write_db(db: str, revision: int, target: Path) -> None:
    """Create ``target`` as ``db`` was at ``revision``. Raises EtcdFileError or OSError."""
    with open(target, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        rewind.write(db, revision, file)


def keeping(revision: int, entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield ``entries``, with an empty one for each compaction that would remove ``revision``, unless that is 0."""
    for entry in entries:
        try:
            request = requests.request_of(entry) if revision else None
        except WireError:
            request = None
        removes = isinstance(request, requests.Compaction) and request.revision > revision
        yield Entry(entry.type, entry.term, entry.index, b"") if removes else entry
