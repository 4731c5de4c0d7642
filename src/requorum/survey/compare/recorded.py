"""Take the result of replaying the WAL archive from its shipments, instead of simulating the replay.

The temporary etcd must reach the recorded revision before any data is moved.
"""

from collections.abc import Sequence

from requorum.base import interfaces
from requorum.etcd.replay import requests
from requorum.survey.evidence.merge_plan import MergePlan
from requorum.survey.evidence.model import IndexRange, MemberEvidence, ReplayResult
from requorum.survey.evidence.ranges import count, within
from requorum.survey.evidence.wal_timeline import Disk

QUICK_ENTRIES = 20_000
"""The number of entries whose simulation takes about a second."""
BUSY_DOUBT = "the result is an upper bound: the cluster committed more entries while the archiver read the last ones"


def result_of(
    plan: MergePlan, archive: "interfaces.stores.ArchiveConnection", disks: Sequence[Disk]
) -> ReplayResult | None:
    """Return the recorded result of replaying an archive onto its own backup, or None if it must be simulated."""
    assert plan.base
    db, bounds = plan.base.db, archive.found.reached(plan.to_index)
    if bounds is None or plan.restore_bump or plan.from_index != archive.found.after:
        return None
    # After an alarm or a change of permissions, a replay may not repeat what the cluster did. The simulation says so.
    later = (entry for entry in archive.log.notable if plan.from_index < entry.index <= plan.to_index)
    if db.alarms or any(requests.may_reject_writes(requests.request_of(entry)) for entry in later):
        return None

    possible = [IndexRange(first=first, last=last) for first, last in archive.log.writes]
    writes = within(possible, plan.from_index + 1, plan.to_index)
    low, high = max(bounds[0], db.revision), min(bounds[1], db.revision + count(writes))
    if low > high:  # the member that was read had other data than the backup
        return None
    if low == db.revision + count(writes):  # every request has written, so a simulation could add nothing
        is_enough = True
    else:
        # The record does not say which requests failed, and may be a range.
        is_long = plan.to_index - plan.from_index > QUICK_ENTRIES
        is_enough = is_long and (low == high or not any(_has_later_data(disk, plan) for disk in disks))
    if not is_enough:
        return None
    return ReplayResult(
        from_index=plan.from_index,
        to_index=plan.to_index,
        to_term=plan.to_term,
        revision=high,
        writes=writes,
        doubts=() if low == high else (BUSY_DOUBT,),
        recorded_revision=low,
    )


def _has_later_data(disk: Disk, plan: MergePlan) -> bool:
    """Return whether a member may have writes after the backup. Counting their loss takes an exact revision."""
    assert plan.base
    if not isinstance(disk, MemberEvidence):
        return False
    db, wal = disk.readable_db, disk.known_log
    return bool((db and db.revision > plan.base.db.revision) or (wal and wal.last_index > plan.from_index))
