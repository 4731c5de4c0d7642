"""Explain the Jobs that no command follows, such as a CronJob's, if their pods cannot store a result."""

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus

from requorum import errors
from requorum.fleet import results
from requorum.fleet.engine import Task
from requorum.fleet.jobs import names, outcomes, states, tracker
from requorum.fleet.jobs.client import Api, Ignoring, Object
from requorum.fleet.jobs.states import JobState, Obstacle
from requorum.fleet.model import Cluster, key_of
from requorum.reports.fleet import ClusterResult, Operation


def explain(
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
                result = outcomes.of_failure(api, task, job, failed_pods.get(job.uid))
                yield replace(result, started=since, finished=since)


def _newest_jobs(api: Api, labels: str) -> defaultdict[str, dict[Operation, JobState]]:
    """Return the newest Job that has not succeeded, by cluster key and operation."""
    newest: defaultdict[str, dict[Operation, JobState]] = defaultdict(dict)
    for found in api.list("Job", labels, states.UNSUCCESSFUL_JOBS):
        job, tags = states.of_job(found), found["metadata"]["labels"]
        own, operation = newest[tags[names.CLUSTER]], tags[names.OPERATION]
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
