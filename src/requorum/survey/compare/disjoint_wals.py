"""Hold disks that no log ties to the others against those: whether they are of one history.

A quorum that was set back, or restored by hand, goes on without what it had acknowledged before, and one disk may be all that
still has it. By its indexes and revisions such a disk looks like one that lags, once the others have gone on. Two logs that
share an entry, by index and term, share all before it; where there is none, what their dbs hold must tell.
"""

from __future__ import annotations

import functools
import secrets
from collections.abc import Callable, Iterator, Sequence

from requorum.errors import RequorumError
from requorum.evidence.model import (
    NOT_COMPARED,
    Comparison,
    DbEvidence,
    Fork,
    MemberEvidence,
    MemberValue,
)
from requorum.evidence.timelines import of_one_log
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands
from requorum.survey.member.endpoint import Endpoint
from requorum.survey.readers import data_dir, live_keys


def with_served(
    members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection], forks: Sequence[Fork]
) -> tuple[Comparison, ...]:
    """Compare each stopped member's db with what a member serves: the one of the highest revision."""
    serving = [
        (member.status.revision, member.name, member)
        for member in members
        if member.status and member.status.leader and not member.status.learner
    ]
    if not serving:
        return ()
    asked, out = max(serving, key=lambda one: one[:2])[2], []
    for member, db in _untied(members, asked, forks, or_restored=True):
        if member.known_process is None or not member.known_process.running:
            out += _held_against(
                member, db, connection_of(member), asked, functools.partial(_served, asked, connection_of)
            )
    return tuple(out)


def with_furthest(
    members: Sequence[MemberEvidence], connection_of: Callable[[MemberEvidence], Connection], forks: Sequence[Fork]
) -> tuple[Comparison, ...]:
    """Compare each db with the one of the highest revision, where nothing runs."""
    dbs = [
        (member.readable_db.revision, member.name, member, member.readable_db)
        for member in members
        if member.readable_db and member.readable_db.sound and connection_of(member).has_python
    ]
    if len(dbs) < 2:
        return ()
    _, _, furthest, saved = max(dbs, key=lambda one: one[:2])
    began = furthest.wal is not None and furthest.wal.restored_at is not None

    def remnants_of(revision: int, key: str) -> tuple[bytes, bool]:
        asked = connection_of(furthest).call(data_dir.remnants_of, saved.path, revision, key)
        if asked is None:
            raise RequorumError(f"{saved.path} cannot be read")
        return asked, saved.compact_revision <= revision

    out = []
    for member, db in _untied(members, furthest, forks):
        clusters = {one.wal.cluster_id for one in (member, furthest) if one.wal}
        # a log that shows how its cluster began tells more than its records do
        if db.revision <= saved.revision and not (len(clusters) > 1 and began):
            out += _held_against(member, db, connection_of(member), furthest, remnants_of)
    return tuple(out)


def _untied(
    members: Sequence[MemberEvidence],
    other: MemberEvidence,
    forks: Sequence[Fork],
    *,
    or_restored: bool = False,
) -> Iterator[tuple[MemberEvidence, DbEvidence]]:
    """The members with a sound db whose logs share nothing with another's, whatever these say of where they part.

    With ``or_restored``, also the members that were restored from a snapshot while ``other`` was not. Under the cluster's own
    token their first entries are the same, whatever the snapshot contained.
    """
    for member in members:
        if (
            member is not other
            and member.readable_db
            and member.readable_db.sound
            and (not of_one_log(member, other, forks) or (or_restored and _restored(member) and not _restored(other)))
        ):
            yield member, member.readable_db


def _restored(member: MemberEvidence) -> bool:
    return member.wal is not None and bool(member.wal.restored_at)


def _held_against(
    member: MemberEvidence,
    db: DbEvidence,
    here: Connection,
    other: MemberEvidence,
    remnants_of: Callable[[int, str], tuple[bytes, bool]],
) -> list[Comparison]:
    """Up to which revision a db holds what another still has of its time, and whether it holds all of it. ``remnants_of`` gives
    that for a revision and a key, and whether it is all that lived then."""
    key, names = secrets.token_hex(32), (member.name, other.name)
    same = tuple(MemberValue(member=name, value="the same") for name in names)
    unknown = [Comparison(kind="not-compared", what=NOT_COMPARED, stands=same)]
    if not here.has_python:
        return unknown
    try:
        asked, whole = remnants_of(db.revision, key)
        matched = here.call(data_dir.matched, db.path, db.revision, key, asked, whole=whole)
    except (RequorumError, commands.ProgramError):
        return unknown
    if matched is None:
        return unknown
    upto = db.revision if whole and matched.one_history else max(matched.revision, 1)
    told = [Comparison.records(upto, same)]
    if matched.one_history:
        return told
    held = (matched.kept, matched.kept + matched.missing + matched.alone)
    stands = tuple(MemberValue(member=name, value=str(value)) for name, value in zip(names, held, strict=True))
    return [*told, Comparison.records(db.revision, stands)]


def _served(
    asked: MemberEvidence, connection_of: Callable[[MemberEvidence], Connection], revision: int, key: str
) -> tuple[bytes, bool]:
    if asked.known_config is None or asked.binaries is None:
        raise RequorumError(f"{asked.name} cannot be asked")
    endpoint = Endpoint(host=connection_of(asked), tools=asked.binaries, config=asked.known_config)
    return endpoint.call(live_keys.remnants, revision, key)
