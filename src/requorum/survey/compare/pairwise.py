"""Compare two dbs: whether they are on one timeline, and the last revision they share. Only hashes leave their hosts."""

import secrets
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Literal

from requorum.base.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.lineage import Lineage
from requorum.survey.evidence.model import (
    NO_COMPARABLE_RECORDS,
    NOT_COMPARED,
    Comparison,
    DbEvidence,
    MemberEvidence,
    MemberValue,
    SnapshotEvidence,
    Survey,
)
from requorum.survey.member.endpoint import Endpoint
from requorum.survey.readers import data_dir, live_keys

Method = Literal["digest", "surviving-keys", "fork-point"]
_SAME = "the same"
"""The placeholder value that is recorded for both dbs if a comparison has no difference to report."""


@dataclass(frozen=True, slots=True)
class DbFile:
    """A member's db or a snapshot file. ``lacks_checksum`` is set only for a snapshot without a verified checksum."""

    name: str
    host: Connection
    db: DbEvidence
    lacks_checksum: bool = False

    def digest(self, revision: int) -> str:
        """Return the digest of the keys that are live at ``revision``, or an empty string if it is unknown."""
        if revision < self.db.compact_revision:
            return ""
        (state,) = self.host.call(data_dir.states_at, self.db.path, (revision,))
        return "" if state is None else f"{state[0]:x}"

    def hash_keys(self, revision: int, hash_key: str) -> tuple[bytes, bool]:
        """Hash the keys that were live at ``revision``, and return ``(hashes, complete)``.

        ``complete`` is False if compaction may have removed some of those keys from the db.
        """
        hashes = self.host.call(data_dir.surviving_hashes, self.db.path, revision, hash_key)
        if hashes is None:
            raise RequorumError(f"{self.db.path} cannot be read")
        return hashes, self.db.compact_revision <= revision


@dataclass(frozen=True, slots=True)
class LiveDb:
    """The db of a running member, which is read through etcdctl. With ``like_file``, it is hashed as its file would be."""

    name: str
    host: Connection
    member: MemberEvidence
    like_file: bool = False

    def hash_keys(self, revision: int, hash_key: str) -> tuple[bytes, bool]:
        """Hash the keys that the running member had at ``revision``. Return the hashes and whether they cover every
        key.
        """
        config, binaries = self.member.known_config, self.member.known_tools
        if config is None or binaries is None:
            raise RequorumError(f"{self.name} cannot be queried: its configuration or its etcdctl was not found")
        db = self.member.readable_db
        compacted = db.compact_revision if db and self.like_file else 0
        return Endpoint(host=self.host, binaries=binaries, config=config).call(
            live_keys.surviving_hashes, revision, hash_key, compacted=compacted, with_values=self.like_file
        )


def compare(a: DbFile, b: DbFile | LiveDb, revision: int, method: Method) -> tuple[Comparison, ...]:
    """Compare two dbs up to ``revision``, using one of these methods:

    - ``digest``: compare all live keys. Both dbs must be files that still contain the revision.
    - ``surviving-keys``: take the keys at ``revision`` that survived compaction in ``b``, and check that ``a`` has
      them.
    - ``fork-point``: like ``surviving-keys``, but also look for keys that only ``a`` has. Tolerates one damaged record.

    The first two methods return one result, or none on failure. ``fork-point`` returns one result for the revisions
    that match and another for any difference. On failure, it returns a ``not-compared`` result.
    """
    failed: tuple[Comparison, ...] = ()
    if method == "fork-point":
        failed = (Comparison(kind="not-compared", what=NOT_COMPARED, stands=_values(a, b, _SAME, _SAME)),)
    if not a.host.has_python:
        return failed
    try:
        if method == "digest":
            return _compare_digests(a, b, revision)
        return _compare_keys(a, b, revision, find_fork=method == "fork-point") or failed
    except (RequorumError, commands.ProgramError):
        return failed


def no_overlap(a: DbFile, b: DbFile, revision: int) -> Comparison:
    """Return a result stating that snapshot ``b`` has too few records up to ``revision`` to be compared with db ``a``."""
    return Comparison.records(revision, _values(a, b, "", NO_COMPARABLE_RECORDS))


