"""Choose the base onto which each timeline's WAL is replayed."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.survey.evidence.bases import Base, list_bases
from requorum.survey.evidence.model import BaseFit, DbEvidence, Fork, MemberEvidence, WalCopy, WalSlice
from requorum.survey.evidence.timelines import is_restored_backup, wiped_after_restore
from requorum.survey.evidence.wal_timeline import Timeline, list_timelines

MAX_REPLAYS = 2
"""The number of backups to offer as bases for one WAL. Predicting each replay takes a full read of the backup."""
_UNUSABLE_ALIGNMENTS = ("refuted", "unclear")
"""The ``WalAlignment`` kinds that rule out a replay: the db does not match the WAL, or its applied index is unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MergePlan:
    """A plan for replaying slices of WALs onto a base.

    - ``base``: the starting point, or None to start from an empty store
    - ``follows``: the name of the member or copy whose WAL is reconstructed from the slices
    - ``restore_bump``: the ``--bump-revision`` with which the base was restored before the first slice, or 0
    """

    follows: str
    base: Base | None
    from_index: int
    to_index: int
    to_term: int
    slices: tuple[WalSlice, ...]
    restore_bump: int = 0

    @property
    def proven(self) -> bool:
        """Whether every slice is known to match the reconstructed WAL."""
        return all(wal_slice.proven for wal_slice in self.slices)


def plan_merges(
    members: Sequence[MemberEvidence],
    without: Sequence[str] = (),
    forks: Sequence[Fork] = (),
    copies: Sequence[WalCopy] = (),
) -> tuple[MergePlan, ...]:
    """Return the best plan for each of the members' timelines that starts from a member's db or an empty store.

    The best plan reaches the highest index. Ties favor plans that provably match the most up-to-date WAL, and then
    shorter replays. A plan is omitted if it needs only one member's own db and WAL. The dbs of the members in
    ``without`` are not used, and a db whose records contradict the WAL is used only if there is no alternative.

    A removed member is not a source of its own, so a plan that uses its db is always kept, along with the best one
    that does not.
    """
    db_only = [member for member in members if member.known_log is None or is_restored_backup(member)]
    one_cluster = (
        len({member.known_log.cluster_id for member in members if member.known_log and member not in db_only}) == 1
    )
    plans = []
    for timeline in list_timelines(members, forks, copies):
        if isinstance(timeline.head, WalCopy):
            continue
        holders = [member for member in members if member in timeline.disks or (member in db_only and one_cluster)]
        skipped = {*without, *wiped_after_restore(holders)}
        usable = [base for base in list_bases(holders) if base.name not in skipped and _is_usable(base.db, timeline)]
        former = timeline.former_members
        best = _best_plan(timeline, usable)
        if best and best.base and best.base.name in former:
            plans.append(best)
            best = _best_plan(timeline, [base for base in usable if base.name not in former])
        if best and not (
            best.proven and best.base and {wal_slice.member for wal_slice in best.slices} == {best.base.name}
        ):
            plans.append(best)
    return tuple(plans)


def plan_replays(timeline: Timeline, fitted: Sequence[tuple[Base, BaseFit]]) -> tuple[MergePlan, ...]:
    """Return the best plans that start from other bases, given how each base fits the timeline.

    A base whose fit is unconfirmed is included only if it leads further than the confirmed ones.
    """
    candidates = [
        (plan, base, fit)
        for base, fit in fitted
        if fit.kind != "mismatch" and (plan := plan_from_fit(timeline, base, fit))
    ]
    candidates.sort(
        key=lambda row: (
            row[0].to_index,
            row[0].proven,
            row[2].kind == "proven",
            row[1].has_checksum,
            row[2].index,
        ),
        reverse=True,
    )
    confirmed = [plan for plan, _, fit in candidates if fit.confirmed]
    plans = confirmed[:MAX_REPLAYS]
    if confirmed and isinstance(timeline.head, WalCopy):
        # Backups must not crowd out the db that was set aside with this WAL. It would come first without its last writes.
        newest = max(confirmed, key=lambda plan: plan.from_index)
        plans += [] if newest in plans else [newest]
    from_empty = _furthest_plan(timeline, ()) if isinstance(timeline.head, WalCopy) else None
    reached = max([0, *(plan.to_index for plan in plans), *(fit.index for _, fit in fitted if fit.confirmed)])
    if from_empty and from_empty.to_index > reached:
        plans.append(from_empty)
        reached = from_empty.to_index
    return (*plans, *[plan for plan, _, _ in candidates if plan.to_index > reached][:MAX_REPLAYS])


def plan_from_fit(timeline: Timeline, base: Base, fit: BaseFit) -> MergePlan | None:
    """Return the plan for the entries that follow a base according to ``fit``, or None if there are none."""
    plan = _plan_from(timeline, base, fit.index)
    return replace(plan, restore_bump=fit.bump) if plan else None


def _best_plan(timeline: Timeline, bases: Sequence[Base]) -> MergePlan | None:
    unaltered = [base for base in bases if not (base.db.known_footing and base.db.known_footing.kind == "altered")]
    return _furthest_plan(timeline, unaltered) or _furthest_plan(timeline, bases)


def _furthest_plan(timeline: Timeline, bases: Sequence[Base]) -> MergePlan | None:
    plans = [_plan_from(timeline, base, base.db.applied_index) for base in bases]
    from_empty = _plan_from(timeline, None, 0) if timeline.begins_empty else None
    if from_empty and all(from_empty.to_index > base.db.applied_index for base in bases):
        plans.append(from_empty)
    return max(filter(None, plans), key=lambda plan: (plan.to_index, plan.proven, plan.from_index), default=None)


def _is_usable(db: DbEvidence, timeline: Timeline) -> bool:
    """Return whether a member's db is sound, and agrees with the timeline on the term of its last applied entry.

    An unknown or unreliable term is treated as a match.
    """
    if not db.sound or (db.known_footing and db.known_footing.kind in _UNUSABLE_ALIGNMENTS):
        return False
    if db.applied_index != db.consistent_index:
        return True  # the stored index and term are known to be wrong, and the db was aligned by its records instead
    term = timeline.term_at(db.consistent_index)
    return not term or not db.term or term == db.term  # etcd 3.4 does not store the term in the db


def _plan_from(timeline: Timeline, base: Base | None, index: int) -> MergePlan | None:
    """Return a plan for the entries after ``index`` up to the first gap, or None if there are no such entries."""
    slices = timeline.slices_after(index, base.member if base else "")
    if not slices:
        return None
    last = slices[-1].last
    return MergePlan(
        follows=timeline.head.name,
        base=base,
        from_index=index,
        to_index=last,
        to_term=timeline.term_at(last),
        slices=tuple(slices),
    )
