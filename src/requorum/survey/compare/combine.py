"""Combine every base with the WAL entries that follow it, wherever each of them is stored.

Backups and WAL copies are examined only if they may add something, so that a plain power cut is surveyed quickly.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from requorum.evidence import majority, merge_plan
from requorum.evidence.bases import Base, list_bases
from requorum.evidence.merge_plan import MergePlan
from requorum.evidence.model import BaseFit, Comparison, Fork, MemberEvidence, MergedWal, SnapshotEvidence, WalCopy
from requorum.evidence.wal_timeline import Timeline, list_timelines
from requorum.survey.compare import base_fit, merge, wal_copies
from requorum.survey.compare.merge import OpenPath


@dataclass(frozen=True, slots=True, kw_only=True)
class Combinations:
    """The merged WALs and their evidence. ``members_suffice`` is true if the members' files reach every WAL's end."""

    merged: tuple[MergedWal, ...] = ()
    copies: tuple[WalCopy, ...] = ()
    fits: tuple[BaseFit, ...] = ()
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
    restored_from: str = "",
) -> Combinations:
    """Return the merged WALs of each timeline. No WAL is replayed onto a db that disagrees with the majority."""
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
    for timeline in timelines:
        is_complete = timeline.head.name in complete
        check = partial(
            base_fit.check,
            timeline=timeline,
            members=members,
            compared=compared,
            open_path=open_path,
            restored_from=restored_from,
        )
        needed = _bases_to_check(timeline, bases, is_complete)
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
    merged = tuple(merge.predict(plan, [*members, *copies], open_path, in_full=in_full) for plan in plans)
    return Combinations(merged=merged, copies=copies, fits=tuple(fits), members_suffice=members_suffice)


def _bases_to_check(timeline: Timeline, bases: Sequence[Base], is_complete: bool) -> list[Base]:
    """Return the bases to compare with a timeline's WAL. The members' dbs and WALs have been compared already."""
    if isinstance(timeline.head, WalCopy):
        return [*bases]
    covered = max((base.db.revision for base in bases if base.member and is_complete), default=0)
    return [base for base in bases if not base.member and base.db.revision > covered]


def _is_uncompared(base: Base, compared: Sequence[Comparison]) -> bool:
    """Return whether a backup's latest records were compared with no db, because compaction has removed them."""
    return not base.member and not any(
        comparison.records_up_to >= base.db.revision and any(value.member == base.name for value in comparison.stands)
        for comparison in compared
    )


def _is_complete(timeline: Timeline, plans: Sequence[MergePlan], outvoted: Sequence[str]) -> bool:
    """Return whether the timeline's last entry can be reached from an empty store or a db that matches its own WAL."""
    trusted = {
        disk.name: disk.replay
        for disk in timeline.disks
        if isinstance(disk, MemberEvidence) and disk.name not in (*outvoted, *timeline.former_members)
        if disk.sound_db and disk.sound_db.alignment and disk.sound_db.alignment.kind == "records"
    }
    ends = [(replay.to_term, replay.to_index) for replay in trusted.values() if replay]
    ends += [
        (plan.to_term, plan.to_index)
        for plan in plans
        if plan.follows == timeline.head.name and plan.proven and (plan.base is None or plan.base.name in trusted)
    ]
    wal = timeline.wal
    return any(term in (0, wal.last_term) and index >= wal.end_index for term, index in ends)