def _compare_digests(a: DbFile, b: DbFile | LiveDb, revision: int) -> tuple[Comparison, ...]:
    if isinstance(b, DbFile) and (b_digest := b.digest(revision)) and (a_digest := a.digest(revision)):
        return (Comparison.records(revision, _values(a, b, a_digest, b_digest)),)
    return ()


def _compare_keys(a: DbFile, b: DbFile | LiveDb, revision: int, *, find_fork: bool) -> tuple[Comparison, ...]:
    hash_key = secrets.token_hex(32)
    hashes, complete = b.hash_keys(revision, hash_key)
    if not hashes and not find_fork:
        return ()
    match = a.host.call(data_dir.match_surviving, a.db.path, revision, hash_key, hashes, whole=complete and find_fork)
    if match is None:
        return ()
    counts = _values(a, b, str(match.kept), str(match.kept + match.missing + match.only_in_older))
    if find_fork:
        common_revision = revision if complete and match.same_timeline else max(match.revision, 1)
        common = Comparison.records(common_revision, _values(a, b, _SAME, _SAME))
        return (common,) if match.same_timeline else (common, Comparison.records(revision, counts))
    if isinstance(b, DbFile) and b.lacks_checksum and 2 * match.kept < match.live:
        return (no_overlap(a, b, revision),)
    return (Comparison.records(revision if match.missing else match.revision, counts),)


def _values(a: DbFile, b: DbFile | LiveDb, a_value: str, b_value: str) -> tuple[MemberValue, ...]:
    return MemberValue(member=a.name, value=a_value), MemberValue(member=b.name, value=b_value)


def trace_lineage(
    survey: Survey, snapshot: SnapshotEvidence, trusted: Collection[str], files: DataFiles, served: int = 0
) -> Lineage:
    """Compare a snapshot with the most advanced member that is serving or whose db is ``trusted``.

    ``served`` is the revision at which the cluster was compared before it was fenced, or 0.
    """
    members = sorted(_candidates(survey, trusted, files), key=lambda pair: -pair[0])
    lineage = _trace(snapshot, members, files)
    if lineage.diverged and snapshot.readable_db and 0 < served < min(members[0][0], snapshot.readable_db.revision):
        # Only live records are compared, and clients may since have overwritten the last ones that were shared.
        earlier = _trace(snapshot, [(min(reached, served), member) for reached, member in members], files)
        return replace(lineage, shared=max(lineage.shared, earlier.shared))
    return lineage


def _trace(snapshot: SnapshotEvidence, members: list[tuple[int, DbFile | LiveDb]], files: DataFiles) -> Lineage:
    """Compare a snapshot with the first of ``members`` that can be read, up to the revision given with it."""
    db = snapshot.readable_db
    if db is None:
        return Lineage()
    for reached, member in members:
        revision, key = min(reached, db.revision), secrets.token_hex(32)
        try:
            hashes, complete = member.hash_keys(revision, key)
            reader = files.open(snapshot.host, db.path)
            match = reader.call(data_dir.match_surviving, db.path, revision, key, hashes, whole=complete)
        except (RequorumError, commands.ProgramError, OSError):
            continue
        if match is not None:
            differs = bool(match.missing or match.only_in_older)
            return Lineage(
                shared=revision if complete and not differs else max(match.revision, 1),
                diverged=differs and db.compact_revision <= revision,  # otherwise compaction explains the difference
            )
    return Lineage()


def _candidates(survey: Survey, trusted: Collection[str], files: DataFiles) -> list[tuple[int, DbFile | LiveDb]]:
    """Return the members that can be compared, each with its revision."""
    candidates: list[tuple[int, DbFile | LiveDb]] = []
    for member in survey.members:
        host = files.host(member.host)
        if member.known_live and member.known_live.leader:
            candidates.append((member.known_live.revision, LiveDb(member.name, host, member, like_file=True)))
        elif member.name in trusted and (db := member.sound_db):
            candidates.append((db.revision, DbFile(member.name, host, db)))
    return candidates
