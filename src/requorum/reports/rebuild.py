"""The report of ``requorum rebuild``."""

from dataclasses import dataclass

from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.deployments.distributions.model import RestoreStep
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.workbench.audit import Audit
from requorum.runs.workbench.build import BuiltSnapshot
from requorum.verdict.model import Source

__all__ = ["DistributionRestore", "Rebuild", "RebuildResult"]


@dataclass(frozen=True, slots=True, kw_only=True)
class DistributionRestore:
    """How to restore the file or directory ``path`` with a distribution's own tools.

    ``bump`` is the revision bump that the snapshot already contains.
    """

    distribution: str
    path: str
    bump: int
    steps: tuple[RestoreStep, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rebuild(HasWarnings):
    """A rebuilt snapshot, with its recovery source and any warnings about data loss.

    ``proof`` explains how the loss was determined. ``audit`` is the comparison of the snapshot with the members' dbs.
    ``restore`` is set by ``--for``. For k0s, the snapshot's path, size and SHA-256 are those of the archive.
    """

    schema: str = "requorum/Rebuild/v1"
    snapshot: BuiltSnapshot
    source: Source
    proof: tuple[str, ...]
    warnings: tuple[str, ...]
    warning_reasons: tuple[Reason, ...] = ()
    audit: Audit
    restore: DistributionRestore | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RebuildResult:
    """A rebuild report, together with the survey and verdict (``judged``) that it is based on."""

    judged: SurveyAndVerdict
    report: Rebuild
