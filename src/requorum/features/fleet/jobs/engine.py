"""Run each task as a Job on the management cluster."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Self

from requorum.base import errors
from requorum.base.errors import Locked, RequorumError, UsageError
from requorum.base.runtime.polling import attempts
from requorum.features.fleet import results
from requorum.features.fleet.engine import Task
from requorum.features.fleet.jobs import manifests, namespace, outcomes, protocol, states
from requorum.features.fleet.jobs.client import Api, Ignoring, Object, Rejected, Target, in_parallel, selector
from requorum.features.fleet.jobs.records import ConfigMapRecords
from requorum.features.fleet.jobs.tracker import Patience, Tracked, Tracker
from requorum.features.fleet.model import Cluster, Fleet
from requorum.features.fleet.reports import ClusterResult, Operation

PARALLEL_RECOVERIES = 4
_DELETION_SECONDS = 30.0


class JobEngine:
    """The Kubernetes engine, as a context manager. Without ``wait``, it only creates the Jobs."""

    name = "kubernetes"

    def __init__(
        self, fleet: Fleet, target: Target, *, parallel: int | None, wait: bool, patience: Patience | None = None
    ) -> None:
        if parallel and not wait:
            raise UsageError("--parallel cannot be used with --no-wait", hint="limit the pods with a ResourceQuota")
        self._fleet = fleet
        self._parallel = parallel
        self._wait = wait
        self._patience = patience or Patience()
        self._labels = f"{selector(protocol.labels(fleet.name))},{protocol.OPERATION},{protocol.CLUSTER}"
        self._api = Api(target, fleet.kubernetes.namespace)
        self.records = ConfigMapRecords(self._api, fleet.name)

    def __enter__(self) -> Self:
        try:
            namespace.require(self._api)
        except RequorumError:
            self._api.close()
            raise
        self._api.patience = self._patience.outage
        return self

    def __exit__(self, *_: object) -> None:
        self._api.close()

    def user(self) -> str:
        """Return the operator's name, as the API server has authenticated it."""
        with Ignoring(HTTPStatus.NOT_FOUND):
            if review := self._api.create({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}):
                return str(review["status"]["userInfo"]["username"])
        raise RequorumError(
            "the management cluster cannot identify the approver, because it has no SelfSubjectReview API",
            hint="upgrade it, or use `--engine local`",
        )

    def running(self) -> set[tuple[Operation, str]]:
        """Return the operation and cluster key of each unfinished Job, including those of CronJobs."""
        jobs = self._api.list("Job", self._labels, states.UNSUCCESSFUL_JOBS)
        active = (job["metadata"]["labels"] for job in jobs if states.of_job(job).phase == "active")
        return {(found[protocol.OPERATION], found[protocol.CLUSTER]) for found in active}

    def unrecorded(
        self, clusters: Sequence[Cluster], stored: Mapping[str, Sequence[ClusterResult]], /
    ) -> Iterable[ClusterResult]:
        """Return a result for each Job that is blocked, or that failed without storing one."""
        return map(
            results.bounded,
            outcomes.explain_unrecorded(self._api, self._labels, self._patience.stalled, clusters, stored),
        )

    def run(self, tasks: Iterable[Task], working: Callable[[str, str], None]) -> Iterator[ClusterResult]:
        """Create or adopt a Job for each task, and yield its result. The Jobs continue if this process ends."""
        namespace.prepare(self._api, self._fleet)
        pending, tracker = iter(tasks), Tracker(self._api, self._labels, self._patience, working)
        self._api.on_outage = tracker.report_outage
        try:
            while True:
                yield from self._fill(pending, tracker)
                if not tracker.jobs:
                    return
                while not (ended := tracker.poll()):
                    pass
                yield from self._collect(ended)
        except RequorumError as err:
            err.changed = err.changed or "any Jobs that were already created keep running"
            raise

    def _fill(self, pending: Iterator[Task], tracker: Tracker) -> Iterator[ClusterResult]:
        """Start tasks until there is no room, and yield the results that are known at once."""
        for task in pending:
            limit = self._parallel or (PARALLEL_RECOVERIES if task.operation == "recover" else None)
            for started in in_parallel(self._start, [task] if limit else [task, *pending]):
                if isinstance(started, ClusterResult):
                    yield started
                elif self._wait:
                    tracker.jobs[started.job.uid] = started
                else:
                    yield results.of_task(started.task, "running", errors.DONE, f"submitted as Job {started.job.name}")
            if limit and len(tracker.jobs) >= limit:
                return

    def _start(self, task: Task) -> Tracked | ClusterResult:
        try:
            (job,) = manifests.for_task(self._fleet, task)
        except RequorumError as err:
            return outcomes.not_run(self.records, task, err)
        try:
            return self._submit(task, job)
        except Locked as err:
            return results.from_error(task, err)  # not stored, as the record belongs to the other Job
        except Rejected as err:
            if err.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN) and not err.over_quota:
                raise
            return outcomes.not_run(self.records, task, err)

    def _submit(self, task: Task, manifest: Object) -> Tracked | ClusterResult:
        """Create a task's Job, adopt a running one, or replace a finished one. Raises Locked if another is in the way."""
        name, stored = manifest["metadata"]["name"], None
        digest = task.approval.digest if task.approval else ""
        for _ in attempts(_DELETION_SECONDS, 0.1):
            if task.operation == "recover":
                self._require_no_stray_pod(task, name)
            found = self._api.create(manifest) or self._api.get("Job", name)
            if not found or "deletionTimestamp" in found["metadata"]:
                continue
            job = states.of_job(found)
            if job.phase == "active":
                if job.digest != digest:
                    raise self._locked(f"the Job {name} is running another plan for this cluster", f"job/{name}")
                return Tracked(task, job, stored)
            stored = results.load(self.records, task.operation, task.cluster.name)
            if stored and job.digest == digest and results.completes(stored, task.batch):
                return stored
            self._api.delete("Job", name, job.uid)
        raise self._locked(f"the earlier Job {name} is still being deleted", f"job/{name}")

    def _require_no_stray_pod(self, task: Task, job_name: str) -> None:
        """Raise Locked if a recovery pod has outlived its Job, whose name therefore no longer excludes a second one."""
        labels = selector(protocol.labels(self._fleet.name, task.cluster.name, task.operation))
        for pod in self._api.list("Pod", labels, states.LIVE_PODS):
            found, name = self._api.get("Job", job_name), pod["metadata"]["name"]
            job = states.of_job(found) if found else None
            if not job or job.uid != states.owner_uid(pod) or job.phase == "failed":
                raise self._locked(f"the pod {name} of an earlier recovery has not stopped yet", f"pod/{name}")

    def _locked(self, message: str, holder: str) -> Locked:
        return Locked(message, hint=f"wait for it to end; `{self._api.kubectl('describe', holder)}` shows its state")

    def _collect(self, ended: list[Tracked]) -> Iterator[ClusterResult]:
        stored = defaultdict(list)
        clusters = [tracked.task.cluster.name for tracked in ended]
        for operation in {tracked.task.operation for tracked in ended}:
            for result in results.load_with_previous(self.records, operation, clusters):
                stored[operation, result.cluster].append(result)

        def outcome(tracked: Tracked) -> ClusterResult:
            task = tracked.task
            return outcomes.of_job(self._api, self.records, tracked, stored[task.operation, task.cluster.name])

        return in_parallel(outcome, ended)
