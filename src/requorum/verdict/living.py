"""What lives, and whether it may be believed.

A quorum that serves is evidence, not the truth: disks that were emptied, cut or set back can elect a leader among themselves,
and serve without what they had acknowledged; members can serve with different data, and call themselves healthy.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass

from requorum.survey.compared import held_alone
from requorum.survey.evidence import DbEvidence, Footing, LiveEvidence, LogEvidence, MemberEvidence, Survey
from requorum.survey.lineage import fork_of, highest_revision, known_commit, of_one_log, restored_at
from requorum.survey.runs import count, within
from requorum.verdict.alone import serves_alone
from requorum.verdict.findings import not_seen
from requorum.verdict.membership import Electorate
from requorum.verdict.rules import Alive, Conflict
from requorum.verdict.startasis import why_not_here
from requorum.verdict.witnesses import majority, runs_now

IN_FLIGHT = 16
"""Revisions by which members that are asked one after the other may differ while they take writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Living:
    """``led`` are the members that answer with a leader; ``alive``: none, led (too few for a quorum), quorum or all;
    ``conflict``: none, false quorum or different data, told in ``text``; ``way``: what to do about it."""

    led: tuple[MemberEvidence, ...]
    alive: Alive
    conflict: Conflict
    text: str
    way: str = "decide which to keep, then type requorum fence, and recover"


def living(survey: Survey, cluster: Electorate) -> Living:
    """Judge the members that answer."""
    twice = cluster.who.twice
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
        return Living(led=(), alive="none", conflict="none", text="")
    if not led:
        return Living(led=tuple(apart), alive="led", conflict="false quorum", text=_another_cluster(apart, cluster))
    ids = {_live(member).member_id for member in led if not _live(member).learner}
    voters = cluster.voters or tuple(range(len(members)))
    quorum = len(ids & set(cluster.voters) if cluster.voters else ids) >= majority(len(voters))
    alive: Alive = "led" if not quorum else "all" if len(led) == len(survey.members) else "quorum"
    text = _different(led)
    if text:
        return Living(led=tuple(led), alive=alive, conflict="different data", text=text)
    if apart:
        names = " and ".join(member.name for member in apart)
        text, way = (
            _another_cluster(apart, cluster),
            f"to keep the others', stop the etcd of {names} alone, and replace it then",
        )
        return Living(led=tuple(led), alive=alive, conflict="different data", text=text, way=way)
    if strange := next((member.name for member in led if member.name in twice), ""):
        home = twice[strange]
        text = (
            f"{strange} serves from {home}'s disk, as {home}: whatever is done to the one is done to the other. Stop {strange}'s "
            f"etcd, so that {home}'s own can open its data, and give {strange} a data dir of its own"
        )
        return Living(led=tuple(led), alive=alive, conflict="false quorum", text=text)
    stopped = [member for member in members if member not in led]
    text = _forgotten(stopped, led, survey) or serves_alone(stopped, led)
    if text:
        return Living(led=tuple(led), alive=alive, conflict="false quorum", text=text)
    return Living(led=tuple(led), alive=alive, conflict="none", text="")


def in_its_place(alive: Living, survey: Survey, cluster: Electorate) -> str:
    """What to do about the members that do not serve while a quorum does, in words."""
    missing = [member for member in survey.members if member not in alive.led]
    sound = {member.name for member in missing if member in cluster.counted and not why_not_here(member, cluster)}
    unseen = [member.name for member in missing if not_seen(survey, member)]
    removed = [member.name for member in missing if member in cluster.gone]
    running = [member.name for member in missing if member.name in sound and runs_now(member)]
    stopped = [member.name for member in missing if member.name in sound and member.name not in running]
    ill = [member.name for member in missing if member.name not in (*sound, *unseen, *removed)]
    words = [f"{len(alive.led)} of {len(cluster.voters) or len(survey.members)} members serve and have a leader"]
    words += map(to_start, stopped)
    words += [f"the etcd of {name} runs and has no leader: can it reach the others?" for name in running]
    words += [f"{name} was removed from the cluster" for name in removed]
    words += [f"replace {', '.join(ill)} (never restore one)"] if ill else []
    words += [f"{', '.join(unseen)} could not be looked at: nothing is said of it"] if unseen else []
    return "; ".join(words)


def to_start(name: str) -> str:
    """What is said of a member that is merely stopped."""
    return f"start the etcd of {name}: its disk is sound"


def _another_cluster(apart: Sequence[MemberEvidence], cluster: Electorate) -> str:
    """That members serve as another cluster than the one that the disks tell of."""
    names = [member.name for member in apart]
    size = max(1, *(len(_live(member).members) for member in apart))
    return (
        f"{' and '.join(names)} {'serves' if len(names) == 1 else 'serve'} another cluster (id {_live(apart[0]).cluster_id:x}, "
        f"{size} {'member' if size == 1 else 'members'}) than the one that most disks are of (id {cluster.cluster_id:x}): it was "
        f"restored, or founded beside them"
    )


def _leads(member: MemberEvidence) -> bool:
    return isinstance(member.live, LiveEvidence) and bool(member.live.leader)


def _is_of(member: MemberEvidence, cluster: Electorate) -> bool:
    """Whether what serves is of a cluster, as far as the two tell."""
    return 0 in (cluster.cluster_id, _live(member).cluster_id) or _live(member).cluster_id == cluster.cluster_id


def _live(member: MemberEvidence) -> LiveEvidence:
    assert isinstance(member.live, LiveEvidence)
    return member.live


