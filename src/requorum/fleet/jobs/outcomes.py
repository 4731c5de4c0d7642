"""Find or create the result of a Job that has ended or is stuck."""

from dataclasses import replace

from requorum.errors import RequorumError
from requorum.fleet import results
from requorum.fleet.engine import Records, Task
from requorum.fleet.jobs import states
from requorum.fleet.jobs.client import Api, Object
from requorum.fleet.jobs.tracker import Tracked
from requorum.reports.fleet import ClusterResult


def not_run(records: Records, task: Task, err: RequorumError) -> ClusterResult:
    """Return the result of a task that could not start. Store it, unless that would hide an unfinished recovery."""
    result = results.from_error(task, err)
    if err.code == "management-cluster":
        result = replace(result, next_args=("recover",))
    if _is_midway(results.load(records, task.operation, task.cluster.name)):
        return results.bounded(replace(results.crashed(task, err.message), hint=err.hint))
    return results.store(records, result)


def of_job(api: Api, records: Records, tracked: Tracked, stored: list[ClusterResult]) -> ClusterResult:
    """Return a Job's result, given those in its cluster's record, oldest first. Explain why if its pod stored none."""
    task, job = tracked.task, tracked.job
    latest = stored[-1] if stored else None
    if job.phase == "active":
        return _give_up(api, records, tracked, latest)
    if found := _stored_result(tracked, stored):
        return found
    if job.phase == "deleted":
        return results.store(records, results.crashed(task, "its Job was deleted"))
    if job.reason == "DeadlineExceeded" and task.operation != "recover":
        return results.store(records, replace(results.timed_out(task), details=(job.message,)))
    pod = max(api.list("Pod", f"controller-uid={job.uid}"), key=states.created, default=None)
    return results.store(records, of_failure(api, task, job, pod))


def of_failure(api: Api, task: Task, job: states.JobState, pod: Object | None) -> ClusterResult:
    """Return the result of a Job that ended without storing one, given its last pod."""
    cause = (states.cause_of_failure(pod) if pod else "") or job.message or "its pod stored no result"
    words = ("logs", pod["metadata"]["name"]) if pod else ("describe", "job", job.name)
    return replace(results.crashed(task, cause), hint=f"run `{api.kubectl(*words)}` for details")


def _stored_result(tracked: Tracked, stored: list[ClusterResult]) -> ClusterResult | None:
    """Return the result of a Job's last pod, or that of a later Job, such as a CronJob's, that has replaced it."""
    job = tracked.job
    for result in reversed(stored):
        if result.batch == job.batch:
            return result if result.finished and result != tracked.stale else None
        if tracked.task.operation != "recover" and results.seconds(result.finished) > results.seconds(job.created) + 1:
            return result  # the creation time is rounded down to a second
    return None


def _give_up(api: Api, records: Records, tracked: Tracked, stored: ClusterResult | None) -> ClusterResult:
    """Delete a stuck Job, so that it cannot start when nobody expects it. Keep one that may still resume a run."""
    job, obstacle = tracked.job, tracked.obstacle
    assert obstacle
    if _is_midway(stored) and not obstacle.broken:
        delete = api.kubectl("delete", "job", job.name)
        hint = f"the Job resumes the run when it gets a pod; to resume it from another machine, first run `{delete}`"
    else:
        api.delete("Job", job.name, job.uid)
        if stored and not _is_midway(stored) and _stored_result(tracked, [stored]):
            return stored  # only a retry was blocked
        hint = "the Job was deleted; fix the cause and run the command again, or use `--engine local`"
    return not_run(records, tracked.task, RequorumError(f"the Job is stuck: {obstacle.text}", hint=hint))


def _is_midway(stored: ClusterResult | None) -> bool:
    return stored is not None and stored.operation == "recover" and stored.state in ("running", "unfinished")
