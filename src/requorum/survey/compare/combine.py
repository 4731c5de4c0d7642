"""Combine every base with the WAL entries that follow it, wherever each of them is stored.

Backups and WAL copies are examined only if they may add something, so that a plain power cut is surveyed quickly.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from requorum.survey.compare import base_fit, merge, wal_copies
from requorum.survey.compare.merge import OpenPath
from requorum.survey.evidence import majority, merge_plan
from requorum.survey.evidence.bases import Base, KnownRestore, list_bases
from requorum.survey.evidence.merge_plan import MergePlan
from requorum.survey.evidence.model import (
    AssumedRestore,
    BaseFit,
    Comparison,
    Fork,
    MemberEvidence,
    MergedWal,
    SnapshotEvidence,
    WalCopy,
)
from requorum.survey.evidence.wal_timeline import Timeline, list_timelines

MAX_ASSUMED_RESTORES = 4
"""The number of snapshots to offer as the origin of a WAL. ``--source`` can name any other."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Combinations:
    """The merged WALs and their evidence. ``members_suffice`` is true if the members' files reach every WAL's end."""

    merged: tuple[MergedWal, ...] = ()
    copies: tuple[WalCopy, ...] = ()
    fits: tuple[BaseFit, ...] = ()
    assumed_restores: tuple[AssumedRestore, ...] = ()
    members_suffice: bool = True

    @property
    def trusted(self) -> list[MergedWal]:
        """The merged WALs, except those whose base is not proven to fit."""
        doubtful = {(fit.base, fit.follows) for fit in self.fits if fit.kind != "proven"}
        return [merged for merged in self.merged if (merged.base, merged.follows) not in doubtful]


def combine(
    members: Sequence[MemberEvidence],
    snapshots: Sequence[SnapshotEvidence],
    open_path: OpenPath,
    *,
    in_full: bool,
    compared: Sequence[Comparison] = (),
    forks: Sequence[Fork] = (),
    hash_key: bytes = b"",
    restores: Sequence[KnownRestore] = (),
    restored_from: str = "",
) -> Combinations:
    """Return the merged WALs of each timeline. No WAL is replayed onto a db that disagrees with the majority.

    ``restored_from`` is the base that the cluster was restored from, according to the operator.
    """
    outvoted = tuple(majority.find_outvoted(compared)[0])
    plans = merge_plan.plan_merges(members, outvoted, forks)
    timelines = list_timelines(members, forks)
    complete = {timeline.head.name for timeline in timelines if _is_complete(timeline, plans, outvoted)}
    members_suffice = 0 < len(complete) == len(timelines)
    if copies := wal_copies.read_all(members, snapshots, open_path, hash_key, only_ahead=members_suffice):
        plans = merge_plan.plan_merges(members, outvoted, forks, copies)
        timelines = list_timelines(members, forks, copies)
    bases = [base for base in list_bases(members, snapshots) if base.db.sound and base.name not in outvoted]
    fits: list[BaseFit] = []
    assumed: list[tuple[BaseFit, MergePlan]] = []
    for timeline in timelines:
        is_complete = timeline.head.name in complete
        check = partial(
            base_fit.check,
            timeline=timeline,
            members=members,
            compared=compared,
            open_path=open_path,
            restores=restores,
        )
        needed = _bases_to_check(timeline, bases, is_complete)
        if not is_complete:
            needed += _forced_dbs(timeline, bases, members, plans)
        fitted = [(base, check(base)) for base in needed]
        fits += [fit for _, fit in fitted]
        if not all(fit.confirmed for _, fit in fitted):
            # A backup that matches the WAL can show that one with a higher revision was abandoned.
            others = (check(base) for base in bases if not base.member and base not in needed)
            fits += [fit for fit in others if fit.kind == "proven"]
        if in_full and timeline.restored_at:
            # An older backup may be from the timeline that the restore abandoned.
            checked = {fit.base for fit in fits if fit.follows == timeline.head.name}
            older = (check(base) for base in bases if base.name not in checked and _is_uncompared(base, compared))
            fits += [fit for fit in older if fit.kind == "mismatch"]
        if not is_complete:
            plans += merge_plan.plan_replays(timeline, fitted)
            if _may_be_current(timeline, members):
                assumed += _assume_restores(timeline, fitted, plans, restored_from, open_path)
    predict = partial(merge.predict, disks=[*members, *copies], open_path=open_path, in_full=in_full)
    return Combinations(
        merged=tuple(map(predict, plans)),
        copies=copies,
        fits=tuple(fits),
        assumed_restores=tuple(AssumedRestore(fit=fit, merged=predict(plan)) for fit, plan in assumed),
        members_suffice=members_suffice,
    )


