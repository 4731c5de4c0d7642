"""Follow any number of Jobs with one watch, and notice those that cannot run."""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from http import HTTPStatus

from requorum.features.fleet.engine import Task
from requorum.features.fleet.jobs import states
from requorum.features.fleet.jobs.client import Api, Ignoring
from requorum.features.fleet.jobs.states import JobState, Obstacle
from requorum.features.fleet.reports import ClusterResult


@dataclass(frozen=True, slots=True, kw_only=True)
class Patience:
    """The seconds to wait before giving up.

    - ``start``: for a pod to start, if the task's timeout is shorter
    - ``broken``: for a pod that cannot start, for example because its image cannot be pulled
    - ``stalled``: for a Job without a running pod, while no other Job of the fleet has one
    - ``outage``: for the API server
    """

    start: float = 30.0
    broken: float = 60.0
    stalled: float = 360.0  # Kubernetes waits 320 s before the last attempt at a recovery
    outage: float = 60.0


@dataclass(slots=True)
class Tracked:
    """A task and its Job. ``stale`` is the result that an earlier Job of the same name stored."""

    task: Task
    job: JobState
    stale: ClusterResult | None = None
    obstacle: Obstacle | None = None
    blocked_since: float = 0.0
    activity: str = ""


class Tracker:
    """The unfinished Jobs of one command, by UID."""

    def __init__(self, api: Api, labels: str, patience: Patience, working: Callable[[str, str], None]) -> None:
        self.jobs: dict[str, Tracked] = {}
        self._api = api
        self._labels = labels
        self._patience = patience
        self._working = working
        self._version = ""
        self._next_inspection = self._last_progress = self._last_own_progress = 0.0

    def poll(self) -> list[Tracked]:
        """Wait about a second. Remove and return the Jobs that have ended, and the active ones that are stuck."""
        stuck = self._inspect_pods() if time.monotonic() >= self._next_inspection else set()
        for job in self._changes():
            if job.uid in self.jobs:
                self.jobs[job.uid].job = job
        if ended := [uid for uid, tracked in self.jobs.items() if tracked.job.phase != "active"]:
            self._last_progress = self._last_own_progress = time.monotonic()
        return [self.jobs.pop(uid) for uid in (*ended, *stuck.difference(ended))]

    def report_outage(self) -> None:
        """Report that the Jobs cannot be observed at the moment."""
        for tracked in [*self.jobs.values()]:
            self._report(tracked, "waiting for the management cluster to respond")

    def _report(self, tracked: Tracked, activity: str) -> None:
        if activity != tracked.activity:
            tracked.activity = activity
            self._working(tracked.task.cluster.name, activity)

    def _changes(self) -> list[JobState]:
        events = self._api.watch("Job", self._labels, self._version) if self._version else None
        if events is None:
            return self._list_jobs()
        if events:
            self._version = events[-1]["object"]["metadata"]["resourceVersion"]
        return [states.of_job(event["object"], deleted=event["type"] == "DELETED") for event in events]

    def _list_jobs(self) -> list[JobState]:
        found = {uid: replace(tracked.job, phase="deleted") for uid, tracked in self.jobs.items()}
        for page in self._api.pages("Job", self._labels):
            self._version = page["metadata"]["resourceVersion"]
            found |= {job.uid: job for job in map(states.of_job, page["items"])}
        return [*found.values()]

    def _inspect_pods(self) -> set[str]:
        """Report what each Job is doing, and return the UIDs of those that have been blocked for too long."""
        blocked = any(tracked.obstacle for tracked in self.jobs.values())
        obstacles = find_obstacles(self._api, self._labels, self.jobs, with_events=blocked)
        now = time.monotonic()
        self._next_inspection = now + 2 + len(obstacles) / 50  # long lists are expensive for the API server
        if None in obstacles.values():
            self._last_progress = now
        if not all(obstacles[uid] for uid in self.jobs):
            self._last_own_progress = now
        for uid, tracked in self.jobs.items():
            obstacle = obstacles[uid]
            if not (obstacle and tracked.obstacle and obstacle.broken == tracked.obstacle.broken):
                tracked.blocked_since = now
            tracked.obstacle = obstacle
            activity = f"the Job is waiting: {obstacle.text}" if obstacle else f"running as Job {tracked.job.name}"
            self._report(tracked, activity)
        return {uid for uid, tracked in self.jobs.items() if self._is_stuck(tracked, now)}

    def _is_stuck(self, tracked: Tracked, now: float) -> bool:
        # As with the local engine, waiting behind this command's other tasks does not count toward the timeout.
        waited = now - max(tracked.blocked_since, self._last_own_progress)
        if tracked.task.operation != "recover" and 0 < tracked.task.timeout < waited and waited > self._patience.start:
            return True
        if tracked.obstacle and tracked.obstacle.broken:
            return now - tracked.blocked_since > self._patience.broken
        return now - max(tracked.blocked_since, self._last_progress) > self._patience.stalled


def find_obstacles(api: Api, labels: str, uids: Iterable[str], *, with_events: bool) -> dict[str, Obstacle | None]:
    """Return what blocks each given Job, and each other one with a pod. Only events tell of a rejected pod or mount."""
    warnings = {}
    if with_events:
        with Ignoring(HTTPStatus.FORBIDDEN):
            events = api.list("Event", fields="type=Warning,reason!=FailedScheduling")
            warnings = {event["involvedObject"].get("uid"): f": {event.get('message')}" for event in events}
    pods = api.list("Pod", labels, states.LIVE_PODS)
    return {
        **{uid: Obstacle(f"it has no pod{warnings.get(uid, '')}") for uid in uids},
        **{states.owner_uid(pod): states.obstacle(pod, warnings.get(pod["metadata"]["uid"], "")) for pod in pods},
    }
