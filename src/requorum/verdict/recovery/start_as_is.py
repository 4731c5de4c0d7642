"""Whether the cluster can simply be started on the disks it has: nothing lost, same cluster id, same revisions.

Only if (a) the members to be started are a majority of every voter set in force from the lowest known commit to the last
index; (b) one of them holds the highest (term, index) readable on any disk, damaged ones and learners included, and no
commit or consistent index anywhere exceeds it; (c) their dbs passed a full reading; (d) every other member is fenced
before the first start; (e) log and db were copied aside. (d) and (e) are the plan's.

The members are not started all at once: first a bare majority that holds the highest log, then, once that has a leader,
the rest. Who holds the highest log gives its vote to nobody with a lower one, and without it there is no majority.

Why (b): leader and one follower acknowledge writes while the third is behind; the follower's log is later cut at a
record boundary, which looks clean; the cut one and the slow one are a majority, elect each other, and the leader, once
back, throws its acknowledged entries away.
"""

import itertools
from collections.abc import Sequence

from requorum.evidence.codes import LogRefusalCode
from requorum.evidence.model import (
    MemberEvidence,
    Survey,
    Unknown,
    VoterSet,
)
from requorum.evidence.timelines import highest_revision, known_commit
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.cluster.wal_checks import majority, may_have_reached, needed, unreadable_behind
from requorum.verdict.codes import LeftBehindCode, NoStartCode, Reason, text_of
from requorum.verdict.loss.baseline import LossBaseline
from requorum.verdict.loss.divergent_writes import index_counted
from requorum.verdict.model import LeftBehind, StartAsIs

NoStart = Reason[NoStartCode]
Unfit = Reason[LeftBehindCode]

_BY_THE_CLUSTER = ("copied-disk", "member-removed", "db-contradicted", "data-diverged")
"""Reasons that come from comparing members. The others are damage to the member's own files."""
_OF_REFUSAL: dict[LogRefusalCode, LeftBehindCode] = {"wal-damaged": "wal-damaged", "db-ahead-of-wal": "db-ahead-of-wal"}
DRIFT = 64
"""Entries: an index that is so little ahead of its data is what etcd 3.5.0 to 3.5.2 leave behind (etcd#13766)."""


def start_as_is(survey: Survey, cluster: ClusterView, newest: LossBaseline) -> tuple[StartAsIs | None, NoStart | None]:
    """The members to start, or why that would not do."""
    reasons = [(member, why_not_here(member, cluster)) for member in cluster.counted]
    fit = [member for member, why in reasons if not why]
    left = [
        LeftBehind(member=member.name, why=why.text, code=why.code, damaged=why.code not in _BY_THE_CLUSTER)
        for member, why in reasons
        if why
    ]
    counted = {member.name for member in cluster.counted}
    left += [
        LeftBehind(member=member.name, why="not counted", code="not-counted")
        for member in survey.members
        if member.name not in counted
    ]
    meeting = {member_id(member) for member in fit if member.name not in cluster.identities.moved}
    if not fit:
        return None, Reason(
            "no-member-fit", "no member can start: " + "; ".join(f"{member.member}: {member.why}" for member in left)
        )
    with_logs = [member for member in cluster.counted if member.wal]
    if not cluster.voters or not with_logs:
        return None, Reason("no-voter-set", "no log tells who votes")
    for voter_set in (*cluster.voter_sets, *_ahead(fit, cluster)):
        present = {member_id(member) for member in fit if member_id(member) in voter_set.voters}
        if len(present) < majority(len(voter_set.voters)):
            broken = "; ".join(f"{member.member}: {member.why}" for member in left)
            return None, (
                Reason(
                    "no-quorum",
                    f"only {len(present)} of {len(voter_set.voters)} voters could start, "
                    f"{needed(majority(len(voter_set.voters)))}" + (f" ({broken})" if broken else ""),
                )
            )
        if len(present & meeting) < majority(len(voter_set.voters)) or (
            cluster.identities.moved and len(cluster.voter_sets) > 1
        ):
            known = "; ".join(f"{name} at {', '.join(urls)}" for name, urls in sorted(cluster.identities.moved.items()))
            return None, Reason(
                "peer-urls-changed",
                f"the members would look for each other at addresses that they no longer have ({known})",
            )
    holder, highest = max(((member.name, _last(member)) for member in with_logs), key=lambda pair: pair[1])
    best = max(map(_last, fit))
    if best < highest:
        return None, (
            Reason(
                "newest-wal-unfit",
                f"{holder} holds the highest log (term {highest[0]}, index {highest[1]}) and cannot start; the others end at "
                f"term {best[0]}, index {best[1]} and would overwrite what is only there",
            )
        )
    hidden = [member.name for member in with_logs if unreadable_behind(member, best[1])]
    if hidden:
        return None, (
            Reason(
                "damaged-beyond-end",
                f"the log of {' and '.join(hidden)} is damaged behind entry {best[1]}, where the others end: what it held there "
                f"may have been acknowledged",
            )
        )
    if max(_last(member) for member in fit if member_id(member) in meeting) < highest:
        return None, Reason(
            "peer-urls-changed",
            f"{holder} holds the highest log, and the others look for it at an address that it no longer has",
        )
    if learner := _only_a_learner_holds(fit, cluster):
        return None, learner
    seen = [member.wal.commit for member in with_logs if member.wal]
    seen += [known_commit(member) for member in cluster.counted if member.name not in cluster.diverged]
    seen += [index_counted(member, cluster) for member in cluster.counted]
    if max(seen) > best[1]:
        return None, Reason(
            "commit-beyond-wals", f"entry {max(seen)} was committed, but the highest log that is left ends at {best[1]}"
        )
    if newest.point.index > best[1] and newest.point.revision > max(map(highest_revision, fit)):
        # A db whose own WAL was cut can look contradicted, but its revision still shows writes that the others lack.
        text = f"a db is at entry {newest.point.index}, but the highest log that is left ends at {best[1]}"
        return None, Reason("commit-beyond-wals", text)
    if newest.unproven:
        return None, Reason("unproven", f"it is not proven that nothing else would be lost: {newest.unproven}")
    for aside in (*newest.aside, *newest.beside):
        if aside.writes:
            names = " and ".join(aside.names)
            return (
                None,
                Reason(
                    "writes-elsewhere",
                    f"{names} {aside.what} from entry {aside.fork} on, with at most {aside.writes} writes in it",
                ),
            )
    first = _first(fit, cluster)
    ranked = _ranked(fit, cluster) if len(cluster.voter_sets) == 1 and not _ahead(fit, cluster) else []
    return StartAsIs(
        members=tuple(member.name for member in fit),
        first=tuple(member.name for member in first),
        left_behind=tuple(left),
        revision=_least_revision(first, cluster),
        spares=tuple(member.name for member in ranked[len(first) :]),
        highest=tuple(member.name for member in ranked if _last(member) == highest and not _still_learns(member)),
    ), None


