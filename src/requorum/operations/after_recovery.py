"""Run the inventory's after-recovery hooks, in order, once a recovery or a startup has finished.

Hooks are not steps of the run. By the time they start, the run is journaled as finished and has released its fences, locks
and connections, so whatever happens here is only a warning. Commands always come from the operator's inventory.
"""

import contextlib
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar, cast

from requorum.errors import RequorumError, UsageError
from requorum.hosts import hook_process
from requorum.hosts.connection import Connections
from requorum.inventory import find
from requorum.inventory.hooks import CONTROL_PLANE, LOCAL, Hook
from requorum.inventory.inventory import Inventory
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator, Watch
from requorum.procedures.model import Plan, Step, StepKind
from requorum.reasons import Reason, add_warnings, reasons_of
from requorum.reports.hooks import HookResult, Hooks, HookState
from requorum.reports.power import Startup
from requorum.reports.runs import Recovery
from requorum.run.hooks import environment
from requorum.run.hooks import journal as hooks_journal
from requorum.run.hooks import origin as hooks_origin
from requorum.run.hooks import readiness as hooks_readiness
from requorum.run.state import journal as journals
from requorum.run.state.journal import Journal
from requorum.warning_codes import WarningCode

R = TypeVar("R", Recovery, Startup)
READY_SECONDS = 120.0
"""How long hooks wait for the API servers after a run."""
_ALREADY_WAITED: tuple[WarningCode, ...] = ("apiserver-not-ready", "service-held")
_CODES: dict[HookState, WarningCode] = {"timed-out": "hook-timed-out", "not-run": "hook-not-run"}
_ROW_KIND = cast("StepKind", "hook")
"""Progress shows a hook like a step. It is deliberately no StepKind, so no plan can contain one."""


def finish(report: R, at: HostSelection, operator: Operator, *, planned_now: bool = False) -> R:
    """Run the hooks of the run in ``report``, and add their results and warnings to it. Raises no RequorumError.

    ``planned_now``: this process made the plan from the inventory, so a plan without hooks means that there are none.
    """
    expected, inventory = True, None
    try:
        plan: Plan = journals.load_plan(report.run)
        expected = bool(plan.hooks or hooks_origin.recall(plan.run))
        if plan.kind == "replace member" or not (expected or (at.inventory_path and not planned_now)):
            return report
        inventory = inventory_of(plan, at)
        if not inventory.after_recovery.hooks:
            if hooks_origin.recall(plan.run):
                raise UsageError(f"{inventory.path} no longer lists any")
            if expected:
                at.tell(f"note: the plan lists hooks and {inventory.path} does not, so none are run")
            return report
        waited = plan.power.etcd_only or any(reason.code in _ALREADY_WAITED for reason in reasons_of(report))
        gone = (*plan.powered_off, *journals.load(report.run).left_out)
        done = run(plan, inventory, at, operator, need_all=True, wait=0 if waited else READY_SECONDS, without=gone)
    except (RequorumError, OSError, KeyboardInterrupt) as err:
        if inventory is None and not expected:
            return report
        why = str(err) or "interrupted"
        return add_warnings(
            report, _unfinished(report.run, at, why, needs_inventory=not hooks_origin.recall(report.run))
        )
    return add_warnings(replace(report, hooks=done.hooks), *reasons_of(done))


def finish_all(
    reports: Iterable[R], at: HostSelection, operator: Operator, worlds: Sequence[ClusterAccess] = ()
) -> Iterator[R]:
    """Do :func:`finish` for runs that were planned now, once all of them have ended: their clusters share the API servers.

    The connections of ``worlds`` are closed first.
    """
    waiting: list[R] = []
    try:
        for report in reports:
            if waiting or _plans_hooks(report.run):
                waiting.append(report)
            else:
                yield report
    except (RequorumError, KeyboardInterrupt):
        for report in waiting:
            warning = _unfinished(report.run, at, "another cluster's run did not finish")
            yield add_warnings(report, warning) if _plans_hooks(report.run) else report
        raise
    for world in worlds if waiting else ():
        _disconnect(world.connections)
    for report in waiting:
        yield finish(report, replace(at, cluster="", typed=False), operator, planned_now=True)


def _disconnect(connections: Connections) -> None:
    """Close connections until their next use. A requorum that a hook starts would otherwise wait for them to end."""
    for name in connections.names():
        connections[name].close()


def _plans_hooks(run: str) -> bool:
    try:
        return bool(journals.load_plan(run).hooks)
    except UsageError:
        return hooks_origin.recall(run) is not None


