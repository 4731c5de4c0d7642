"""Decide whether the disk of a member that does not serve is ahead of the running cluster.

A running quorum can lack acknowledged writes: its disks may have been wiped, rolled back or restored. The disk of a member that
is down may then be the last copy, so the verdict and every procedure that would set that disk aside ask this one rule.

Only committed data counts. A member that lags is not ahead, and neither is an uncommitted tail: every leader that crashes leaves
one.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from requorum.evidence.majority import held_alone, writes_after
from requorum.evidence.model import DbEvidence, LiveEvidence, LogEvidence, MemberEvidence, Survey
from requorum.evidence.ranges import count, within
from requorum.evidence.revision_bumps import at_most
from requorum.evidence.timelines import fork_of, known_commit, of_one_log, restored_at
from requorum.verdict.cluster.wal_checks import runs_now

IN_FLIGHT = 16
"""Revisions by which members that are asked one after the other may differ while they take writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ahead:
    """How a disk is ahead. ``text`` names the member; ``detail`` says the same after "keep the member's disk"."""

    code: Literal["disk ahead", "disk may be ahead", "forced"]
    text: str
    detail: str


@dataclass(frozen=True, slots=True)
class _Running:
    """The members that answer with a leader, and their answers."""

    members: Sequence[MemberEvidence]
    answers: Sequence[LiveEvidence]

    @property
    def names(self) -> str:
        return " and ".join(member.name for member in self.members)

    @property
    def revision(self) -> int:
        return max(live.revision for live in self.answers)

    @property
    def commit(self) -> int:
        return max(live.raft_index for live in self.answers)

    @property
    def logs(self) -> list[LogEvidence]:
        return [member.wal for member in self.members if member.wal]

    @property
    def recorded_restore(self) -> int:
        """The revision that requorum rebuilt this cluster from, if every one of them keeps the run's record; else 0."""
        clusters = {live.cluster_id for live in self.answers} - {0}
        kept = [member.leftovers.runs if member.leftovers else () for member in self.members]
        return min(
            max((run.source_revision for run in runs if run.rebuilt_cluster_id in clusters), default=0) for runs in kept
        )

    @property
    def restored_at(self) -> int:
        """The revision at which this cluster was restored. Without a record it is a lower bound, which compaction can lower."""
        return max(self.recorded_restore, restored_at(self.members))

    @property
    def ids(self) -> set[int]:
        """The members that they know of; empty if they could not be asked."""
        return {peer.id for live in self.answers for peer in live.members}


def ahead_of_live(survey: Survey, member: MemberEvidence, *, estimate: bool = True) -> Ahead | None:
    """Return how ``member``'s disk is ahead of the members that answer with a leader, or None if nothing suggests that.

    ``estimate``: also count a disk that is past the revision at which the running cluster was restored. Once the rebuild
    is cleaned up, that revision is only known as a lower bound, which can drop when the cluster compacts its history.
    """
    led = [(one, one.status) for one in survey.members if one.status and one.status.leader]
    if not led or any(one.name == member.name for one, _ in led):
        return None
    running = _Running([one for one, _ in led], [live for _, live in led])
    diverged = _diverged(survey, member, running)
    if _of_another_cluster(member, running):
        past = _past_the_restore(member, running) if estimate else 0
        if diverged:
            return _diverged(survey, member, running, past)
        return _other_cluster_ahead(member, running, past)
    if diverged and not any(of_one_log(member, other, survey.forks) for other in running.members):
        return diverged  # the fork point is in WAL files that were purged
    forks = [index for other in running.members if (index := fork_of(member, other, survey.forks))]
    ahead = _commit_ahead(member, running, forks) or _revision_ahead(member, running)
    if ahead and runs_now(member) and member.status is None and not forks:
        later = "its etcd runs but does not answer, and may have replicated writes since the others did"
        ahead = diverged or _suspected(
            member, "disk may be ahead", f"{ahead.detail}; {later}: stop it, then survey again"
        )
    return (
        _forked_by_force(member, running, forks)
        or ahead
        or diverged
        or _unconfirmed(member, running, forks)
        or _voters_unknown(member, running)
    )


