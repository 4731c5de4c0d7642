"""Decide which of one cluster's backups to keep, without I/O. The rules are restic's, and each guard only keeps more.

Invariants:
- A rule only adds reasons to keep a backup. A backup expires if no rule gives one.
- The policy counts back from the newest backup, not from the present, so nothing expires because backups have stopped.
- The newest verified backup that the policy applies to is always kept.
- An interim base never causes another kind of backup to expire.
"""

import datetime
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from requorum.features.backups import selection
from requorum.features.backups.selection import CLOCK_TOLERANCE, SKEW, Backup
from requorum.inventory.backups import Retention
from requorum.reports.backup_prune import PruneReason

_Mark = tuple[Backup, PruneReason]
"""A backup, and one reason to keep it."""

KEY_LOSS_FACTOR = 10
_PERIODS: dict[PruneReason, str] = {
    "hourly": "%Y-%m-%dT%H",
    "daily": "%Y-%m-%d",
    "weekly": "%G-%V",
    "monthly": "%Y-%m",
    "yearly": "%Y",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """The backups to keep.

    - ``kept``: the reasons for each ID. Any other backup has expired.
    - ``newest``: the newest backup that the policy applies to.
    - ``anchor``: the backup that must be intact before any other is deleted. None if no backup is usable.
    """

    kept: dict[str, tuple[PruneReason, ...]]
    newest: Backup | None
    anchor: Backup | None


def decide(backups: Sequence[Backup], keep: Retention, now: float) -> Decision:
    """Apply a policy to the backups in one store, given newest first. ``now`` can only protect a backup."""
    regular = [backup for backup in backups if not backup.manifest.interim]
    if len(regular) == len(backups):
        return _decide(backups, keep, now)
    # A busy cluster's interim bases would use up `last`, and fill the store under `within`. So the policy sees only
    # the other backups. An interim base stays while it is the newest, or while a guard needs it.
    guarded = _decide(backups, Retention(last=1), now)
    return replace(guarded, kept=guarded.kept | _decide(regular, keep, now).kept)


def _decide(backups: Sequence[Backup], keep: Retention, now: float) -> Decision:
    # A writer whose clock ran ahead would make every correctly dated backup look old.
    future = [backup for backup in backups if backup.taken > now + SKEW]
    marks = _mark(future, "future")

    before_reset, since_reset = _split_at_last_reset(_without(backups, future))
    if before_reset:
        # The backups of a wiped cluster must not expire those that still have its data.
        marks += _mark(before_reset, "before-reset")
        # Once revisions have caught up, only this backup shows the next prune that there was a reset.
        marks += _mark(since_reset[:1], "after-reset")

    current = _without(backups, [*future, *before_reset])
    usable = [backup for backup in current if backup.usable]
    verified = [backup for backup in usable if backup.copies[0].verified]
    # Each grade gets the whole policy, so a series of damaged or untested backups cannot expire the good ones.
    for grade in (verified, usable, current):
        if grade:
            marks += _kept_by_policy(grade, keep)
            # After a mass deletion, the revision keeps rising and only the number of keys falls.
            marks += _mark(_before_key_loss(grade), "more-keys")

    # Every newer backup may fail to restore.
    marks += _mark(verified[:1], "last-verified")
    # A host that died is missing from every later backup, and its files are needed to rebuild it.
    marks += _kept_for_host_files(usable, marks)
    # A damaged record may hide that this backup passed its test restore.
    unreadable = [backup for backup in current if backup.copies[0].unreadable_check]
    marks += _mark(unreadable, "unreadable")

    return Decision(
        kept=_reasons_by_id(marks), newest=next(iter(current), None), anchor=next(iter(verified or usable), None)
    )


def _split_at_last_reset(backups: Sequence[Backup]) -> tuple[list[Backup], list[Backup]]:
    """Return the backups from before the revision last fell, and the rest. Both are ordered by date, oldest first."""
    oldest_first = reversed(backups)  # this order breaks ties
    dated = sorted(oldest_first, key=lambda backup: (backup.taken, backup.stored))
    for at in reversed(range(1, len(dated))):
        if _is_reset(dated[at - 1], dated[at]):
            return dated[:at], dated[at:]
    return [], dated


def _is_reset(earlier: Backup, later: Backup) -> bool:
    """Return whether the cluster was wiped or restored between two backups, given in the order of their dates."""
    if later.manifest.revision >= earlier.manifest.revision:
        return False
    # Two machines that back up at once may record their dates and revisions in opposite orders.
    if selection.taken_together(earlier, later):
        return False
    if later.replaces(earlier):
        return True
    # A wrong clock also makes the revision seem to fall, which would keep every earlier backup forever.
    return not _is_misdated(earlier, later)


def _is_misdated(earlier: Backup, later: Backup) -> bool:
    """Return whether the store received two backups in the opposite order, and shows that one's date is wrong."""
    if earlier.stored <= later.stored:
        return False
    later_is_postdated = later.taken > later.stored + SKEW
    earlier_is_backdated = later.time_confirmed and earlier.stored > earlier.taken + SKEW
    return later_is_postdated or earlier_is_backdated


def _kept_by_policy(backups: Sequence[Backup], keep: Retention) -> list[_Mark]:
    """Mark the backups that the policy keeps under any plausible reading of their dates.

    The rules run on the verified backups, on the undamaged ones, and on all. If a clock has jumped, they also run on
    the backups whose dates the store confirms.
    """
    dates = [backup.taken for backup in backups]
    marks = _mark_by_times(backups, dates, keep)
    # If a writer's clock jumped, its dates alone would expire backups that are in fact recent.
    marks += _mark_by_times(backups, _corrected_times(backups), keep)

    out_of_order = any(newer < older for newer, older in itertools.pairwise(dates))
    confirmed = [backup for backup in backups if backup.time_confirmed]
    if out_of_order and confirmed:
        # A misdated backup must not take a period from one whose date the store confirms.
        marks += _mark_by_times(confirmed, [backup.taken for backup in confirmed], keep)
    return marks


def _corrected_times(backups: Sequence[Backup]) -> list[float]:
    """Return dates at which no backup is taken after it was stored, or before the backups that it follows."""
    times = (b.stored if b.taken > b.stored + CLOCK_TOLERANCE else b.taken for b in reversed(backups))
    return [*itertools.accumulate(times, max)][::-1]


def _before_key_loss(backups: Sequence[Backup]) -> list[Backup]:
    """Return the newest backup with far more keys than the first. A wiped cluster may have caught up in revisions."""
    keys = backups[0].manifest.keys
    return [b for b in backups if keys is not None and (b.manifest.keys or 0) > keys * KEY_LOSS_FACTOR][:1]


def _kept_for_host_files(usable: Sequence[Backup], marks: Sequence[_Mark]) -> list[_Mark]:
    """Mark the backups with the last copy of a host's files, unless ``marks`` already keeps them."""
    kept = {backup.id for backup, _ in marks}
    return [(backup, "host-files") for backup in _last_host_files(usable, kept) if backup.id not in kept]


def _last_host_files(backups: Sequence[Backup], kept: set[str]) -> Iterator[Backup]:
    """Yield the newest backup with each host's configuration, and the newest with its keys.

    An incomplete copy does not take the place of a complete one. A member that no ``kept`` backup lists needs none.
    """
    members = {member.name for backup in backups if backup.id in kept for member in backup.manifest.members}
    covered: set[tuple[str, bool, bool]] = set()
    for backup in backups:
        held = {
            (host.member or host.name, with_keys, complete)
            for host in backup.manifest.saved_hosts
            if not host.member or host.member in members
            for with_keys in (False, backup.manifest.has_secrets)
            for complete in (False, host.complete)
        }
        if held - covered:
            yield backup
        covered |= held


def _mark_by_times(backups: Sequence[Backup], times: Sequence[float], keep: Retention) -> list[_Mark]:
    return [(backups[at], reason) for at, reason in _apply(times, keep)]


def _apply(times: Sequence[float], keep: Retention) -> Iterator[tuple[int, PruneReason]]:
    """Yield the positions that each rule keeps, given the times of backups, newest first."""
    yield from ((at, "last") for at in range(min(keep.last, len(times))))
    for rule, pattern in _PERIODS.items():
        count: int = getattr(keep, rule)
        newest: dict[str, int] = {}
        for at, moment in enumerate(times):
            if len(newest) < count:
                newest.setdefault(datetime.datetime.fromtimestamp(moment, datetime.UTC).strftime(pattern), at)
        yield from ((at, rule) for at in newest.values())
        if len(newest) < count and len(times) - 1 not in newest.values():
            yield len(times) - 1, "oldest"
    if keep.within:
        yield from _within(times, keep.within)


def _within(times: Sequence[float], seconds: float) -> Iterator[tuple[int, PruneReason]]:
    """Keep the backups within ``seconds`` of the newest. A gap of that length may be a clock's jump, and is skipped."""
    cutoff = times[0] - seconds
    yield from ((at, "within") for at, moment in enumerate(times) if moment > cutoff or at == 0)
    before = max((moment for moment in times if moment <= cutoff), default=times[0])
    if min((moment for moment in times if moment > cutoff), default=cutoff) - before >= seconds:
        yield from ((at, "before-gap") for at, moment in enumerate(times) if before - seconds < moment <= before)


def _mark(backups: Sequence[Backup], reason: PruneReason) -> list[_Mark]:
    return [(backup, reason) for backup in backups]


def _without(backups: Sequence[Backup], excluded: Sequence[Backup]) -> list[Backup]:
    ids = {backup.id for backup in excluded}
    return [backup for backup in backups if backup.id not in ids]


def _reasons_by_id(marks: Sequence[_Mark]) -> dict[str, tuple[PruneReason, ...]]:
    """Return each backup's distinct reasons, in the order of the rules."""
    kept: dict[str, tuple[PruneReason, ...]] = {}
    for backup, reason in marks:
        reasons = kept.get(backup.id, ())
        if reason not in reasons:
            kept[backup.id] = (*reasons, reason)
    return kept
