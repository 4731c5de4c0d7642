"""Record the result of a case, and count the recoverable writes that it dropped."""

import re
from dataclasses import dataclass, field

from requorum.features.rehearsal.load import Operation
from tests.damage import recoverable
from tests.damage.judge import FalseClaim, GroundTruth
from tests.damage.recoverable import Recoverable
from tests.damage.stage import Stage
from tests.damage.truth import fork_writes, prior_divergence


@dataclass
class Outcome:
    """The result of a case. ``needless`` lists the refusals and doubts that a careful expert would not have had."""

    claims: int = 0
    lies: list[FalseClaim] = field(default_factory=list)
    needless: list[str] = field(default_factory=list)
    overstated: str = ""
    changed: list[str] = field(default_factory=list)
    majority_untouched: bool = False
    recovered: bool = False
    refused: str = ""
    unknowable: bool = False
    dead_ends: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    verdicts: list[str] = field(default_factory=list)
    results: list[tuple[str, GroundTruth]] = field(default_factory=list)
    """The source and the data of each recovery that requorum chose."""
    offers: list[tuple[str, GroundTruth]] = field(default_factory=list)
    """The same for each source that the operator chose."""
    source_kind: str = ""
    dropped: int = 0
    """The number of recoverable writes that were lost."""
    dropped_why: str = ""
    excused: dict[str, int] = field(default_factory=dict)


def dropped_writes(writes: frozenset[Operation], result: GroundTruth) -> frozenset[Operation]:
    """Return those of ``writes`` that a result lacks or has altered."""
    if result.down:
        return writes
    # A compacted store does not show that it lacks a put and its delete, so count everything after its data ends.
    end = min((write.revision for write in writes & {*result.lost} if write.revision > result.last_put), default=None)
    later = {write for write in writes if end is not None and write.revision > end}
    return writes & {*result.lost, *result.altered, *later}


def count_dropped(stage: Stage, outcome: Outcome, held: Recoverable) -> None:
    """Record the recoverable writes that requorum's worst choice dropped or, if it made none, its first offer.

    A refusal's hint about a setting or a shared data dir is followed first. If no source works, every write is lost.
    Nothing is counted for a live cluster or a rollback.
    """
    nothing = f"no recovery ({outcome.refused})", GroundTruth(lost=(), wrong=(), revisions={}, down="no recovery")
    source, result = max(
        outcome.results or outcome.offers[:1] or [nothing], key=lambda pair: len(dropped_writes(held.writes, pair[1]))
    )
    dropped = dropped_writes(held.writes, result)
    excused = {reason: dropped_writes(writes, result) for reason, writes in held.excused.items()}
    excused[recoverable.FORKED] = frozenset(fork_writes(stage)) & {*result.lost_and_shown}
    if result.on_fork:
        start = min(write.revision for write in fork_writes(stage))
        excused[recoverable.FORKED] |= {write for write in dropped if write.revision >= start}
    if prior_divergence(stage.killed):
        excused[recoverable.DIVERGED] = dropped
    outcome.excused = {reason: len(writes) for reason, writes in excused.items() if writes}
    revisions = [write.revision for write in dropped.difference(*excused.values())]
    outcome.dropped = len(revisions)
    outcome.source_kind = "none" if result.down else re.sub(r"^\S+: | \S*/\S+", "", source)
    if revisions:
        outcome.dropped_why = (
            f"{len(revisions)} writes at revisions {min(revisions)} to {max(revisions)} are in {held.how}; got {source}"
        )
