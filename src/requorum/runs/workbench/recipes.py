"""Determine how to build a snapshot from a recovery source.

A recipe specifies the db to start from, the WAL entries to replay and the expected revision.
"""

from requorum.runs.workbench.build import Recipe, WalPart
from requorum.verdict.model import Source


def recipe_of(source: Source, parts: tuple[WalPart, ...] = ()) -> Recipe:
    """Return the :class:`Recipe` for a recovery source. For a merged WAL, ``parts`` gives the entries' locations."""
    if not parts and source.to_index > source.from_index:
        parts = (WalPart(wal_dir=source.wal_dir, first=source.from_index + 1, last=source.to_index),)
    return Recipe(
        db=source.db,
        parts=parts,
        revision=source.revision,
        exact=source.revision_exact,
        saved_snapshot=source.saved_snapshot,
        bump=source.restore_bump,
        recorded=source.recorded_revision,
    )
