"""The files that make up the data of a recovery source, as the host with its db sees them. Runs on the hosts."""

from __future__ import annotations

from dataclasses import dataclass

from requorum.etcd import messages
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.wal import waldir


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """A state of the data, and the files that have it.

    - ``db``: the db to start from, or empty for an empty store. ``live`` says that etcd may be writing to it.
    - ``wal_dir``, ``ranges``: the entries to replay from a WAL on the same host.
    - ``bump``: the revision bump that precedes the replay.
    - ``revision``: the revision at which to stop, or 0 for the last one.
    """

    db: str
    live: bool = False
    wal_dir: str = ""
    ranges: tuple[tuple[int, int], ...] = ()
    bump: int = 0
    revision: int = 0


def entries_of(state: State, fetched: tuple[bytes, ...]) -> list[Entry]:
    """Return the entries to replay, in order. ``fetched`` are those from other hosts. Raises EtcdFileError."""
    entries = [messages.decode_entry(raw) for raw in fetched]
    if state.ranges:
        start = min(state.ranges)[0]
        wal = waldir.read_log(state.wal_dir, from_index=start, keep_after=start - 1, live=state.live)
        for first, last in state.ranges:
            for index in range(first, last + 1):
                entry = wal.planned_entry(index)
                if entry is None:
                    raise EtcdFileError(state.wal_dir, f"entry {index} can no longer be read", "changed")
                entries.append(entry)
    entries.sort(key=lambda entry: entry.index)
    return entries
