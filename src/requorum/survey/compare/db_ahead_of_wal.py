"""Check a db that is ahead of its own WAL against the most up-to-date WAL of its timeline.

A truncated WAL cannot confirm the db's consistent index, and no checksum covers that index. If a flipped bit raised
the index, entries that the db still needs from other members would appear to be applied already. The same check
finds the index of a db that a restore has reset, if its own WAL is too damaged to show it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence

from requorum.base.errors import RequorumError
from requorum.etcd.replay.alignment import CONCLUSIVE_MATCHES
from requorum.hosts.connection import Connection
from requorum.survey.compare import merge
from requorum.survey.evidence.model import Fork, LogEvidence, MemberEvidence, Unknown, WalAlignment, WalSlice
from requorum.survey.evidence.timelines import find_fork_point
from requorum.survey.readers import data_dir


def align_dbs_ahead_of_wal(
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    forks: Sequence[Fork] = (),
) -> list[MemberEvidence]:
    """Check and correct the applied index of each db that is ahead of its own WAL. Return the updated members.

    The true index is found by locating the db's last writes in the most up-to-date WAL of the same timeline.
    """
    members = [_align_db(member, members, connection_of, forks) for member in members]
    if any(_is_aligned(member) for member in members):
        return members
    return [_align_restored_db(member, members, connection_of) for member in members]


def _is_aligned(member: MemberEvidence) -> bool:
    db = member.sound_db
    return db is not None and db.known_footing is not None and db.known_footing.kind in ("records", "moved", "beyond")


def _align_restored_db(
    member: MemberEvidence, members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection]
) -> MemberEvidence:
    """Locate a freshly restored db in the WAL of another member, which has no db of its own to replay onto."""
    db = member.sound_db
    if db is None or db.consistent_index != len(db.peers) or not connection_of(member).has_python:
        return member
    for other in members:
        wal = other.known_log
        if wal is None or other is member or wal.restored_at == 0 or wal.last_index <= db.consistent_index:
            continue
        ran = member.known_log is not None and member.known_log.last_index > db.consistent_index
        if ran and member.known_log and member.known_log.cluster_id != wal.cluster_id:
            continue
        if any(peer.id == wal.member_id for peer in db.peers) and (other.sound_db or ran):
            continue  # this may be the db that the WAL began with, and clients may have repeated its last writes
        aligned = _align_with(member, other, 1, connection_of)
        if _is_aligned(aligned):
            text = "cannot replay the member's own WAL: none of its entries is known to be the db's last write"
            return dataclasses.replace(aligned, tail=Unknown(code="undetermined", unknown=text))
    return member


def _align_db(
    member: MemberEvidence,
    members: Sequence[MemberEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    forks: Sequence[Fork],
) -> MemberEvidence:
    db, own_wal = member.readable_db, member.known_log
    if db is None or db.known_footing is None or own_wal is None:
        return member
    if db.known_footing.kind != "beyond" or not connection_of(member).has_python:
        return member
    longer = [
        (other, other.known_log)
        for other in members
        if other.known_log
        and other.known_log.cluster_id == own_wal.cluster_id
        and other.known_log.last_index > own_wal.last_index
        and not find_fork_point(member, other, forks)
    ]
    if not longer:
        return member
    other, _ = max(longer, key=lambda pair: pair[1].last)
    return _align_with(member, other, max(db.known_footing.index - 4 * CONCLUSIVE_MATCHES, 1), connection_of)


def _align_with(
    member: MemberEvidence, other: MemberEvidence, first: int, connection_of: Callable[[MemberEvidence], Connection]
) -> MemberEvidence:
    """Return ``member`` with the applied index that the entries of ``other`` show, from entry ``first`` on."""
    db, wal = member.readable_db, other.known_log
    assert db
    assert wal
    first = _contiguous_start(wal, first)
    wal_slice = WalSlice(member=other.name, first=first, last=wal.last_index, why="")
    try:
        entries = merge.fetch_entries(
            [wal_slice], lambda _: (connection_of(other), wal.wal_dir), merge.MAX_PEER_WAL_BYTES
        )
        if entries is None:
            return member
        alignment = connection_of(member).call(
            data_dir.align_with_entries, db.path, entries, begins_empty=wal.restored_at == 0
        )
    except RequorumError:
        return member
    if not isinstance(alignment, WalAlignment) or alignment.kind not in ("moved", "unclear"):
        return member
    alignment = dataclasses.replace(alignment, why=f"according to {other.name}'s WAL, {alignment.why}")
    return dataclasses.replace(member, db=dataclasses.replace(db, footing=alignment, applied_index=alignment.index))


def _contiguous_start(wal: LogEvidence, first: int) -> int:
    """Return the index at which the WAL's last contiguous range of entries starts, or ``first`` if that is higher."""
    start = wal.last_index + 1
    for term_range in reversed(wal.runs):
        if term_range.last != start - 1:
            break
        start = term_range.first
    return max(first, start)
