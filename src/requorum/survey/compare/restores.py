"""Read what restored members have written since the restore, to find the snapshot's revision as exactly as possible.

A survey normally decodes only the end of a WAL, and counts every earlier entry as a write. That is too coarse when a disk of the
previous cluster is compared with the restored one: a single write decides whether that disk must be kept.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence

from requorum.errors import RequorumError
from requorum.evidence.model import DbEvidence, LogEvidence, MemberEvidence
from requorum.hosts.connection import Connection
from requorum.survey.readers import since_restore

MOST_ENTRIES = 50_000
"""A cluster that has written more since its restore keeps the bound."""


def told(
    members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection]
) -> Sequence[MemberEvidence]:
    """The members, with all that restored ones have written since; as they are where all disks are of one cluster."""
    clusters = {member.wal.cluster_id for member in members if member.wal}
    return [_told(member, connection_of(member)) for member in members] if len(clusters - {0}) > 1 else members


def _told(member: MemberEvidence, connection: Connection) -> MemberEvidence:
    log, db = member.log, member.db
    if (
        not isinstance(log, LogEvidence)
        or not isinstance(db, DbEvidence)
        or not log.restored_at
        or not connection.has_python
    ):
        return member
    if not db.sound or log.last_index - log.restored_at > MOST_ENTRIES:
        return member
    try:
        found = connection.call(since_restore.since, log.wal_dir, log.restored_at, db)
    except RequorumError:
        return member
    if found is None:
        return member
    return dataclasses.replace(
        member,
        db=dataclasses.replace(db, bumped=found.bumped, restored_revision=found.restored_revision),
        log=dataclasses.replace(
            log,
            classified_above=min(log.classified_above, log.restored_at),
            possible_writes=found.possible_writes,
            compactions=found.compactions,
            shared_changes=found.shared_changes,
        ),
    )
