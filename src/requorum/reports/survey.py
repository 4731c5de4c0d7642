"""The report of ``requorum survey``, which is also saved next to each run's journal."""

from dataclasses import dataclass

from requorum.base.messages.suggestion import Suggestion
from requorum.survey.evidence.model import Survey
from requorum.verdict.model import Verdict

__all__ = ["SurveyAndVerdict"]


@dataclass(frozen=True, slots=True, kw_only=True)
class SurveyAndVerdict:
    """A survey of a cluster, together with the verdict derived from it. The command line fills in ``next``."""

    schema: str = "requorum/SurveyAndVerdict/v1"
    survey: Survey
    verdict: Verdict
    next: tuple[Suggestion, ...] = ()
