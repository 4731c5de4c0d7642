"""Define the situation from which a verdict's sources are listed and ranked."""

from collections.abc import Sequence
from dataclasses import dataclass

from requorum.survey.evidence.model import Survey
from requorum.verdict.recovery.candidates import Candidate
from requorum.verdict.recovery.timeline_case import TimelineCase


@dataclass(frozen=True, slots=True, kw_only=True)
class Situation:
    """The chosen timeline ``case`` among all ``cases``, and what is left for the operator to decide.

    - ``excluded``: the candidates from disks that no timeline counts.
    - ``ambiguous``: why it is unknown which cluster, or which of the members' differing data, to count losses against.
    - ``asks_cluster``, ``asks_data``: whether the operator must say which disks are the cluster, or which data to keep.
    - ``was_serving``: whether the disks are known to hold what the cluster last served.
    - ``rival_serves``: whether a member serves another cluster than ``case``, which may take more writes at any time.
    - ``branches_diverge``: whether each of several timelines has writes of its own, and none was chosen.
    """

    survey: Survey
    case: TimelineCase
    cases: Sequence[TimelineCase]
    excluded: Sequence[Candidate]
    ambiguous: str
    asks_cluster: bool
    asks_data: bool
    branches_diverge: bool
    can_start: bool
    was_serving: bool = False
    rival_serves: bool = False

    @property
    def asks(self) -> bool:
        """Whether the operator must choose, and so must see every alternative."""
        return self.asks_cluster or self.asks_data

    @property
    def lists_all_timelines(self) -> bool:
        """Whether the candidates of every timeline are listed, and not only those of ``case``."""
        return bool(self.ambiguous) or (self.asks and len(self.cases) > 1)
