"""Compute the revision bump that keeps a rebuilt cluster from reusing revisions that clients have seen."""

from dataclasses import replace

from requorum.evidence.revision_bumps import MIN_BUMP
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.loss.baseline import LossBaseline
from requorum.verdict.model import Loss, Source

FALLBACK_BUMP = 1_000_000_000


def bump_for(loss: Loss, index: int, baseline: LossBaseline, cluster: ClusterView) -> int:
    """Return how much to bump the revision so that no revision number is reused after a restore.

    ``index`` is the last raft index of the restored data. Return 0 if it is proven that no write is lost.
    """
    if loss.proven_none:
        return 0
    ids_with_wal = {member_id(member) for member in cluster.counted if member.wal}
    if not loss.known or not cluster.voters or set(cluster.voters) - ids_with_wal:
        return FALLBACK_BUMP
    divergent = (*baseline.other_timelines, *baseline.leftover_dirs)
    highest = max(
        [baseline.last_index, *(wal.last_index for wal in baseline.other_wals), *(writes.last for writes in divergent)]
    )
    return max(MIN_BUMP, -(-12 * (highest - index) // 10))


def cover_earlier_bumps(source: Source, highest_revision: int) -> Source:
    """Increase a recovery source's revision bump if the cluster's revision was bumped after the source was written.

    :func:`bump_for` misses such a bump, because it counts WAL entries and a bump does not write any.
    ``highest_revision`` is the highest revision that clients may have seen, on any timeline.
    """
    gap = highest_revision - source.revision
    return replace(source, bump=source.bump + gap) if source.bump and gap >= MIN_BUMP else source
