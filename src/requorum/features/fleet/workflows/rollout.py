"""Run approved plans in order, without overlap on shared hosts, until two fail in a row."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from requorum.base import errors
from requorum.base.errors import RequorumError
from requorum.features.fleet import plans, results
from requorum.features.fleet.engine import Scope, Task
from requorum.features.fleet.model import Cluster, key_of
from requorum.features.fleet.plans import SavedPlan
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.workflows import batches

MAX_FAILURES_IN_A_ROW = 2


@dataclass(frozen=True, slots=True)
class Candidate:
    """A cluster and its saved plan."""

    cluster: Cluster
    saved: SavedPlan

    def overlaps(self, other: "Candidate") -> bool:
        """Return whether two recoveries would use the same host or file."""
        return not set(self.saved.proposal.resources).isdisjoint(other.saved.proposal.resources)


def in_progress(scope: Scope) -> dict[str, Candidate]:
    """Return the recoveries that the engine is running in the whole fleet, by cluster name."""
    running = scope.engine.running()
    return {
        cluster.name: Candidate(cluster, saved)
        for cluster in scope.fleet.clusters
        if ("recover", key_of(cluster.name)) in running and (saved := plans.load(scope.engine.records, cluster.name))
    }


@dataclass(slots=True, kw_only=True)
class Rollout:
    """The recoveries of one command. After :meth:`run`, ``pending`` holds those that were not started."""

    scope: Scope
    pending: list[Candidate]
    wait: float
    outcomes: list[ClusterResult] = field(default_factory=list)
    failures: int = 0
    interrupted: bool = False
    _active: dict[str, tuple[Candidate, Task]] = field(default_factory=dict)

    @property
    def halted(self) -> bool:
        """Whether too many recoveries have failed. A later success of one that was running does not undo this."""
        return self.failures >= MAX_FAILURES_IN_A_ROW

    def run(self) -> None:
        """Run the pending recoveries. An interrupt ends the rollout and is not raised, as hosts may have changed."""
        engine, progress = self.scope.engine, self.scope.progress
        user = engine.user()
        progress.begin("recover", len(self.pending))
        try:
            while self.pending and not self.halted:  # recoveries that overlapped get another round
                for result in engine.run(self._tasks(user), progress.working):
                    self._record(result)
        except KeyboardInterrupt:
            self._abandon(RequorumError("the command was interrupted"))
        except RequorumError as err:
            if not (self._active or self.outcomes):
                raise
            self._abandon(err)
        finally:
            progress.end()

    def _tasks(self, user: str) -> Iterator[Task]:
        batch = batches.new().id
        while not self.halted and (candidate := next(filter(self._can_start, self.pending), None)):
            task = Task(operation="recover", cluster=candidate.cluster, batch=batch, wait=self.wait)
            try:
                task = self._approved(task, candidate, user)
            except RequorumError as err:
                self.pending.remove(candidate)
                self._record(
                    replace(results.from_error(task, err), next_args=candidate.saved.command(task.cluster.name))
                )
                continue
            self._active[task.cluster.name] = candidate, task
            self.pending.remove(candidate)
            yield task

    def _can_start(self, candidate: Candidate) -> bool:
        return not any(candidate.overlaps(other) for other, _ in self._active.values())

    def _approved(self, task: Task, candidate: Candidate, user: str) -> Task:
        """Log the approval and add it to the task. If an earlier command's task is still running, return that one."""
        records, name, running = self.scope.engine.records, task.cluster.name, in_progress(self.scope)
        last = results.load(records, "recover", name)
        if last and last.approval and last.approval.digest == candidate.saved.digest:
            if name in running:
                return replace(task, batch=last.batch, approval=last.approval)
            if last.state == "recovered":  # it finished during this command; the task only confirms that it is still up
                return replace(task, approval=last.approval)
        own = {name, *(result.cluster for result in self.outcomes)}
        if others := [key for key, other in running.items() if key not in own and candidate.overlaps(other)]:
            raise errors.Locked(
                f"{', '.join(others)} is being recovered on the same hosts",
                changed="nothing was changed",
                hint="wait for that recovery to finish",
            )
        return replace(task, approval=plans.approve(records, name, candidate.saved.digest, user))

    def _record(self, result: ClusterResult) -> None:
        self._active.pop(result.cluster, None)
        self.outcomes.append(result)
        if result.exit_code not in (errors.DONE, errors.DONE_WITH_WARNINGS):
            self.failures += 1
        elif result.state == "recovered" and not self.halted:
            self.failures = 0
        self.scope.progress.finished(result)

    def _abandon(self, cause: RequorumError) -> None:
        """Give a result to each recovery that this command can no longer follow."""
        self.interrupted = True
        self.scope.progress.note(cause.message)
        error = errors.StoppedMidway(f"the recovery may still be running: {cause.message}", hint=cause.advice)
        for name, (candidate, task) in self._active.items():
            if self._never_began(task):
                self.pending.append(candidate)
            else:
                self.outcomes.append(replace(results.from_error(task, error), next_args=candidate.saved.command(name)))

    def _never_began(self, task: Task) -> bool:
        """Return whether a task is known to have ended without a record, which it writes before it changes anything."""
        try:
            running = ("recover", key_of(task.cluster.name)) in self.scope.engine.running()
            last = results.load(self.scope.engine.records, "recover", task.cluster.name)
        except RequorumError:
            return False
        return not running and (last is None or (last.state == "recovered" and last.batch != task.batch))