def _ahead(fit: Sequence[MemberEvidence], cluster: ClusterView) -> list[VoterSet]:
    """Who votes once the others have taken what a member's own log ends with: that it was removed itself, for one. Such a log
    ends no history, so its last changes are not the cluster's."""
    last = cluster.voter_sets[-1]
    return [
        voter_set for member in fit if member.wal for voter_set in member.wal.voter_sets if voter_set.index > last.index
    ]


def _only_a_learner_holds(fit: Sequence[MemberEvidence], cluster: ClusterView) -> NoStart | None:
    """Entries that one who cannot be elected holds alone: it would throw them away. A voter's torn write may have been them, or
    its disk went back in time. None where some voter holds the end."""
    voters = [member for member in fit if member_id(member) in cluster.voters and not _still_learns(member)]
    if not voters:
        return Reason("no-electable-voter", "no voter could start that knows that it is one")
    top = max(_last(member) for member in voters)
    learner = max((member for member in fit if member not in voters), key=_last, default=None)
    if learner is None or _last(learner) <= top:
        return None
    torn = [member.name for member in voters if may_have_reached(member, top[1] + 1)]
    why = f"; the log of {' and '.join(torn)} ends before them in what looks like a torn write" if torn else ""
    return Reason(
        "learner-ahead",
        f"{learner.name}, which cannot be elected, holds entries from {top[1] + 1} on that no voter has, and would "
        f"throw them away{why}",
    )


def _still_learns(member: MemberEvidence) -> bool:
    """Whether a member does not know yet that it was promoted: it stands for no election before it does."""
    if member.wal is None:
        return False
    known = [one for one in member.wal.voter_sets if one.index <= member.wal.commit]
    return bool(known) and member_id(member) in known[-1].learners


def _last(member: MemberEvidence) -> tuple[int, int]:
    return member.wal.last if member.wal else (0, 0)


def _ranked(fit: list[MemberEvidence], cluster: ClusterView) -> list[MemberEvidence]:
    """Return the voters that the others can find at their known address, highest log first."""
    voters = (
        member for member in fit if member_id(member) in cluster.voters and member.name not in cluster.identities.moved
    )
    return sorted(voters, key=_last, reverse=True)


