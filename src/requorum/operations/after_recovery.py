"""Take a backup and run the inventory's after-recovery hooks, in order, once a recovery or a startup has finished.

Hooks are not steps of the run. They start after the run has finished and released its fences, locks and connections, so
a failed hook only causes a warning. Hook commands always come from the operator's inventory.
"""

import contextlib
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar, cast

from requorum.base import interfaces
from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason, add_warnings, reasons_of
from requorum.base.messages.suggestion import suggest
from requorum.base.messages.warning_codes import WarningCode
from requorum.base.runtime.polling import attempts
from requorum.hosts import hook_process, interrupts
from requorum.hosts.connection import Connections
from requorum.inventory import find
from requorum.inventory.hooks import CONTROL_PLANE, LOCAL, Hook
from requorum.inventory.inventory import Inventory
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator, ProgressObserver
from requorum.operations.support import after_run
from requorum.plans.model import Plan, Step, StepKind
from requorum.reports.hooks import HookResult, Hooks, HookState
from requorum.reports.power import Startup
from requorum.reports.runs import Recovery
from requorum.runs.hooks import journal as hooks_journal
from requorum.runs.hooks import preparation
from requorum.runs.state import journal as journals
from requorum.runs.state.journal import Journal
from requorum.survey.datafiles.files import files_of
from requorum.survey.evidence.backup_order import parse_time

R = TypeVar("R", Recovery, Startup)
READY_SECONDS = 120.0
"""Maximum time to wait for the API servers before running hooks."""
_ALREADY_WAITED: tuple[WarningCode, ...] = ("apiserver-not-ready", "service-held")
_CODES: dict[HookState, WarningCode] = {"timed-out": "hook-timed-out", "not-run": "hook-not-run"}
_ROW_KIND = cast("StepKind", "hook")
"""The step kind shown in a hook's progress row. It is kept out of StepKind so that a plan cannot contain a hook."""


def run_and_report(report: R, at: HostSelection, operator: Operator, *, planned_now: bool = False) -> R:
    """Back up a rebuilt cluster, run the hooks of a finished run, and return ``report`` with the results.

    Set ``planned_now`` if this process created the plan, to avoid reloading an inventory that had no hooks.
    """
    if isinstance(report, Recovery) and (plan := _plan_of(report)) and plan.source:
        if (inventory := after_run.inventory_for(plan, at)) is None:
            after_run.suggest(plan, at)
        elif after_run.is_due(plan, inventory):
            report = replace(report, backup=after_run.back_up(plan, inventory, at))
        report = add_warnings(report, *after_run.record_move(plan, inventory, at))
        if plan.is_drill and (began := parse_time(plan.made)):  # the time includes the interruption
            report = replace(
                report, drill=interfaces.backups.drill_result(report, plan, time.time() - began.timestamp())
            )
    return _run_hooks(report, at, operator, planned_now=planned_now)


def _plan_of(report: Recovery | Startup) -> Plan | None:
    try:
        return journals.load_plan(report.run)
    except UsageError:
        return None


def _run_hooks(report: R, at: HostSelection, operator: Operator, *, planned_now: bool) -> R:
    expected, inventory = True, None
    try:
        plan: Plan = journals.load_plan(report.run)
        expected = bool(plan.hooks or hooks_journal.recall_inventory(plan.run))
        if plan.kind == "replace member" or plan.is_drill or not (expected or (at.inventory_path and not planned_now)):
            return report
        inventory = load_hook_inventory(plan, at)
        if not inventory.after_recovery.hooks:
            if hooks_journal.recall_inventory(plan.run):
                raise UsageError(f"{inventory.path} no longer lists any hooks")
            if expected:
                at.tell(
                    f"note: skipping the plan's hooks because {inventory.path} does not list any after-recovery hooks"
                )
            return report
        interrupts.check()
        waited = plan.power.etcd_only or any(reason.code in _ALREADY_WAITED for reason in reasons_of(report))
        excluded = (*plan.powered_off, *journals.load(report.run).left_out)
        hooks_report = run_pending(
            plan, inventory, at, operator, need_all=True, wait=0 if waited else READY_SECONDS, without=excluded
        )
    except (RequorumError, OSError, KeyboardInterrupt) as err:
        if inventory is None and not expected:
            return report
        cause = str(err) or "interrupted"
        return add_warnings(
            report,
            _pending_warning(report.run, at, cause, needs_inventory=not hooks_journal.recall_inventory(report.run)),
        )
    return add_warnings(replace(report, hooks=hooks_report.hooks), *reasons_of(hooks_report))


