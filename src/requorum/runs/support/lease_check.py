"""Add to a plan the leased keys that it would return to their former holders."""

from dataclasses import replace

from requorum.base.messages.reasons import add_warnings
from requorum.plans import discarded, leased_keys
from requorum.plans.losses import LeasedKeys
from requorum.plans.model import Plan
from requorum.runs.losses import leases
from requorum.runs.support.staged_early import staged_source
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.model import Survey
from requorum.survey.readers.leased_keys import Held
from requorum.verdict.model import Verdict


def add_to(plan: Plan, survey: Survey, verdict: Verdict, files: DataFiles, agreed: Plan | None = None) -> Plan:
    """Return ``plan`` with ``leased_keys`` and their warning, if it goes back. After fencing, pass the ``agreed`` plan."""
    if not leased_keys.goes_back(plan):
        return plan
    if agreed and agreed.leased_keys == LeasedKeys() and _data_of(agreed) == _data_of(plan):
        return replace(plan, leased_keys=agreed.leased_keys)  # it has none, so a second read would only add downtime

    source = (staged_source(agreed) if agreed else None) or leased_keys.kept_source(plan, verdict)
    cut = bool(plan.restore and plan.restore.at and plan.restore.at.cuts)
    kept = leases.of_source(source, survey, files, cut=cut) if source else None
    latest = None if kept == () else _read_latest(plan, survey, verdict, files, agreed)
    found = LeasedKeys(read=False) if kept is None else leases.compare(kept, latest)
    if agreed and plan.drop_leased_keys:
        found = replace(found, holders=tuple(sorted(item.holder for item in latest or ())))
    plan = replace(plan, leased_keys=found)
    return add_warnings(plan, *leased_keys.warnings(plan))


def _data_of(plan: Plan) -> tuple[str, int]:
    if plan.source:
        return plan.source.id, plan.source.revision
    return "", plan.least_revision


def _read_latest(
    plan: Plan, survey: Survey, verdict: Verdict, files: DataFiles, agreed: Plan | None
) -> tuple[Held, ...] | None:
    """Return the leased keys as the clients last saw them, or None if that is unknown."""
    if plan.restore and plan.restore.counted_to:
        if not discarded.is_clear(survey, verdict):
            return None
        return leases.of_live_cluster(survey, files, plan.restore.counted_to)
    source = leased_keys.latest_source(survey, verdict, agreed)
    return leases.of_source(source, survey, files) if source else None
