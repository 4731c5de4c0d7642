"""Find or create the result of a Job that has ended or is stuck."""

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus

from requorum.base import errors
from requorum.base.errors import RequorumError
from requorum.features.fleet import results
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.jobs import protocol, states, tracker
from requorum.features.fleet.jobs.client import Api, Ignoring, Object
from requorum.features.fleet.jobs.states import JobState, Obstacle
from requorum.features.fleet.jobs.tracker import Tracked
from requorum.features.fleet.model import Cluster, key_of
from requorum.features.fleet.reports import ClusterResult, Operation


def not_run(records: Records, task: Task, err: RequorumError) -> ClusterResult:
    """Return the result of a task that could not start. Store it, unless that would hide an unfinished recovery."""
    result = results.from_error(task, err)
    if err.code == "management-cluster":
        result = replace(result, next_args=("recover",))
    if _is_midway(results.load(records, task.operation, task.cluster.name)):
        return results.bounded(replace(results.crashed(task, err.message), hint=err.advice.text))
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


def explain_unrecorded(
    api: Api, labels: str, stalled: float, clusters: Sequence[Cluster], stored: Mapping[str, Sequence[ClusterResult]]
) -> Iterator[ClusterResult]:
    """Yield a result for each blocked or failed Job that the ``stored`` results do not account for.

    Waiting counts as a failure after ``stalled`` seconds, unless other pods of the fleet are running.
    """
    jobs = _newest_jobs(api, labels)
    obstacles, failed_pods = _inspect(api, labels, [job for own in jobs.values() for job in own.values()])
    idle = None not in obstacles.values()
    for cluster in clusters:
        latest = {result.operation: result for result in stored.get(cluster.name, ())}
        for operation, job in jobs[key_of(cluster.name)].items():
            task, record = Task(operation=operation, cluster=cluster, batch=job.batch), latest.get(operation)
            recorded = record.finished or record.started if record else ""
            since = max(recorded, job.created, key=results.seconds)
            if job.phase == "active":
                if obstacle := obstacles.get(job.uid):
                    stuck = obstacle.broken or (idle and time.time() - results.seconds(since) > stalled)
                    yield _blocked(api, task, job, obstacle, stuck=stuck)
            elif not record or (not record.finished if record.batch == job.batch else since != recorded):
                result = of_failure(api, task, job, failed_pods.get(job.uid))
                yield replace(result, started=since, finished=since)


def _newest_jobs(api: Api, labels: str) -> defaultdict[str, dict[Operation, JobState]]:
    """Return the newest Job that has not succeeded, by cluster key and operation."""
    newest: defaultdict[str, dict[Operation, JobState]] = defaultdict(dict)
    for found in api.list("Job", labels, states.UNSUCCESSFUL_JOBS):
        job, tags = states.of_job(found), found["metadata"]["labels"]
        own, operation = newest[tags[protocol.CLUSTER]], tags[protocol.OPERATION]
        own[operation] = max(job, own.get(operation, job), key=lambda job: job.created)
    return newest


def _inspect(api: Api, labels: str, jobs: Sequence[JobState]) -> tuple[dict[str, Obstacle | None], dict[str, Object]]:
    """Return the obstacle and the last failed pod by Job UID, or nothing if the operator may not list pods."""
    if jobs:
        with Ignoring(HTTPStatus.FORBIDDEN):
            failed = sorted(api.list("Pod", labels, "status.phase=Failed"), key=states.created)
            obstacles = tracker.find_obstacles(api, labels, (job.uid for job in jobs), with_events=True)
            return obstacles, {states.owner_uid(pod): pod for pod in failed}
    return {}, {}


def _blocked(api: Api, task: Task, job: JobState, obstacle: Obstacle, *, stuck: bool) -> ClusterResult:
    if not stuck:
        return results.of_task(task, "running", errors.DONE, f"the {task.operation} Job is waiting: {obstacle.text}")
    hint = f"run `{api.kubectl('describe', 'job', job.name)}` for details"
    return replace(results.crashed(task, obstacle.text), hint=hint, started=job.created)