def run_and_report_all(
    reports: Iterable[R], at: HostSelection, operator: Operator, worlds: Sequence[ClusterAccess] = ()
) -> Iterator[R]:
    """Like :func:`run_and_report`, for several runs that this process planned. Yield each run's report.

    Backups and hooks start only after all the runs have ended, because the clusters share the API servers. The
    connections in ``worlds`` are closed first.
    """
    waiting: list[R] = []
    try:
        for report in reports:
            if waiting or _has_hooks(report.run) or _to_back_up(report, worlds) or _moved(report):
                waiting.append(report)
            else:
                yield report
    except (RequorumError, KeyboardInterrupt):
        for report in waiting:
            warning = _pending_warning(report.run, at, "a run on another cluster did not finish")
            yield add_warnings(report, warning) if _has_hooks(report.run) else report
        raise
    for access in worlds if waiting else ():
        _disconnect(access.connections)
    for report in waiting:
        if isinstance(report, Recovery) and (due := _to_back_up(report, worlds)):
            plan, access = due
            failed = files_of(access.connections).stores(access.inventory.backups.stores).unavailable
            backup = after_run.back_up(plan, access.inventory, access.where, failed, at_once=True)
            report = replace(report, backup=backup)
        if moved := _moved(report):
            report = add_warnings(report, *after_run.record_move(moved, after_run.inventory_for(moved, at), at))
        yield _run_hooks(report, replace(at, cluster="", typed=False), operator, planned_now=True)


def _moved(report: Recovery | Startup) -> Plan | None:
    """Return the plan of a restore that was declared a move."""
    plan = _plan_of(report) if isinstance(report, Recovery) and report.restore else None
    return plan if plan and plan.restore and plan.restore.purpose == "move" else None


def _to_back_up(report: Recovery | Startup, clusters: Sequence[ClusterAccess]) -> tuple[Plan, ClusterAccess] | None:
    plan = _plan_of(report) if any(access.inventory.backups.stores for access in clusters) else None
    for access in clusters:
        inventory = access.inventory
        if plan and inventory.cluster == plan.cluster.rpartition("-")[0] and after_run.is_due(plan, inventory):
            return plan, access
    return None


def _disconnect(connections: Connections) -> None:
    """Close the host connections so that they cannot block a hook that calls requorum.

    Each connection reopens on its next use.
    """
    for name in connections.names():
        connections[name].close()


def _has_hooks(run: str) -> bool:
    try:
        return bool(journals.load_plan(run).hooks)
    except UsageError:
        return hooks_journal.recall_inventory(run) is not None


def load_hook_inventory(plan: Plan, at: HostSelection) -> Inventory:
    """Load the inventory that defines a run's hooks.

    The order of precedence is the ``-i`` option, the inventory recorded for the run, and the default inventory. Raises
    UsageError if the inventory is unreadable or may belong to another cluster.
    """
    origin = hooks_journal.recall_inventory(plan.run)
    cluster = "" if at.cluster == hosts.ALL else at.cluster
    path = Path(origin.path) if origin and not (at.typed and at.inventory_path) else at.inventory_path
    inventory = find.open_inventory(
        path,
        user=at.user or (origin.user if origin else ""),
        key=at.key or (origin.key if origin else ""),
        cluster=cluster or (origin.cluster if origin else ""),
    )
    if origin and Path(origin.path).resolve() == inventory.path:
        matches = origin.cluster == inventory.cluster_option
    else:
        matches = bool(cluster) or inventory.cluster == plan.cluster.rpartition("-")[0]
    if not matches:
        raise UsageError(
            f"{inventory.path} describes cluster {inventory.cluster}, but run {plan.run} belongs to {plan.cluster}",
            hint="specify the run's inventory with `-i FILE`, or select its cluster with `--cluster NAME`",
        )
    return inventory


def inherit_hooks(inventory: Inventory, earlier: Plan, at: HostSelection) -> Inventory:
    """Return a copy of ``inventory`` with the after-recovery hooks of a previous run.

    ``earlier`` is that run's plan. If the hooks cannot be read, ``inventory`` is returned unchanged.
    """
    try:
        return replace(inventory, after_recovery=load_hook_inventory(earlier, at).after_recovery)
    except RequorumError as err:
        if hooks_journal.recall_inventory(earlier.run):
            at.tell(f"warning: skipping the after-recovery hooks because they cannot be read: {err.message}")
        return inventory


