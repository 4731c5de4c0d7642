"""What ``requorum plan`` answers for people; for programs it is the plan alone."""

from dataclasses import dataclass

from requorum.evidence.model import Survey
from requorum.procedures.model import Plan
from requorum.verdict.model import Verdict


@dataclass(frozen=True, slots=True, kw_only=True)
class Planned:
    """A plan with the survey and the verdict that it was made from."""

    survey: Survey
    verdict: Verdict
    plan: Plan