def _of_another_cluster(member: MemberEvidence, running: _Running) -> bool:
    """Return whether the WAL's cluster ID, or without a WAL the db's member IDs, are not the running cluster's."""
    if member.wal:
        return member.wal.cluster_id not in {0, *(live.cluster_id for live in running.answers)}
    named = {peer.id for peer in member.readable_db.peers} if member.readable_db else set()
    return bool(named and running.ids) and not named & running.ids


def _diverged(survey: Survey, member: MemberEvidence, running: _Running, past: int = 0) -> Ahead | None:
    """Find writes that the running cluster lost before it continued, so that the disk only seems to lag."""
    writes = held_alone(member, survey.untied)
    if not writes:
        return None
    writes = max(writes, past)
    lack = "serves, lacks" if len(running.members) == 1 else "serve, lack"
    return Ahead(
        code="disk ahead",
        text=f"{member.name}'s disk holds {at_most(writes)} that {running.names}, which {lack}: set back, or restored "
        f"from something older, and gone on since",
        detail=f"it holds {at_most(writes)} that those that serve lack: they were set back, or restored from something "
        f"older",
    )


def _past_the_restore(member: MemberEvidence, running: _Running) -> int:
    """Return an upper bound of the disk's writes after the revision at which the running cluster was restored, or 0 if none of
    them is committed."""
    began, db = running.restored_at, member.db
    if not (began and member.wal and isinstance(db, DbEvidence) and db.sound):
        return 0
    return writes_after(member, began) if _committed_revision(member, db) > began else 0


def _committed_revision(member: MemberEvidence, db: DbEvidence) -> int:
    """Return the db's revision plus the committed writes that it has not applied yet, if their replay is exact."""
    if member.replay is None or member.replay.doubts:
        return db.revision
    return db.revision + count(within(member.replay.writes, 0, known_commit(member)))


def _other_cluster_ahead(member: MemberEvidence, running: _Running, past: int) -> Ahead | None:
    """Compare by revision, since indexes of two clusters are unrelated. A cluster rebuilt from this disk is not behind it."""
    held = _exact_revision(member)
    if past:
        return _suspected(
            member,
            "disk may be ahead",
            f"it may hold {at_most(past)} that the running cluster lacks: that cluster was restored at revision "
            f"{running.restored_at}"
            + ("" if running.recorded_restore else " or later, and the exact revision is unknown"),
        )
    if held <= running.revision:
        return None
    number = f" (id {member.wal.cluster_id:x})" if member.wal else ""
    return _suspected(
        member,
        "disk may be ahead",
        f"it is of another cluster{number} than what serves, and holds revision {held}; those that serve are at "
        f"{running.revision} only: were they restored from something older, or founded beside it?",
    )


def _exact_revision(member: MemberEvidence) -> int:
    """Return the db's revision, or that after replaying the WAL if the replay is exact."""
    tail = member.replay.revision if member.replay and not member.replay.doubts else 0
    return max(member.readable_db.revision if member.readable_db else 0, tail)


def _forked_by_force(member: MemberEvidence, running: _Running, forks: Sequence[int]) -> Ahead | None:
    """Find a WAL that diverges from the running members' and ends with more voters than they know."""
    log, most = member.log, max(len(live.members) for live in running.answers)
    if not (forks and isinstance(log, LogEvidence) and log.voter_sets and len(log.voter_sets[-1].voters) > most > 0):
        return None
    tells = (
        f"tells another history of more members from entry {min(forks)} on (at most {_writes(member, min(forks))} writes): "
        f"was it forced (--force-new-cluster)?"
    )
    serve = f"{running.names} serve{'s' if len(running.members) == 1 else ''} as a cluster of {len(running.ids)}"
    return Ahead(code="forced", text=f"{serve}, and {member.name}'s disk {tells}", detail=f"{serve}, and it {tells}")


def _commit_ahead(member: MemberEvidence, running: _Running, forks: Sequence[int]) -> Ahead | None:
    """Find entries that the disk proves to be committed, and that the running members lack or have overwritten."""
    committed = known_commit(member)
    reached = max([running.commit, *(log.last_index for log in running.logs)])
    first = min([*forks, reached + 1])
    if committed < first:
        return None
    what = f"entries {first} to {committed}" if committed > first else f"entry {committed}"
    return Ahead(
        code="disk ahead",
        text=f"{member.name}'s disk is ahead of what serves: it proves {what} to be committed (at most "
        f"{_writes(member, first)} writes), and {running.names}, which serve, have lost them",
        detail=f"it shows that entry {committed} was committed, and those that serve lack entry {first}",
    )