def run_pending(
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
    """Run the inventory's hooks in order from the first one that has not succeeded, and stop if one fails.

    - ``need_all``: require every API server to be ready, instead of at least one
    - ``wait``: maximum seconds to wait for the API servers
    - ``without``: hosts that must not be contacted
    - ``repeat``: also rerun the hooks that have already succeeded

    Raises UsageError if the run is unfinished, rolled back or taken over, or if the caller is itself a hook.
    """
    if preparation.MARKER in os.environ:
        raise UsageError("hooks cannot be run from inside another hook")
    if plan.is_drill:
        raise UsageError(f"run {plan.run} is a drill, and its hooks could act on the original", changed="no hook ran")
    hooks = inventory.after_recovery.hooks
    workers = [host for host in inventory.workers if any(hook.run_on == host.name for hook in hooks)]
    addresses = {host.name: host.address for host in (*inventory.hosts, *workers)}
    with hosts.connect(addresses, at, without) as connections:
        journal = journals.load(plan.run, connections, hosts.unavailable_hosts(connections, without))
        _require_finished(journal)
        hooks_journal.remember_inventory(plan.run, inventory)
        pending = (
            number for number, hook in enumerate(hooks) if repeat or not hooks_journal.has_succeeded(journal, hook)
        )
        first = next(pending, len(hooks))
        results = [_skipped_result(hook, "succeeded-earlier") for hook in hooks[:first]]
        obstacle = ""
        if hooks[first:]:
            with operator.watch() as watch:
                watch.phase(0, 0, f"run {plan.run} has finished; running its after-recovery hooks")
                readiness = _wait_ready(journal, connections, watch, wait, need_all=need_all)
                runner, obstacle = _Runner(journal, connections, inventory, watch, readiness.ready), readiness.obstacle
                while not obstacle and len(results) < len(hooks):
                    result, obstacle = runner.run(hooks[len(results)])
                    results.append(result)
    skipped = [_skipped_result(hook, "not-run") for hook in hooks[len(results) :]]
    report = Hooks(run=plan.run, cluster=plan.cluster, hooks=(*results, *skipped))
    return add_warnings(report, _failure_warning(report, obstacle, at, len(results) > first)) if obstacle else report


def _require_finished(journal: Journal) -> None:
    run = journal.plan.run
    if journal.successor:
        raise UsageError(
            f"run {run} was taken over by {journal.successor}", hint="run `requorum runs` to list the runs"
        )
    if not journal.state:
        raise UsageError(
            f"run {run} has not finished",
            hint=Hint("run ", suggest("resume", run), " to finish the run and execute its hooks"),
        )
    if journal.state != journals.FINISHED:
        raise UsageError(f"cannot run the hooks of run {run}, because the run's state is '{journal.state}'")


def _skipped_result(hook: Hook, state: HookState) -> HookResult:
    return HookResult(name=hook.name, host=hook.run_on, state=state)


def _wait_ready(
    journal: Journal, connections: Connections, watch: ProgressObserver, seconds: float, *, need_all: bool
) -> preparation.Readiness:
    row = Step(id="hooks/ready", kind=_ROW_KIND, member="", host="cluster")
    watch.step(row, "begins", "waiting for the cluster to become ready")
    for _ in attempts(seconds, 1):
        readiness = preparation.probe(journal, connections, need_all=need_all)
        if not readiness.obstacle or watch.interrupted():
            break
    watch.step(row, "failed" if readiness.obstacle else "done", "" if readiness.obstacle else "ready")
    return readiness


@dataclass(frozen=True, slots=True)
class _Runner:
    """An executor for individual hooks. ``ready`` lists the hosts whose API server is ready."""

    journal: Journal
    connections: Connections
    inventory: Inventory
    watch: ProgressObserver
    ready: Sequence[str]

    def run(self, hook: Hook) -> tuple[HookResult, str]:
        """Run a hook and record it in the journal. Return its result and an error message, which is empty on success."""
        try:
            if self.watch.interrupted():
                raise RequorumError("interrupted")
            host = self._host(hook)
            hooks_journal.begin(self.journal, hook, host)
        except RequorumError as err:
            return _skipped_result(hook, "not-run"), f"hook {hook.name} did not run: {err.message}"
        row, start = Step(id=f"hook/{hook.name}", kind=_ROW_KIND, member="", host=hook.name), time.monotonic()
        place = "this machine" if host == LOCAL else host
        self.watch.step(row, "begins", f"on {place} (timeout {hook.seconds} s)")
        state, status, output, failure = self._attempt(hook, host)
        result = HookResult(
            name=hook.name,
            host=host,
            state=state,
            status=status,
            seconds=round(time.monotonic() - start, 3),
            output_file=hooks_journal.save_output(self.journal, hook, output),
        )
        with contextlib.suppress(RequorumError):  # at worst, a missing record makes the hook run again
            hooks_journal.end(self.journal, hook, state, status)
        self.watch.step(row, "failed" if failure else "done", failure or f"on {place}")
        return result, failure and f"hook {hook.name} on {place} {failure}"

    def _host(self, hook: Hook) -> str:
        """Choose the host on which to run a hook. Raises RequorumError if no suitable host is reachable."""
        absent = self.journal.absent
        if hook.run_on == CONTROL_PLANE:
            names = [host.name for host in self.inventory.hosts if CONTROL_PLANE in host.roles]
            if usable := [name for name in names if name not in absent]:
                return min(usable, key=lambda name: name not in self.ready)
            raise RequorumError("no control-plane host is reachable")
        if hook.run_on != LOCAL and hook.run_on in absent:
            raise RequorumError(f"{hook.run_on}: {absent[hook.run_on]}")
        return hook.run_on

    def _attempt(self, hook: Hook, host: str) -> tuple[HookState, int | None, str, str]:
        """Execute a hook, and return its state, exit status, output and error message."""
        env, interrupted = preparation.environment(self.journal, hook.name), self.watch.interrupted
        try:
            if host == LOCAL or self.connections[host].local:
                _disconnect(self.connections)
                path = self.inventory.path
                directory = path if path.is_dir() else path.parent
                env[f"{preparation.PREFIX}INVENTORY"] = str(path)
                outcome = hook_process.run_locally(hook.command, env, str(directory), hook.seconds, interrupted)
            else:
                outcome = hook_process.run_on_host(self.connections[host], hook.command, env, hook.seconds, interrupted)
        except OSError as err:
            return "failed", None, "", f"could not be started: {hook.command[0]}: {err.strerror}"
        except RequorumError as err:
            return (
                "failed",
                None,
                "",
                f"did not report a result ({err.message}); the hook may keep running until it times out",
            )
        if outcome.how == "timed-out":
            return outcome.how, None, outcome.output, f"timed out after {hook.seconds} s"
        if outcome.how == "interrupted":
            return outcome.how, None, outcome.output, "was interrupted"
        if outcome.status:
            return "failed", outcome.status, outcome.output, f"failed with exit status {outcome.status}"
        return "succeeded", 0, outcome.output, ""


def _failure_warning(report: Hooks, obstacle: str, selection: HostSelection, attempted: bool) -> Reason:
    """Return a warning about the first unsuccessful hook, or about why no hook was attempted."""
    if not attempted:
        return _pending_warning(report.run, selection, obstacle)
    stopped, *later = (hook for hook in report.hooks if hook.state not in ("succeeded", "succeeded-earlier"))
    parts = [obstacle]
    parts += [f"see {stopped.output_file} for the output"] if stopped.output_file else []
    parts += [f"skipped hooks: {', '.join(hook.name for hook in later)}"] if later else []
    text = "; ".join([*parts, f"run `{_hooks_command(report.run, selection)}` to continue from hook {stopped.name}"])
    return Reason(code=_CODES.get(stopped.state, "hook-failed"), subject=stopped.name, text=text)


def _pending_warning(run: str, selection: HostSelection, cause: str, *, needs_inventory: bool = False) -> Reason:
    command = _hooks_command(run, selection) + (" -i INVENTORY" if needs_inventory else "")
    return Reason(
        code="hook-not-run", text=f"after-recovery hooks are still pending: {cause}; use `{command}` to run them"
    )


def _hooks_command(run: str, selection: HostSelection) -> str:
    return f"requorum hooks {run}" + ("" if selection.password is str else " -K")
