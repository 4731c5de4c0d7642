"""Survey one cluster of a fleet."""

from collections.abc import Callable
from dataclasses import replace

from requorum.base import errors
from requorum.features.fleet import results
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.tasks import diagnosis
from requorum.operations.hosts import HostSelection, open_cluster
from requorum.operations.support.blockers import Blockers
from requorum.operations.survey import assess_hosts
from requorum.plans.choices import NO_CHOICES
from requorum.plans.guidance.actions import Answers
from requorum.reports.status import Item


def run(
    task: Task,
    _records: Records,
    where: HostSelection,
    working: Callable[[str], None],
    _interrupted: Callable[[], bool],
) -> ClusterResult:
    """Read the cluster's disks, and report the verdict and the predicted loss."""
    working("surveying")
    choices = task.choices or NO_CHOICES
    with open_cluster(where, choices.powered_off) as access:
        judged = assess_hosts(access, choices, in_full=task.verify)
        blockers = Blockers(access, judged)
        items, now = blockers.items(), blockers.situation(Answers(choices=choices))
    verdict = judged.verdict
    state, exit_code = diagnosis.grade(judged)
    details = (*filter(None, [verdict.refusal]), *diagnosis.problems(verdict.findings))
    result = results.of_task(
        task,
        state,
        exit_code,
        diagnosis.headline(judged),
        details=details,
        hint=verdict.advice.text,
        succeeded=results.now(),
        verdict=verdict.kind,
        down=diagnosis.is_down(judged),
        disks=diagnosis.disk_ids(judged),
    )
    result = diagnosis.with_cause(result, verdict.cause)
    return diagnosis.with_next(_blocked(result, items[0]) if items else result, diagnosis.remedy(now))


def _blocked(result: ClusterResult, item: Item) -> ClusterResult:
    """Report a run, fence or lock instead of the verdict, which must not be acted on until that is resolved."""
    if item.kind == "unfinished-run":
        exit_code = (errors.Locked if item.live else errors.StoppedMidway).exit_code
        result = replace(result, state=results.error_state(exit_code), exit_code=exit_code)
    elif result.state == "ok":
        result = replace(result, state="warning", exit_code=errors.DONE_WITH_WARNINGS)
    summary = f"{item.host}: {item.what}" if item.host else f"run {item.run} {item.what}"
    return replace(result, summary=summary, details=(result.summary, *result.details))
