"""The result of ``requorum plan``. The JSON output contains only the plan."""

from dataclasses import dataclass

from requorum.plans.model import Plan
from requorum.reports.contents import Kept
from requorum.survey.evidence.model import Survey
from requorum.verdict.model import Verdict

__all__ = ["PlanReport"]


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanReport:
    """A plan, together with the survey and verdict that it is based on.

    ``notes`` point out the snapshots that the operator named but that the plan does not use. ``kept`` is what
    the recovered cluster will have, or None if that could not be read.
    """

    survey: Survey
    verdict: Verdict
    plan: Plan
    notes: tuple[str, ...] = ()
    kept: Kept | None = None