def _different(led: Sequence[MemberEvidence]) -> str:
    """How members that serve contradict each other, or their own disks; empty when nothing shows that."""
    for member in led:
        db, log = member.db, member.log
        if isinstance(log, LogEvidence) and isinstance(db, DbEvidence) and isinstance(db.footing, Footing):
            if db.footing.kind in ("moved", "unclear", "refuted"):
                return f"{member.name} serves from a db that its log cannot have made: {db.footing.why}"
            if log.last_index < db.consistent_index - IN_FLIGHT:
                return (
                    f"{member.name} serves from a db that is ahead of its log (index {db.consistent_index}, the log ends at "
                    f"{log.last_index}): it swallows writes"
                )
    asked = sorted(led, key=lambda member: (_live(member).applied_index, _live(member).revision))
    for before, after in itertools.pairwise(asked):
        first, second = _live(before), _live(after)
        entries, revisions = second.applied_index - first.applied_index, second.revision - first.revision
        if first.applied_index and not -IN_FLIGHT <= revisions <= entries + IN_FLIGHT:
            return (
                f"members serve with different data: {before.name} is at revision {first.revision} after entry "
                f"{first.applied_index}, {after.name} at revision {second.revision} after entry {second.applied_index}"
            )
    hashes = {member.name: _live(member).hash.partition(" ") for member in led if _live(member).hash}
    for name, (value, _, where) in hashes.items():
        for other, (its, _, there) in hashes.items():
            if where == there and value != its:
                return f"members serve with different data: up to {where} {name} has hash {value}, {other} {its}"
    return ""


def _forgotten(stopped: Sequence[MemberEvidence], led: Sequence[MemberEvidence], survey: Survey) -> str:
    """What a stopped disk proves to be committed, and those that serve lack."""
    served = max(max(_live(member).raft_index, _end(member)) for member in led)
    revision = max(_live(member).revision for member in led)
    names = " and ".join(member.name for member in led)
    known = {peer.id for member in led for peer in _live(member).members}
    for member in stopped:
        if _of_others(member, led):
            if alone := _held_alone(member, led, survey):
                return alone
            continue  # the disk of a cluster that this one was rebuilt from: its indexes are other indexes
        committed = known_commit(member)
        parted = [index for other in led if (index := fork_of(member, other, survey.forks))]
        if not any(of_one_log(member, other, survey.forks) for other in led) and (
            alone := _held_alone(member, led, survey)
        ):
            return alone  # where they part is in logs that were purged
        if parted and _more_voters(member, led):
            return (
                f"{names} serve{'s' if len(led) == 1 else ''} as a cluster of {len(known)}, and {member.name}'s disk tells "
                f"another history of more members from entry {min(parted)} on (at most {_writes(member, min(parted))} writes): "
                f"was it forced (--force-new-cluster)?"
            )
        forks = [at for at in parted if at <= committed]
        if committed > served or forks:
            index = min([*forks, served + 1])
            writes = _writes(member, index)
            what = f"entries {index} to {committed}" if committed > index else f"entry {committed}"
            return (
                f"{member.name}'s disk is ahead of what serves: it proves {what} to be committed (at most {writes} writes), and "
                f"{names}, which serve, have lost them"
            )
        db = member.db
        ours = isinstance(db, DbEvidence) and (not known or any(peer.id in known for peer in db.peers))
        if isinstance(db, DbEvidence) and ours and db.sound and db.revision > revision + IN_FLIGHT:
            if isinstance(db.footing, Footing) and db.footing.kind == "refuted":
                continue
            return (
                f"{member.name}'s disk is ahead of what serves: its db holds revision {db.revision}, and {names}, which serve, "
                f"have lost what is beyond {revision}"
            )
        if alone := _held_alone(member, led, survey):
            return alone
    return ""


def forgotten_by(led: Sequence[MemberEvidence], member: MemberEvidence, survey: Survey) -> int:
    """At most so many writes are on a stopped disk, which no log ties to those that serve, and not on theirs; 0 where nothing
    shows any: they were set back, or restored from something older, and have gone on since."""
    count, began, db = held_alone(member, survey.untied), restored_at(led), member.db
    if began and isinstance(db, DbEvidence) and db.sound and db.revision > began and _of_others(member, led):
        count = max(count, highest_revision(member) - began)
    return count


def _held_alone(member: MemberEvidence, led: Sequence[MemberEvidence], survey: Survey) -> str:
    """That, in words; empty where a disk holds nothing else."""
    count = forgotten_by(led, member, survey)
    names = " and ".join(one.name for one in led)
    who = f"{names}, which serve{'s' if len(led) == 1 else ''}, {'lacks' if len(led) == 1 else 'lack'}"
    return (
        f"{member.name}'s disk holds at most {count} writes that {who}: set back, or restored from something older, and gone on "
        f"since"
        if count
        else ""
    )


def _of_others(member: MemberEvidence, led: Sequence[MemberEvidence]) -> bool:
    """Whether a disk is of another cluster than what serves."""
    clusters = {0, *(_live(one).cluster_id for one in led)}
    return isinstance(member.log, LogEvidence) and member.log.cluster_id not in clusters


def _more_voters(stopped: MemberEvidence, led: Sequence[MemberEvidence]) -> bool:
    """Whether a stopped member's log ends with more voters than those that serve know of."""
    log, most = stopped.log, max(len(_live(member).members) for member in led)
    return isinstance(log, LogEvidence) and bool(log.voter_sets) and len(log.voter_sets[-1].voters) > most > 0


def _end(member: MemberEvidence) -> int:
    return member.log.last_index if isinstance(member.log, LogEvidence) else 0


def _writes(member: MemberEvidence, first: int) -> int:
    """At most so many writes are in a member's log from an entry on."""
    log = member.log
    if not isinstance(log, LogEvidence):
        return 0
    untold = max(log.classified_above - first + 1, 0)
    return count(within(log.possible_writes, first, log.last_index)) + untold
