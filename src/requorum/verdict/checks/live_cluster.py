"""What lives, and whether it may be believed.

A quorum that serves is evidence, not the truth: disks that were emptied, cut or set back can elect a leader among themselves,
and serve without what they had acknowledged; members can serve with different data, and call themselves healthy.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.evidence.model import DbEvidence, LiveEvidence, LogEvidence, MemberEvidence, Survey
from requorum.verdict.checks.members import not_seen
from requorum.verdict.checks.stopped_disk import IN_FLIGHT, ahead_of_live
from requorum.verdict.cluster.db_checks import restored_beside
from requorum.verdict.cluster.force_new_cluster import serves_alone
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import majority, runs_now
from requorum.verdict.codes import FindingCode, Reason
from requorum.verdict.model import Finding, Source
from requorum.verdict.recovery.start_as_is import why_not_here
from requorum.verdict.rules import Alive, Conflict

_DIFFERENT = ("db contradicts wal", "different data", "two clusters")


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveState:
    """``led`` are the members that answer with a leader; ``alive``: none, led (too few for a quorum), quorum or all;
    ``conflict``: what contradicts them, told in ``text``; ``way``: what to do about it."""

    led: tuple[MemberEvidence, ...]
    alive: Alive
    conflict: Conflict
    text: str
    way: str = "decide which to keep, then type requorum fence, and recover"

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The conflict as a finding, if there is one."""
        if self.conflict == "none":
            return ()
        code: FindingCode = "live-data-differs" if self.conflict in _DIFFERENT else "false-quorum"
        return (Finding(code=code, level="danger", subject="cluster", text=self.text),)


def living(survey: Survey, cluster: ClusterView, snapshots: Sequence[Source]) -> LiveState:
    """Judge the members that answer. ``snapshots`` are those that may be ahead of them."""
    twice = cluster.identities.twice
    answer = {member.name for member in survey.members if _leads(member)}
    # Of two names for one disk one may run without the other; where both answer it is one etcd, which was named twice.
    members = [
        member
        for member in survey.members
        if member.name not in twice or (member.name in answer and twice[member.name] not in answer)
    ]
    led = [member for member in members if _leads(member) and _is_of(member, cluster)]
    apart = [member for member in members if _leads(member) and member not in led]
    if not led and not apart:
        return LiveState(led=(), alive="none", conflict="none", text="")
    if not led:
        return LiveState(led=tuple(apart), alive="led", conflict="other cluster", text=_another_cluster(apart, cluster))
    ids = {_live(member).member_id for member in led if not _live(member).learner}
    voters = cluster.voters or tuple(range(len(members)))
    quorum = len(ids & set(cluster.voters) if cluster.voters else ids) >= majority(len(voters))
    alive: Alive = "led" if not quorum else "all" if len(led) == len(survey.members) else "quorum"
    if different := _different(led):
        return LiveState(led=tuple(led), alive=alive, conflict=different.code, text=different.text)
    if apart:
        names = " and ".join(member.name for member in apart)
        text, way = (
            _another_cluster(apart, cluster),
            f"to keep the others', stop the etcd of {names} alone, and replace it then",
        )
        return LiveState(led=tuple(led), alive=alive, conflict="two clusters", text=text, way=way)
    if strange := next((member.name for member in led if member.name in twice), ""):
        home = twice[strange]
        text = (
            f"{strange} serves from {home}'s disk, as {home}: whatever is done to the one is done to the other. Stop {strange}'s "
            f"etcd, so that {home}'s own can open its data, and give {strange} a data dir of its own"
        )
        return LiveState(led=tuple(led), alive=alive, conflict="shared disk", text=text)
    stopped = [member for member in members if member not in led]
    return _lacking(survey, LiveState(led=tuple(led), alive=alive, conflict="none", text=""), stopped, snapshots)


def startable(alive: LiveState, survey: Survey, cluster: ClusterView) -> tuple[str, ...]:
    """Return the members that are merely stopped: their disks are sound, and no etcd runs on them."""
    return tuple(member.name for member in _sound(alive, survey, cluster) if not runs_now(member))


def _sound(alive: LiveState, survey: Survey, cluster: ClusterView) -> list[MemberEvidence]:
    """Return the members that do not serve although they could start."""
    missing = [member for member in survey.members if member not in alive.led]
    return [member for member in missing if member in cluster.counted and not why_not_here(member, cluster)]


def in_its_place(alive: LiveState, survey: Survey, cluster: ClusterView) -> str:
    """What to do about the members that do not serve while a quorum does, in words."""
    missing = [member for member in survey.members if member not in alive.led]
    sound = {member.name for member in _sound(alive, survey, cluster)}
    unseen = [member.name for member in missing if not_seen(survey, member)]
    removed = [member.name for member in missing if member in cluster.gone]
    running = [member.name for member in missing if member.name in sound and runs_now(member)]
    ill = [member.name for member in missing if member.name not in (*sound, *unseen, *removed)]
    words = [f"{len(alive.led)} of {len(cluster.voters) or len(survey.members)} members serve and have a leader"]
    words += map(to_start, startable(alive, survey, cluster))
    words += [f"the etcd of {name} runs and has no leader: can it reach the others?" for name in running]
    words += [f"{name} was removed from the cluster" for name in removed]
    words += [f"replace {', '.join(ill)} (never restore one)"] if ill else []
    words += [f"{', '.join(unseen)} could not be looked at: nothing is said of it"] if unseen else []
    return "; ".join(words)