def _revision_ahead(member: MemberEvidence, running: _Running) -> Ahead | None:
    """Find a trustworthy db whose revision is ahead by more than writes in flight can explain."""
    db = member.db
    if not isinstance(db, DbEvidence) or not db.sound or db.revision <= running.revision + IN_FLIGHT:
        return None
    if running.ids and not running.ids & {peer.id for peer in db.peers}:
        return None
    if db.alignment and db.alignment.kind == "refuted":
        return None
    return Ahead(
        code="disk ahead",
        text=f"{member.name}'s disk is ahead of what serves: its db holds revision {db.revision}, and {running.names}, which "
        f"serve, have lost what is beyond {running.revision}",
        detail=_higher_index(db.applied_index, running)
        if db.applied_index > running.commit
        else _higher_revision(db.revision, running),
    )


def _higher_index(index: int, running: _Running) -> str:
    return f"it shows that entry {index} was committed, and those that serve have committed {running.commit} only"


def _higher_revision(revision: int, running: _Running) -> str:
    return f"its db is at revision {revision}, and those that serve are at {running.revision} only"


def _unconfirmed(member: MemberEvidence, running: _Running, forks: Sequence[int]) -> Ahead | None:
    """Find any higher index or revision, even in a damaged file. A member that runs is exempt: it may have advanced since the
    others were asked."""
    if runs_now(member):
        return None
    log = member.wal if member.wal else None
    db = member.readable_db if member.readable_db else None
    committed = max(log.commit if log else 0, db.applied_index if db else 0)
    if forks and min(forks) <= committed:
        detail = f"it shows that entry {min(forks)} was committed, and those that serve have another entry there"
        return _suspected(member, "disk may be ahead", detail)
    pending = not forks and _in_running_wal(member, committed, running)
    if committed > running.commit and not pending:
        return _suspected(member, "disk may be ahead", _higher_index(committed, running))
    applied = max(live.applied_index or live.raft_index for live in running.answers)
    unapplied = max(db.applied_index - applied, 0) if db and pending else 0
    revision = db.revision if db else 0
    if log and not log.cluster_id:  # it may be another cluster's
        revision = _exact_revision(member)
    if revision > running.revision + unapplied:
        return _suspected(member, "disk may be ahead", _higher_revision(revision, running))
    return None


def _in_running_wal(member: MemberEvidence, index: int, running: _Running) -> bool:
    """Return whether the most up-to-date running WAL has the member's entry ``index``, with the same term.

    Followers learn of a commit after their leader, so the disk of a leader that has just crashed is briefly ahead of their
    answers without having anything that they lack.
    """
    newest = max(running.logs, key=lambda log: log.last, default=None)
    if newest is None or member.wal is None:
        return False
    terms = [[run.term for run in log.runs if run.first <= index <= run.last] for log in (member.wal, newest)]
    return bool(terms[0]) and terms[0] == terms[1]


def _voters_unknown(member: MemberEvidence, running: _Running) -> Ahead | None:
    """Find a running cluster that knows neither the member nor a majority of the voters in its WAL."""
    log, known = member.log, running.ids
    if runs_now(member) or not isinstance(log, LogEvidence) or not known or not log.voter_sets:
        return None
    voters = log.voter_sets[-1].voters
    if log.member_id in known or log.member_id not in voters or 2 * len(known & set(voters)) > len(voters):
        return None
    return _suspected(
        member,
        "forced",
        f"its log names {len(voters)} voters, and the cluster that serves has {len(known)} "
        f"{'member' if len(known) == 1 else 'members'} and does not know it; was it forced (--force-new-cluster) or restored "
        f"beside the others? Compare them before anything else: requorum survey DATA-DIR…",
    )


def _suspected(member: MemberEvidence, code: Literal["disk may be ahead", "forced"], detail: str) -> Ahead:
    return Ahead(code=code, text=f"keep {member.name}'s disk: {detail}", detail=detail)


def _writes(member: MemberEvidence, first: int) -> int:
    """At most so many writes are in a member's log from an entry on."""
    log = member.log
    if not isinstance(log, LogEvidence):
        return 0
    untold = max(log.classified_above - first + 1, 0)
    return count(within(log.possible_writes, first, log.last_index)) + untold
