"""The bases of recovery sources. A source is a base plus the WAL slices that are replayed onto it."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from requorum.base.messages.reasons import Reason
from requorum.survey.evidence.backup_order import parse_time
from requorum.survey.evidence.model import (
    DataOrigin,
    DbEvidence,
    LogEvidence,
    MemberEvidence,
    SnapshotEvidence,
    Survey,
    Unknown,
)
from requorum.survey.evidence.packing import Packing

Holder = MemberEvidence | SnapshotEvidence


@dataclass(frozen=True, slots=True, kw_only=True)
class Base:
    """A db that WAL entries can be replayed onto. An empty store is represented by None instead.

    - ``name``: the name under which the db appears in comparisons and merged WALs.
    - ``member``: the member that uses the db. Empty for any other db.
    - ``host``: the host that has the db, or empty for the operator's machine.
    - ``wal_dir``: the WAL that was written together with the db, if any.
    - ``packing``: how the db was unpacked, if it was.
    """

    name: str
    member: str
    host: str
    db: DbEvidence
    wal_dir: str
    packing: Packing | None = None
    data_origin: DataOrigin = "file"

    @property
    def has_checksum(self) -> bool:
        """Whether the db is a saved snapshot that ends with its checksum."""
        return self.db.known_checked.trailer if self.db.known_checked and not self.member else self.db.saved_snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownRestore:
    """A record that the cluster ``cluster_id`` was restored from the snapshot at ``path``, with the bump ``bump``.

    - ``revision``, ``hash``: the snapshot's, if they are known.
    - ``earliest``, ``latest``: the Unix times between which the restored cluster first started. A later restore by hand
      can reuse the token, and with it the cluster ID.
    - ``why``: the origin of the record, for messages.
    """

    cluster_id: int
    path: str
    host: str
    revision: int = 0
    hash: str = ""
    bump: int
    earliest: float = -math.inf
    latest: float = math.inf
    why: str

    def created(self, wal: LogEvidence) -> bool:
        """Return whether a WAL begins with this restore."""
        if not wal.restored_at or wal.cluster_id != self.cluster_id:
            return False
        started = parse_time(wal.first_start)
        return self.earliest <= started.timestamp() <= self.latest if started else self.latest == math.inf

    def used(self, base: Base) -> bool:
        """Return whether a base is the restored snapshot. A hash also identifies a copy in another place."""
        if self.revision not in (0, base.db.revision):
            return False
        if self.hash and base.db.known_checked:
            return base.db.known_checked.hash == self.hash
        return (base.host, base.db.path) == (self.host, self.path)


def list_bases(members: Sequence[MemberEvidence], snapshots: Sequence[SnapshotEvidence] = ()) -> list[Base]:
    """Return every readable db as a base."""
    return [
        Base(
            name=holder.name,
            member=holder.name if isinstance(holder, MemberEvidence) else "",
            host=holder.host,
            db=holder.readable_db,
            wal_dir=holder.wal_dir,
            packing=holder.packing if isinstance(holder, SnapshotEvidence) else None,
            data_origin=origin_of_db(holder),
        )
        for holders in (members, snapshots)
        for holder in holders
        if holder.readable_db
    ]


def origin_of_db(holder: Holder) -> DataOrigin:
    """Return where the db of a member or a snapshot comes from."""
    return holder.data_origin if isinstance(holder, SnapshotEvidence) else "member-disk"


def find_base(survey: Survey, name: str) -> Base | None:
    """Return the base with the given name, or None for the empty store."""
    return next((base for base in list_bases(survey.members, survey.snapshots) if base.name == name), None)


def is_damaged(holder: Holder) -> bool:
    """Return whether a db exists, but only a salvage can use it. A wrong checksum alone does not count."""
    db = holder.db
    if not isinstance(db, DbEvidence):
        return db.code in ("invalid", "io-error")
    return any(fault.kind != "trailer" for fault in db.faults) or bool(db.known_checked and db.known_checked.gaps)


def list_damaged(survey: Survey) -> list[Holder]:
    """Return the members and snapshots whose db is damaged."""
    holders: list[Holder] = [*(member for member in survey.members if member.data_dir), *survey.snapshots]
    return [*filter(is_damaged, holders)]


def skipped_warning(snapshot: SnapshotEvidence) -> Reason:
    """Return the warning for an unusable backup."""
    why = snapshot.db.unknown if isinstance(snapshot.db, Unknown) else "its db is damaged"
    return Reason(code="backup-skipped", subject=snapshot.path, text=f"{snapshot.path} was skipped: {why}")