def inventory_of(plan: Plan, at: HostSelection) -> Inventory:
    """Open the inventory with a run's hooks: the one typed with -i, else the one remembered for the run, else the default.

    Raises UsageError if it cannot be read, or if it may belong to another cluster.
    """
    origin = hooks_origin.recall(plan.run)
    named = "" if at.cluster == hosts.ALL else at.cluster
    path = Path(origin.path) if origin and not (at.typed and at.inventory_path) else at.inventory_path
    inventory = find.open_inventory(
        path,
        user=at.user or (origin.user if origin else ""),
        key=at.key or (origin.key if origin else ""),
        cluster=named or (origin.cluster if origin else ""),
    )
    if origin and Path(origin.path).resolve() == inventory.path:
        matches = origin.cluster == inventory.called
    else:
        matches = bool(named) or inventory.cluster == plan.cluster.rpartition("-")[0]
    if not matches:
        raise UsageError(
            f"{inventory.path} describes the cluster {inventory.cluster}, and run {plan.run} is about {plan.cluster}",
            hint="name the run's inventory with -i, or select its cluster with --cluster NAME",
        )
    return inventory


def inherit(inventory: Inventory, earlier: Plan, at: HostSelection) -> Inventory:
    """Give an inventory that was derived from an earlier run's plan the hooks of that run's real inventory."""
    try:
        return replace(inventory, after_recovery=inventory_of(earlier, at).after_recovery)
    except RequorumError as err:
        if hooks_origin.recall(earlier.run):
            at.tell(f"warning: the after-recovery hooks cannot be read, and will not run: {err.message}")
        return inventory


def run(
    plan: Plan,
    inventory: Inventory,
    at: HostSelection,
    operator: Operator,
    *,
    need_all: bool,
    wait: float,
    without: Sequence[str] = (),
    repeat: bool = False,
) -> Hooks:
    """Run the hooks from the first one that has not succeeded (``repeat``: from the first), and stop at a failure.

    Waits up to ``wait`` seconds for one API server, or for all if ``need_all``. Hosts in ``without`` are not contacted.
    Raises RequorumError if the run's journal does not allow hooks.
    """
    if environment.MARKER in os.environ:
        raise UsageError("a hook called requorum, and hooks do not start other hooks")
    hooks = inventory.after_recovery.hooks
    workers = [host for host in inventory.workers if any(hook.run_on == host.name for hook in hooks)]
    addresses = {host.name: host.address for host in (*inventory.hosts, *workers)}
    with hosts.connected(addresses, at, without) as connections:
        journal = journals.load(plan.run, connections, hosts.absent(connections, without))
        _gate_finished(journal)
        hooks_origin.remember(plan.run, inventory)
        pending = (
            number for number, hook in enumerate(hooks) if repeat or not hooks_journal.has_succeeded(journal, hook)
        )
        first = next(pending, len(hooks))
        results = [_without_running(hook, "succeeded-earlier") for hook in hooks[:first]]
        obstacle = ""
        if hooks[first:]:
            with operator.watch() as watch:
                watch.phase(0, 0, f"run {plan.run} is finished; its after-recovery hooks follow")
                readiness = _wait_ready(journal, connections, watch, wait, need_all=need_all)
                runner, obstacle = _Runner(journal, connections, inventory, watch, readiness.ready), readiness.obstacle
                while not obstacle and len(results) < len(hooks):
                    result, obstacle = runner.run(hooks[len(results)])
                    results.append(result)
    left = [_without_running(hook, "not-run") for hook in hooks[len(results) :]]
    report = Hooks(run=plan.run, cluster=plan.cluster, hooks=(*results, *left))
    return add_warnings(report, _warning(report, obstacle, at, len(results) > first)) if obstacle else report


def _gate_finished(journal: Journal) -> None:
    run = journal.plan.run
    if journal.successor:
        raise UsageError(f"run {run} was taken over by {journal.successor}", hint="requorum runs lists the later runs")
    if not journal.state:
        raise UsageError(f"run {run} has not finished", hint=f"requorum resume {run} finishes it and runs its hooks")
    if journal.state != journals.FINISHED:
        raise UsageError(f"run {run} is {journal.state}, so its hooks do not apply")


def _without_running(hook: Hook, state: HookState) -> HookResult:
    return HookResult(name=hook.name, host=hook.run_on, state=state)


def _wait_ready(
    journal: Journal, connections: Connections, watch: Watch, seconds: float, *, need_all: bool
) -> hooks_readiness.Readiness:
    row, deadline = Step(id="hooks/ready", kind=_ROW_KIND, member="", host="cluster"), time.monotonic() + seconds
    watch.step(row, "begins", "until the cluster is ready")
    while True:
        readiness = hooks_readiness.look(journal, connections, need_all=need_all)
        if not readiness.obstacle or watch.interrupted() or time.monotonic() > deadline:
            watch.step(row, "failed" if readiness.obstacle else "done", "" if readiness.obstacle else "ready")
            return readiness
        time.sleep(1)


