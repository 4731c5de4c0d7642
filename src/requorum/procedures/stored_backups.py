"""Warn that a plan which loses writes did not use everything in the backup stores."""

from collections.abc import Iterator

from requorum.evidence.model import SnapshotEvidence, Survey, Unknown
from requorum.evidence.stores import is_stored
from requorum.reasons import Reason
from requorum.verdict.checks import stores
from requorum.verdict.model import Source


def warnings(survey: Survey, source: Source) -> Iterator[Reason]:
    """Yield a warning for each store or backup that may have writes that ``source`` lacks."""
    if source.loss.proven_none:
        return
    for code, subject, text in stores.gaps(survey):
        yield Reason(code=code, subject=subject, text=text if subject == "cluster" else f"{subject}: {text}")
    for snapshot in survey.snapshots:
        if is_stored(snapshot.path) and not snapshot.sound_db:
            yield skipped(snapshot)


def skipped(snapshot: SnapshotEvidence) -> Reason:
    """Return the warning for an unusable backup."""
    why = snapshot.db.unknown if isinstance(snapshot.db, Unknown) else "its db is damaged"
    return Reason(code="backup-skipped", subject=snapshot.path, text=f"{snapshot.path} was skipped: {why}")
