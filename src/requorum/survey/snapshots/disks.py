"""Judge from the members' evidence whether a backup belongs to the cluster, and whether it is needed."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from requorum.survey.evidence import backup_order, identity, majority
from requorum.survey.evidence.cluster_identity import ClusterIdentity
from requorum.survey.evidence.model import Comparison, DbEvidence, LogEvidence, MemberEvidence, MergedWal
from requorum.survey.evidence.timelines import was_just_bootstrapped
from requorum.survey.snapshots.candidates import Candidate


@dataclass(frozen=True, slots=True, kw_only=True)
class Disks:
    """The members of the cluster that most WALs belong to, with its identity.

    A db does not store its cluster ID, so a backup is matched by its member list. A restore changes the member IDs
    unless it reuses the cluster token.
    """

    members: tuple[MemberEvidence, ...]
    identity: ClusterIdentity

    @classmethod
    def of(cls, members: Sequence[MemberEvidence]) -> "Disks":
        """Summarize the surveyed members."""
        clusters = Counter(
            member.known_log.cluster_id for member in members if member.known_log and member.known_log.cluster_id
        )
        cluster_id = clusters.most_common(1)[0][0] if clusters else 0
        own = tuple(
            member for member in members if not member.known_log or member.known_log.cluster_id in (0, cluster_id)
        )
        return cls(members=own, identity=identity.of_members(members, own))

    @property
    def ids(self) -> frozenset[int]:
        """The IDs of the cluster's members."""
        return self.identity.member_ids

    @property
    def wals(self) -> list[LogEvidence]:
        """The readable WALs."""
        return [member.known_log for member in self.members if member.known_log]

    @property
    def dbs(self) -> list[DbEvidence]:
        """The undamaged dbs that were ever written to."""
        return [member.sound_db for member in self.members if member.sound_db and member.sound_db.revision > 1]

    @property
    def live(self) -> bool:
        """Whether a member has a leader."""
        return any(member.known_live and member.known_live.leader for member in self.members)

    @property
    def written(self) -> float:
        """The Unix time of the last change to an undamaged db, rounded up, or 0 if there is no such db."""
        times = filter(None, (backup_order.parse_time(db.modified) for db in self.dbs))
        return max((time.timestamp() + 1 for time in times), default=0.0)

    @property
    def last_index(self) -> int:
        """The highest raft index in any WAL or undamaged db."""
        return max([0, *(wal.last_index for wal in self.wals), *(db.applied_index for db in self.dbs)])

    @property
    def revision(self) -> int:
        """The highest revision that a member is known to reach."""
        revisions = [
            member.known_tail.revision for member in self.members if member.known_tail and not member.known_tail.doubts
        ]
        revisions += [member.known_live.revision for member in self.members if member.known_live]
        return max([1, *revisions, *(db.revision for db in self.dbs)])

    def shares_ids(self, db: DbEvidence | None) -> bool:
        """Return whether a db lists one of the cluster's member IDs."""
        return db is not None and bool(self.ids & member_ids(db))

    def owns(self, candidate: Candidate, db: DbEvidence) -> bool:
        """Return whether a db is from any incarnation of this cluster. A supplied one is, unless it shows otherwise."""
        same = self.identity.same_cluster(identity.of_db(db))
        return candidate.own or not candidate.found if same is None else same

    def predate(self, candidate: Candidate) -> bool:
        """Return whether the data dirs were created before a backup was taken."""
        times = [member.known_around.created for member in self.members if member.known_around and member.known_log]
        return min(filter(None, times), default=self.written) <= candidate.taken

    def are_behind(self, candidate: Candidate) -> bool:
        """Return whether a backup appears to be from this incarnation and to have writes that every disk lacks."""
        db = candidate.header
        if db is None or not self.shares_ids(db):
            return False
        if db.consistent_index <= self.last_index or db.revision <= self.revision:
            return False
        if self.predate(candidate):  # a backup that is newer than the live dbs was taken during this survey
            return not self.live or candidate.taken < self.written
        # The data dirs are newer, and have the same IDs. A restore that reused the token went back on purpose.
        if self.live:
            return was_just_bootstrapped(self.members)
        return any(wal.restored_at == 0 for wal in self.wals)

    def suffice(self, merged: Sequence[MergedWal], compared: Sequence[Comparison]) -> bool:
        """Return whether the cluster is live, or most members have a WAL and the newest can be replayed to its end."""
        if self.live:
            return True
        voters = [len(wal.voter_sets[-1].voters) for wal in self.wals if wal.voter_sets]
        if 2 * len(self.wals) <= max([len(self.members), *voters]):
            return False
        head = max(self.wals, key=lambda wal: wal.last)
        names = {member.name for member in self.members}
        between_members = [item for item in compared if all(result.member in names for result in item.stands)]
        outvoted, tie = majority.find_outvoted(between_members)
        if tie or (head.blank and not self.dbs):
            return False
        if len(self.members) > len(self.dbs) == 1 and self.dbs[0].known_checked and not self.dbs[0].of_its_log:
            return False  # only a backup can confirm the older records of the last usable db
        reached = [wal.tail.to_index for wal in merged if wal.follows in names]
        for member in self.members:
            db = member.sound_db
            if (
                db
                and member.name not in outvoted
                and not (db.known_footing and db.known_footing.kind in ("altered", "refuted"))
            ):
                reached.append(member.known_tail.to_index if member.known_tail else db.applied_index)
        return max(reached, default=-1) >= head.last_index


def member_ids(db: DbEvidence) -> set[int]:
    """Return the IDs of the members that a db lists."""
    return {peer.id for peer in db.peers}