@dataclass(frozen=True, slots=True)
class _Runner:
    """Runs single hooks. ``ready`` are the hosts whose API server is ready."""

    journal: Journal
    connections: Connections
    inventory: Inventory
    watch: Watch
    ready: Sequence[str]

    def run(self, hook: Hook) -> tuple[HookResult, str]:
        """Run and journal a hook; return its result, and what went wrong if it did not succeed."""
        try:
            if self.watch.interrupted():
                raise RequorumError("interrupted")
            host = self._host(hook)
            hooks_journal.begin(self.journal, hook, host)
        except RequorumError as err:
            return _without_running(hook, "not-run"), f"hook {hook.name} did not run: {err.message}"
        row, began = Step(id=f"hook/{hook.name}", kind=_ROW_KIND, member="", host=hook.name), time.monotonic()
        place = "this machine" if host == LOCAL else host
        self.watch.step(row, "begins", f"on {place}, for at most {hook.seconds} s")
        state, status, output, fault = self._attempt(hook, host)
        result = HookResult(
            name=hook.name,
            host=host,
            state=state,
            status=status,
            seconds=round(time.monotonic() - began, 3),
            output_file=hooks_journal.keep_output(self.journal, hook, output),
        )
        with contextlib.suppress(RequorumError):  # without this line the hook is only run again
            hooks_journal.end(self.journal, hook, state, status)
        self.watch.step(row, "failed" if fault else "done", fault or f"on {place}")
        return result, fault and f"hook {hook.name} on {place} {fault}"

    def _host(self, hook: Hook) -> str:
        """Choose where a hook runs; raises RequorumError if no such host answers."""
        absent = self.journal.absent
        if hook.run_on == CONTROL_PLANE:
            names = [host.name for host in self.inventory.hosts if CONTROL_PLANE in host.roles]
            if usable := [name for name in names if name not in absent]:
                return min(usable, key=lambda name: name not in self.ready)
            raise RequorumError("no control-plane host answers")
        if hook.run_on != LOCAL and hook.run_on in absent:
            raise RequorumError(f"{hook.run_on}: {absent[hook.run_on]}")
        return hook.run_on

    def _attempt(self, hook: Hook, host: str) -> tuple[HookState, int | None, str, str]:
        """Return a hook's state, exit status and output, and a description of its failure."""
        env, interrupted = environment.environment(self.journal, hook.name), self.watch.interrupted
        try:
            if host == LOCAL or self.connections[host].local:
                _disconnect(self.connections)
                path = self.inventory.path
                folder = path if path.is_dir() else path.parent
                env[f"{environment.PREFIX}INVENTORY"] = str(path)
                ended = hook_process.run_here(hook.command, env, str(folder), hook.seconds, interrupted)
            else:
                ended = hook_process.run_on(self.connections[host], hook.command, env, hook.seconds, interrupted)
        except OSError as err:
            return "failed", None, "", f"could not be started: {hook.command[0]}: {err.strerror}"
        except RequorumError as err:
            return "failed", None, "", f"has an unknown outcome, and may run until its timeout: {err.message}"
        if ended.how == "timed-out":
            return ended.how, None, ended.output, f"timed out after {hook.seconds} s"
        if ended.how == "interrupted":
            return ended.how, None, ended.output, "was interrupted"
        if ended.status:
            return "failed", ended.status, ended.output, f"failed with exit status {ended.status}"
        return "succeeded", 0, ended.output, ""


def _warning(report: Hooks, obstacle: str, at: HostSelection, attempted: bool) -> Reason:
    """Describe the first hook that did not succeed, or why none was ``attempted``."""
    if not attempted:
        return _unfinished(report.run, at, obstacle)
    stopped, *later = (hook for hook in report.hooks if hook.state not in ("succeeded", "succeeded-earlier"))
    parts = [obstacle]
    parts += [f"its output is in {stopped.output_file}"] if stopped.output_file else []
    parts += [f"not run after it: {', '.join(hook.name for hook in later)}"] if later else []
    text = "; ".join([*parts, f"to continue with it: {_command(report.run, at)}"])
    return Reason(code=_CODES.get(stopped.state, "hook-failed"), subject=stopped.name, text=text)


def _unfinished(run: str, at: HostSelection, why: str, *, needs_inventory: bool = False) -> Reason:
    command = _command(run, at) + (" -i INVENTORY" if needs_inventory else "")
    return Reason(code="hook-not-run", text=f"after-recovery hooks are left to run: {why}; to run them: {command}")


def _command(run: str, at: HostSelection) -> str:
    return f"requorum hooks {run}" + ("" if at.password is str else " -K")
