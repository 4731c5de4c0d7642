"""Count the writes since a snapshot restore, to work out the snapshot's revision as exactly as possible.

A survey normally decodes only the end of a WAL and assumes that every earlier entry is a write, which underestimates
the snapshot's revision. The exact value matters if a disk from before the restore is still present. That disk must be
kept if it has even one write that the snapshot lacked.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence

from requorum.base.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.survey.evidence.model import MemberEvidence
from requorum.survey.readers import since_restore

MAX_ENTRIES = 50_000
"""The maximum number of WAL entries since a restore that are decoded to count writes. Longer WALs are skipped."""
MAX_ENTRIES_FOR_ORIGIN = 10_000
"""The same limit for :func:`add_initial_revisions`. It is lower because the result only refines a message."""


def add_writes_since_restore(
    members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection]
) -> Sequence[MemberEvidence]:
    """Find the writes that each restored member has made since its restore, and return the updated evidence.

    If all disks belong to the same cluster, return ``members`` unchanged.
    """
    clusters = {member.known_log.cluster_id for member in members if member.known_log}
    return [_add_writes(member, connection_of(member)) for member in members] if len(clusters - {0}) > 1 else members


def _add_writes(member: MemberEvidence, connection: Connection) -> MemberEvidence:
    wal, db = member.known_log, member.sound_db
    if wal is None or db is None or not wal.restored_at or not connection.has_python:
        return member
    if wal.last_index - wal.restored_at > MAX_ENTRIES:
        return member
    try:
        changes = connection.call(since_restore.read_since_restore, wal.wal_dir, wal.restored_at, db)
    except RequorumError:
        return member
    if changes is None:
        return member
    return dataclasses.replace(
        member,
        db=dataclasses.replace(db, bumped=changes.bumped, restored_revision=changes.restored_revision),
        log=dataclasses.replace(
            wal,
            classified_above=min(wal.classified_above, wal.restored_at),
            possible_writes=changes.possible_writes,
            compactions=changes.compactions,
            shared_changes=changes.shared_changes,
        ),
    )


def add_initial_revisions(
    members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection]
) -> Sequence[MemberEvidence]:
    """Find the revision at which each recently restored member began, and return the updated evidence."""
    return parallel_map(lambda member: _add_initial_revision(member, connection_of(member)), members)


def _add_initial_revision(member: MemberEvidence, connection: Connection) -> MemberEvidence:
    wal, db = member.known_log, member.sound_db
    if wal is None or db is None or not wal.restored_at or not connection.has_python:
        return member
    if wal.last_index - wal.restored_at > MAX_ENTRIES_FOR_ORIGIN:
        return member
    try:
        revision, exact = connection.call(since_restore.read_initial_revision, wal.wal_dir, wal.restored_at, db)
    except RequorumError:
        return member
    return dataclasses.replace(
        member, db=dataclasses.replace(db, initial_revision=revision, initial_revision_exact=exact)
    )
