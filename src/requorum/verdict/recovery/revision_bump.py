"""What a rebuilt store adds to its revision, so that none that was ever given out is given out again."""

from dataclasses import replace

from requorum.evidence.revision_bumps import LEAST_BUMP
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.loss.baseline import LossBaseline
from requorum.verdict.model import Loss, Source

BLIND_BUMP = 1_000_000_000


def bump_for(loss: Loss, index: int, newest: LossBaseline, cluster: ClusterView) -> int:
    """What to add to the revision so that none that was ever given out is given out again: nothing when it goes on."""
    if loss.proven_none:
        return 0
    read = {member_id(member) for member in cluster.counted if member.wal}
    if not loss.known or not cluster.voters or set(cluster.voters) - read:
        return BLIND_BUMP
    aside = (*newest.aside, *newest.beside)
    highest = max([newest.last, *(log.last_index for log in newest.others), *(one.last for one in aside)])
    return max(LEAST_BUMP, -(-12 * (highest - index) // 10))


def past_earlier_bumps(source: Source, newest: LossBaseline) -> Source:
    """Return a source whose bump also covers an earlier bump between its revision and the disks'. No log has entries for that."""
    gap = newest.point.revision - source.revision
    return replace(source, bump=source.bump + gap) if source.bump and gap >= LEAST_BUMP else source