def _first(fit: list[MemberEvidence], cluster: ClusterView) -> list[MemberEvidence]:
    """Bare majorities of every voter set, the highest logs first: so few that without the highest one there is none. Everyone
    where there are no such, since what is a bare majority of one set may be more than that of another. Who has another address
    than the others know comes later, when a leader can be told."""
    if len(cluster.voter_sets) == 1:
        return _ranked(fit, cluster)[: majority(len(cluster.voters))]
    voters = sorted((member for member in fit if member_id(member) in cluster.voters), key=_last, reverse=True)
    every = sorted(fit, key=_last, reverse=True)
    every = [
        member for member in every if any(member_id(member) in voter_set.voters for voter_set in cluster.voter_sets)
    ]
    for size in range(1, len(every) + 1):
        for others in itertools.combinations(every[1:], size - 1):
            chosen = {member_id(member) for member in (every[0], *others)}
            if all(
                len(chosen & set(voter_set.voters)) == majority(len(voter_set.voters))
                for voter_set in cluster.voter_sets
            ):
                return [every[0], *others]
    return voters


def _least_revision(first: list[MemberEvidence], cluster: ClusterView) -> int:
    """The least revision at which the cluster can come back: whoever is elected has a log at least as high as those of
    a majority, so at least as high as the lowest that a majority reaches."""
    lowest = sorted(_last(member) for member in first)[majority(len(cluster.voters)) - 1]
    electable = [member for member in first if _last(member) >= lowest]
    dbs = [member.readable_db.revision for member in electable if member.readable_db]
    known = [member.replay.revision for member in electable if member.replay and not member.replay.doubts]
    return min(known) if len(known) == len(electable) else min(dbs)


def why_not_here(member: MemberEvidence, cluster: ClusterView) -> Unfit | None:
    """Why a member must not be started, by its own disk or by those of the others."""
    if member.name in cluster.identities.copies:
        return Reason("copied-disk", cluster.identities.copies[member.name])
    if cluster.voter_sets and member_id(member) not in (*cluster.voters, *cluster.voter_sets[-1].learners, 0):
        return Reason("member-removed", "the log removes it from the cluster: it would stop by itself")
    if member.wal and member.wal.voter_sets:
        known = [one for one in member.wal.voter_sets if one.index <= member.wal.commit]
        if known and member_id(member) not in (*known[-1].voters, *known[-1].learners):
            return Reason("member-removed", "it knows that it was removed from the cluster: it would stop by itself")
    if member.name in cluster.db_checks.refuted:
        return Reason(
            "db-contradicted", f"its db contradicts what is checked: {cluster.db_checks.refuted[member.name]}"
        )
    if member.name in cluster.diverged:
        return Reason("data-diverged", "its data differs from what a majority holds")
    contradicted = cluster.db_checks.unfit.get(member.name)
    return unfit(member) or (Reason("db-contradicted", contradicted) if contradicted else None)


def why_not(member: MemberEvidence) -> str:
    """Return the text of :func:`unfit`, or an empty string if the member may start."""
    return text_of(unfit(member))


def unfit(member: MemberEvidence) -> Unfit | None:
    """Return why the member's own files forbid starting it, or None if they do not."""
    supervised = member.known_deployment is not None  # a copied data dir may lie anywhere
    if supervised and member.layout and member.layout.read_only:
        return Reason("read-only", member.layout.obstacle or "its file system is read-only")
    if isinstance(member.log, Unknown):
        return Reason("wal-unreadable", f"its log cannot be read: {member.log.unknown}")
    if isinstance(member.db, Unknown):
        return Reason("db-unreadable", f"its db cannot be read: {member.db.unknown}")
    if member.db.faults:
        return Reason("db-damaged", f"its db is damaged: {member.db.faults[0].detail}")
    if not member.db.sound:
        return Reason("db-revision-gaps", "its db lacks revisions")
    if member.log.refusals:
        code = member.log.refusal_codes[0] if member.log.refusal_codes else "unspecified"
        return Reason(_OF_REFUSAL.get(code, "wal-refused"), member.log.refusals[0])
    lag = member.db.consistent_index - member.db.applied_index
    told = member.db.alignment is not None and member.db.alignment.kind in ("moved", "unclear", "refuted")
    if member.db.alignment and told and not 0 < lag <= DRIFT:
        return Reason(
            "index-mismatch",
            f"its index {member.db.consistent_index} is not where its data ends: {member.db.alignment.why}",
        )
    if member.db.applied_index != member.db.consistent_index:
        return Reason(
            "index-drift",
            f"its db lacks writes that it counts as applied (data up to entry {member.db.applied_index}, index "
            f"{member.db.consistent_index}): etcd 3.5.0-3.5.2 do that (etcd#13766)",
        )
    return None
