"""Read request IDs from a member's WAL. They tell one raft log from another that has the same cluster ID.

A backup needs only etcd's API, so the login may have no access to the data dir. The result is then unknown.
"""

import contextlib
import itertools

from requorum.base.errors import RequorumError
from requorum.etcd.faults import EtcdFileError
from requorum.features.backups.commands.members import Member

_LOOK_BACK = 64
"""How far to search for a request. An idle cluster's log can end with elections, which have none."""
_MAX_BYTES = 16 << 20


def last_up_to(member: Member, index: int) -> tuple[int, str]:
    """Return the index and ID of the last request up to a committed entry. The ID is empty if it is unknown."""
    found = _read(member, index, index)
    if found == {index: ""}:
        found = _read(member, max(index - _LOOK_BACK, 1), index)
    return max((pair for pair in found.items() if pair[1] and index in found), default=(index, ""))


def has(member: Member, index: int, request_id: str) -> bool | None:
    """Return whether a committed entry has a request, or None if that is unknown."""
    found = _read(member, index, index) if request_id else {}
    if found and found[index] != request_id:
        # A member that caught up from a snapshot keeps entries that were never committed.
        found = _read(member, index, index, proven=True)
    return found[index] == request_id if found else None


def _read(member: Member, first: int, last: int, *, proven: bool = False) -> dict[int, str]:
    from requorum.etcd.wal import first_start, following  # these are slow to import
    from requorum.features.backups.commands import wal_files
    from requorum.survey.readers import wal

    host = member.client.host
    with contextlib.suppress(RequorumError, EtcdFileError, following.Lacking, OSError):
        if host.has_python and not proven:
            size = _MAX_BYTES if first < last else 0
            entries = host.call(wal.read_entries, member.client.config.wal_dir, first, last, size)
        else:
            names, read = wal_files.segments(member), wal_files.reader(member)
            committed = following.committed_entries(names, read, first, following.Report(last))
            entries = tuple(entry.raw for entry in itertools.islice(committed, last - first + 1))
        return dict(enumerate(map(first_start.request_id_of, entries), first))
    return {}
