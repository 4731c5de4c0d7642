"""Check one cluster of a fleet."""

from collections.abc import Callable
from dataclasses import replace

from requorum.base import errors
from requorum.features.fleet import results
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.tasks import diagnosis
from requorum.operations.check import examine
from requorum.operations.hosts import HostSelection, open_cluster
from requorum.plans.choices import NO_CHOICES
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import Answers

_EXIT_CODES = {"ok": errors.DONE, "warning": errors.DONE_WITH_WARNINGS, "critical": errors.RequorumError.exit_code}
_LEFTOVERS = ("run-unfinished", "fence-left", "lock-left")


def run(
    task: Task,
    _records: Records,
    where: HostSelection,
    working: Callable[[str], None],
    _interrupted: Callable[[], bool],
) -> ClusterResult:
    """Check the cluster's health, and note its newest backup, whoever took it."""
    working("checking")
    choices = task.choices or NO_CHOICES
    with open_cluster(where, choices.powered_off) as access:
        checked, now = examine(access, Answers(choices=choices))
    report, judged = checked.report, checked.judged
    blocked = diagnosis.problems([finding for finding in report.findings if finding.code in _LEFTOVERS])
    down = report.state == "critical" and diagnosis.is_down(judged)
    stores = report.backups.stores if report.backups else ()
    invalid = bool(report.backups and report.backups.problem)
    unread = invalid or bool(judged.survey.stores.failures) or any(store.error for store in stores)
    result = results.of_task(
        task,
        "down" if down else report.state,
        _EXIT_CODES[report.state],
        (blocked[0] if blocked else diagnosis.headline(judged)) if down else report.summary,
        details=diagnosis.problems(report.findings),
        succeeded=results.now(),
        backup_seen=report.backups.newest.time if report.backups and report.backups.newest else "",
        stores_unread=unread,
        verdict=judged.verdict.kind,
        revision=report.revision or None,
        disks=diagnosis.disk_ids(judged),
    )
    result = diagnosis.with_archive(result, report.backups, access.inventory)
    step = next(iter(next_step.after_check(now)), None)
    wants_survey = step is not None and step.args[:1] == ("survey",) and not step.needs
    if wants_survey and down and not blocked and judged.survey.stores.skipped:
        return replace(result, next_args=("fleet", "survey", task.cluster.name, *choices.args))  # it reads the stores
    return diagnosis.with_next(result, step)
