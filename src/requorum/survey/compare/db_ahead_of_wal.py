"""Dbs that go beyond the log beside them: the highest log of their history tells where their data ends.

A log that has lost its end says nothing of the db's index any more, and nothing else in a db covers that: one flipped bit
moves it beyond every entry, and then all that others still hold seems to lie before it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence

from requorum.errors import RequorumError
from requorum.etcdfiles.replay.alignment import ENOUGH
from requorum.evidence.model import DbEvidence, Fork, LogEvidence, MemberEvidence, WalAlignment, WalSlice
from requorum.evidence.timelines import fork_of
from requorum.hosts.connection import Connection
from requorum.survey.compare import merge
from requorum.survey.readers import data_dir


def placed(
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    forks: Sequence[Fork] = (),
) -> list[MemberEvidence]:
    """The members; a db beyond its own log ends where the highest log says that its last revisions were written."""
    return [_placed(member, members, connection_of, forks) for member in members]


def _placed(
    member: MemberEvidence,
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    forks: Sequence[Fork],
) -> MemberEvidence:
    db, own = member.db, member.log
    if not isinstance(db, DbEvidence) or db.alignment is None or not isinstance(own, LogEvidence):
        return member
    if db.alignment.kind != "beyond" or not connection_of(member).has_python:
        return member
    longer = [
        (other, other.wal)
        for other in members
        if other.wal
        and other.wal.cluster_id == own.cluster_id
        and other.wal.last_index > own.last_index
        and not fork_of(member, other, forks)
    ]
    if not longer:
        return member
    other, log = max(longer, key=lambda pair: pair[1].last)
    first = _unbroken_from(log, max(db.alignment.index - 4 * ENOUGH, 1))
    piece = WalSlice(member=other.name, first=first, last=log.last_index, why="")
    try:
        brought = merge.brought([piece], lambda _: (connection_of(other), log.wal_dir), merge.MOST_BROUGHT)
        if brought is None:
            return member
        tied = connection_of(member).call(data_dir.tied_to, db.path, brought, begins_empty=log.restored_at == 0)
    except RequorumError:
        return member
    if not isinstance(tied, WalAlignment) or tied.kind not in ("moved", "unclear"):
        return member
    tied = dataclasses.replace(tied, why=f"by {other.name}'s log: {tied.why}")
    return dataclasses.replace(member, db=dataclasses.replace(db, footing=tied, applied_index=tied.index))


def _unbroken_from(log: LogEvidence, first: int) -> int:
    """Where the last entries begin that a log has without a gap, ``first`` at the earliest."""
    begin = log.last_index + 1
    for run in reversed(log.runs):
        if run.last != begin - 1:
            break
        begin = run.first
    return max(first, begin)