def _may_be_current(timeline: Timeline, members: Sequence[MemberEvidence]) -> bool:
    """Return whether a WAL may be the cluster's last. A copy may be if no member has one, unless a run replaced it."""
    head = timeline.head
    if not isinstance(head, WalCopy):
        return True
    runs = [run.path for member in members if member.known_around for run in member.known_around.runs]
    return not any(member.known_log for member in members) and not any(head.path.startswith(f"{run}/") for run in runs)


def _assume_restores(
    timeline: Timeline,
    fitted: Sequence[tuple[Base, BaseFit]],
    plans: Sequence[MergePlan],
    restored_from: str,
    open_path: OpenPath,
) -> list[tuple[BaseFit, MergePlan]]:
    """Plan a replay of the whole WAL onto each snapshot that the members may have been restored from.

    Such a replay is needed only if it leads further than every db that is known to fit the WAL. The most plausible
    comes first.
    """
    head = timeline.head
    if not timeline.restored_at:
        return []
    doubtful = {base.name for base, fit in fitted if not fit.confirmed}
    own_plans = [plan for plan in plans if plan.follows == head.name]
    ends = [plan.to_index for plan in own_plans if plan.base is None or plan.base.name not in doubtful]
    ends += [fit.index for _, fit in fitted if fit.confirmed]
    ends += [
        disk.known_tail.to_index
        for disk in timeline.disks
        if isinstance(disk, MemberEvidence) and disk.sound_db and disk.known_tail
    ]
    slices = timeline.slices_after(timeline.restored_at)
    leads_further = bool(slices) and slices[-1].last > max(ends, default=0)
    found = []
    for base, own_fit in fitted:
        already_planned = any(plan.base is base and plan.from_index == timeline.restored_at for plan in own_plans)
        if own_fit.confirmed or not (base.name == restored_from or (leads_further and not already_planned)):
            continue
        fit = base_fit.assume_restored(base, timeline, open_path)
        if fit.kind != "mismatch" and (plan := merge_plan.plan_from_fit(timeline, base, fit)):
            # People choose round bumps, so one identifies the snapshot. Otherwise, most restores use the last backup.
            round_bump = fit.bump > 0 and fit.bump % 1000 == 0
            found.append(((base.name == restored_from, not fit.contested, round_bump, base.db.revision), fit, plan))
    found.sort(key=lambda row: row[0], reverse=True)
    return [(fit, plan) for _, fit, plan in found[:MAX_ASSUMED_RESTORES]]


def _bases_to_check(timeline: Timeline, bases: Sequence[Base], is_complete: bool) -> list[Base]:
    """Return the bases to compare with a timeline's WAL. The members' dbs and WALs have been compared already."""
    if isinstance(timeline.head, WalCopy):
        return [] if timeline.never_started else [*bases]
    covered = max((base.db.revision for base in bases if base.member and is_complete), default=0)
    return [base for base in bases if not base.member and base.db.revision > covered]


def _forced_dbs(
    timeline: Timeline, bases: Sequence[Base], members: Sequence[MemberEvidence], plans: Sequence[MergePlan]
) -> list[Base]:
    """Return the dbs that left a timeline by ``--force-new-cluster``. Until its first write, such a db is still a base."""
    if isinstance(timeline.head, WalCopy):
        return []  # every base is compared with a copy anyway
    forced = {member.name for member in members if timeline.was_left_by(member)}
    planned = {plan.base.name for plan in plans if plan.base and plan.follows == timeline.head.name}
    return [base for base in bases if base.member in forced - planned]


def _is_uncompared(base: Base, compared: Sequence[Comparison]) -> bool:
    """Return whether a backup's latest records were compared with no db, because compaction has removed them."""
    return not base.member and not any(
        comparison.records_up_to >= base.db.revision and any(value.member == base.name for value in comparison.stands)
        for comparison in compared
    )


def _is_complete(timeline: Timeline, plans: Sequence[MergePlan], outvoted: Sequence[str]) -> bool:
    """Return whether the timeline's last entry can be reached from an empty store or a db that matches its own WAL."""
    trusted = {
        disk.name: disk.known_tail
        for disk in timeline.disks
        if isinstance(disk, MemberEvidence) and disk.name not in (*outvoted, *timeline.former_members)
        if disk.sound_db and disk.sound_db.known_footing and disk.sound_db.known_footing.kind == "records"
    }
    ends = [(replay.to_term, replay.to_index) for replay in trusted.values() if replay]
    ends += [
        (plan.to_term, plan.to_index)
        for plan in plans
        if plan.follows == timeline.head.name and plan.proven and (plan.base is None or plan.base.name in trusted)
    ]
    wal = timeline.wal
    return any(term in (0, wal.last_term) and index >= wal.end_index for term, index in ends)