def to_start(name: str) -> str:
    """What is said of a member that is merely stopped."""
    return f"start the etcd of {name}: its disk is sound"


def _another_cluster(apart: Sequence[MemberEvidence], cluster: ClusterView) -> str:
    """That members serve as another cluster than the one that the disks tell of."""
    names = [member.name for member in apart]
    size = max(1, *(len(_live(member).members) for member in apart))
    return (
        f"{' and '.join(names)} {'serves' if len(names) == 1 else 'serve'} another cluster (id {_live(apart[0]).cluster_id:x}, "
        f"{size} {'member' if size == 1 else 'members'}) than the one that most disks are of (id {cluster.cluster_id:x}): it was "
        f"restored, or founded beside them"
    )


def _leads(member: MemberEvidence) -> bool:
    return member.status is not None and bool(member.status.leader)


def _is_of(member: MemberEvidence, cluster: ClusterView) -> bool:
    """Whether what serves is of a cluster, as far as the two tell."""
    return 0 in (cluster.cluster_id, _live(member).cluster_id) or _live(member).cluster_id == cluster.cluster_id


def _live(member: MemberEvidence) -> LiveEvidence:
    assert member.status
    return member.status


def _different(led: Sequence[MemberEvidence]) -> Reason[Conflict] | None:
    """How members that serve contradict each other, or their own disks; None when nothing shows that."""
    for member in led:
        db, log = member.db, member.log
        if isinstance(log, LogEvidence) and isinstance(db, DbEvidence) and db.alignment:
            if db.alignment.kind in ("moved", "unclear", "refuted"):
                return Reason(
                    "db contradicts wal",
                    f"{member.name} serves from a db that its log cannot have made: {db.alignment.why}",
                )
            if log.last_index < db.consistent_index - IN_FLIGHT:
                return Reason(
                    "db contradicts wal",
                    f"{member.name} serves from a db that is ahead of its log (index {db.consistent_index}, the log ends at "
                    f"{log.last_index}): it swallows writes",
                )
    known = {member.name: {peer.id for peer in _live(member).members} for member in led}
    for one, other in itertools.combinations([name for name, ids in known.items() if ids], 2):
        if not known[one] & known[other]:  # both were forced, so they still have one cluster ID
            return Reason("two clusters", f"{one} and {other} serve as two clusters that have no member in common")
    asked = sorted(led, key=lambda member: (_live(member).applied_index, _live(member).revision))
    for before, after in itertools.pairwise(asked):
        first, second = _live(before), _live(after)
        entries, revisions = second.applied_index - first.applied_index, second.revision - first.revision
        # A member restored next to the others is expected to differ, so no difference is put down to writes in flight.
        restored = restored_beside(before.log, [after.log]) or restored_beside(after.log, [before.log])
        slack = 0 if restored and not entries else IN_FLIGHT
        if first.applied_index and not -slack <= revisions <= entries + slack:
            return Reason(
                "different data",
                f"members serve with different data: {before.name} is at revision {first.revision} after entry "
                f"{first.applied_index}, {after.name} at revision {second.revision} after entry {second.applied_index}",
            )
    hashes = {member.name: _live(member).hash.partition(" ") for member in led if _live(member).hash}
    for name, (value, _, where) in hashes.items():
        for other, (its, _, there) in hashes.items():
            if where == there and value != its:
                return Reason(
                    "different data",
                    f"members serve with different data: up to {where} {name} has hash {value}, {other} {its}",
                )
    return None


def _lacking(
    survey: Survey, alive: LiveState, stopped: Sequence[MemberEvidence], snapshots: Sequence[Source]
) -> LiveState:
    """Compare the running members with the stopped disks, the snapshots and the revision that the operator has seen."""
    found = [ahead for member in stopped if (ahead := ahead_of_live(survey, member))]
    for ahead in found:
        if ahead.code == "disk ahead":
            return replace(alive, conflict=ahead.code, text=ahead.text)
    if text := serves_alone(stopped, alive.led):
        return replace(alive, conflict="forced", text=text)
    for ahead in found:
        way = f"{alive.way}; or, to give that disk up, move its data dir aside and replace the member"
        return replace(alive, conflict=ahead.code, text=ahead.text, way=way)
    served = max(_live(member).revision for member in alive.led)
    names = " and ".join(member.name for member in alive.led)
    for snapshot in snapshots:
        if snapshot.revision > served + IN_FLIGHT:
            text = (
                f"{snapshot.db} holds revision {snapshot.revision}, and {names}, which serve, come to {served} only (if they "
                f"were restored from something older on purpose, move that file away)"
            )
            return replace(alive, conflict="snapshot ahead", text=text)
    if survey.seen_revision > served and alive.alive != "led":  # a minority may merely lag
        text = f"revision {survey.seen_revision} was served, but the running cluster is at revision {served}"
        return replace(alive, conflict="revision ahead", text=text)
    return alive
