"""Print the ranked recovery sources, each with its data loss and the ID that ``--source`` accepts."""

from collections.abc import Sequence

from requorum.cli.terminal import console
from requorum.evidence.model import Survey
from requorum.evidence.revision_bumps import may_include_bump
from requorum.verdict import model
from requorum.verdict.explain import rolled_back
from requorum.verdict.model import Source, Verdict

_KIND_LABELS = {
    model.OWN_LOG: "db + WAL",
    model.MERGED_LOG: "merged WAL",
    model.BARE_DB: "db only",
    model.SNAPSHOT: "snapshot",
}


def without_redundant(sources: Sequence[Source]) -> list[Source]:
    """Return the ranked recovery sources, omitting redundant ones.

    A source that uses only a member's db is redundant if a higher-ranked source uses that member's db and WAL.
    """
    return [
        source
        for rank, source in enumerate(sources)
        if source.kind != model.BARE_DB
        or not any(better.kind == model.OWN_LOG and better.member == source.member for better in sources[:rank])
    ]


def needs_reason(verdict: Verdict, source: Source) -> bool:
    """Return True if the source's data loss is unknown and the verdict's summary does not already give the reason."""
    return not source.loss.known and any(reason not in verdict.summary for reason in source.loss.why[:1])


def print_sources(
    screen: console.Screen, survey: Survey, verdict: Verdict, sources: Sequence[Source], *, reasons: bool
) -> None:
    """Print a table of recovery sources, numbered by their rank in ``verdict``.

    If a source's data loss needs more explanation than fits the column, it is described in a footnote. With
    ``reasons``, a footnote also explains why a loss is unknown.
    """
    lines = [("", "source", "revision", "writes lost", "ID for --source")]
    footnotes: dict[str, list[str]] = {}
    for source in sources:
        rank, loss = str(verdict.sources.index(source) + 1), source.loss
        complex_loss = rolled_back.writes_missing_from(survey, source) or (
            not loss.exact and may_include_bump(loss.at_most)
        )
        if complex_loss or (reasons and needs_reason(verdict, source)):
            footnotes.setdefault(rolled_back.full_loss_text(survey, source), []).append(rank)
        label = _KIND_LABELS[source.kind] if source.db else "WAL only"
        label = "snapshot + WAL" if source.from_snapshot and source.pieces else label
        label = f"salvage{' + WAL' if source.pieces else ''}" if source.salvage else label
        revision = f"{'' if source.revision_exact else '<= '}{source.revision}"
        lines.append((rank, label, revision, "see below" if complex_loss else _format_loss(source), source.id))
    # A rich table would break a long ID in the middle of a path, so the columns are aligned here.
    widths = [max(len(line[column]) for line in lines) for column in range(4)]
    for *cells, source_id in lines:
        prefix = "".join(f"{cell:{align}{width}}  " for cell, align, width in zip(cells, "<<><", widths, strict=True))
        screen.item(prefix, source_id)
    for text, ranks in footnotes.items():
        screen.print(f"note: source{'s' * (len(ranks) > 1)} {', '.join(ranks)}: {text}")


def _format_loss(source: Source) -> str:
    loss = source.loss
    if not loss.known:
        return "unknown (last resort)" if source.last_resort else "unknown"
    count = str(loss.at_most) if loss.exact or not loss.at_most else f"at most {loss.at_most}"
    return count + (" (unproven)" if loss.unproven else "")
