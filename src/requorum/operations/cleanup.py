"""Delete what runs have kept: one run's, or that of every run of a cluster.

Only this module and :mod:`requorum.operations.cleanup_remains` delete old data.
"""

import contextlib
import datetime
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum import shellwords
from requorum.deployments import kinds
from requorum.deployments.run_names import is_power_run
from requorum.errors import Refused, RequorumError, Unreachable, UsageError
from requorum.evidence.model import Survey
from requorum.hosts.system import cleanup, files
from requorum.operations import cleanup_remains, hosts, records, recover, run_hosts
from requorum.operations import survey as surveys
from requorum.operations.blockers import age
from requorum.operations.cleanup_remains import NOT_REMOVED, Remains
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.procedures import recover as procedures_recover
from requorum.procedures.model import Plan, snap_work_of, trees_of, wal_work_of, work_of
from requorum.procedures.names import of_plans
from requorum.reports.runs import Cleaned, Cleanup, NotCleaned, Refusal
from requorum.run.engine import hints, newer_data, rollback, superseded
from requorum.run.engine.newer_data import NewerData
from requorum.run.history import data_extent, run_order
from requorum.run.history.data_extent import Holding
from requorum.run.state import journal as journals
from requorum.run.state import lock, takeover
from requorum.run.state.journal import Journal
from requorum.run.steps.common import pin_images
from requorum.run.support import leftover_fences, mirrors
from requorum.run.support.context import Context
from requorum.shellwords import quote
from requorum.survey import gather

FLAG = "--delete-newer-data"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Options:
    without: Sequence[str]
    delete_newer_data: bool
    take_over: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class _Approved:
    """A run that has passed every gate. ``abandoned``: it never ended, and something later has superseded it."""

    context: Context
    without: tuple[str, ...]
    newer: NewerData | None
    abandoned: bool

    @property
    def rolled_back(self) -> bool:
        return not self.abandoned and self.context.journal.state in (journals.ROLLED_BACK, journals.ROLLING_BACK)


def clean_up(
    run: str,
    at: HostSelection,
    operator: Operator,
    *,
    without: Sequence[str] = (),
    delete_newer_data: bool = False,
    take_over: bool = False,
) -> Cleaned:
    """Delete what a finished or rolled back run set aside, and its snapshots, except on the hosts ``without``. Irreversible.

    Raises Refused (``newer-data``) if the cluster lacks or may lack some of that data, unless ``delete_newer_data``.
    ``take_over``: the process that left the lock of a superseded, unfinished run is certainly gone.
    """
    options = _Options(without=without, delete_newer_data=delete_newer_data, take_over=take_over)
    try:
        return _clean_up_known(run, at, operator, options)
    except (Refused, UsageError) as err:
        if journals.known_here(run):
            may_have_remains = err.code == "run-unfinished"  # another machine may have finished it
        else:
            may_have_remains = run_hosts.has_inventory(at) or records.closed_plan(run) is not None
        if not may_have_remains:
            raise
        if cleaned := _clean_up_remains(run, at, operator, options):
            return cleaned
        raise


def _clean_up_remains(run: str, at: HostSelection, operator: Operator, options: _Options) -> Cleaned | None:
    """Clean up on hosts that missed an earlier cleanup of the run. Return None if there are none."""
    known = journals.known_here(run)
    plan = journals.load_plan(run) if known else records.closed_plan(run)
    with run_hosts.world_of(plan, at, options.without) if plan else hosts.opened(at, options.without) as world:
        remains = None
        with contextlib.suppress(Unreachable):
            remains = cleanup_remains.find(run, world, options.without)
        if remains is None or (known and remains.blockers.is_holding(run)):
            return None  # this machine can still resume that run, or roll it back
        _gate_remains(remains, options)
        also = (plan.cluster,) if plan else ()
        operator.gate("\n".join(_announcement_of_remains(remains)), remains.cluster, also=also)
        return cleanup_remains.delete(remains if operator.yes else _remains_again(remains, options))


def _gate_remains(remains: Remains, options: _Options) -> Remains:
    cleanup_remains.gate(remains)
    if remains.newer is not None and not options.delete_newer_data:
        raise Refused(
            f"run {remains.run} keeps data that the cluster may lack, in {_where(remains.newer)}: {remains.newer.why}",
            code="newer-data",
            changed=NOT_REMOVED,
            hint=f"to delete it anyway: {_command(remains.run, options.without)} {FLAG}",
        )
    return remains


def _remains_again(before: Remains, options: _Options) -> Remains:
    """Repeat the gates after a question."""
    now = cleanup_remains.find(before.run, before.blockers.world, options.without)
    if now is None or now.hosts != before.hosts or (now.newer is not None and before.newer is None):
        raise _changed_since(before.run)
    return _gate_remains(now, options)


def _clean_up_known(run: str, at: HostSelection, operator: Operator, options: _Options) -> Cleaned:
    with recover.opened(run, at, options.without) as journal:
        context = run_hosts.context_of(journal, at)
        current = data_extent.current(context, verify=True)
        approved = _approve(context, current, options)
        name = data_extent.current_name(context.plan, current)
        operator.gate("\n".join(_announcement(approved)), name, also=(context.plan.cluster,))
        return _delete(approved if operator.yes else _approve_again(approved, options), options)


def clean_up_all(
    at: HostSelection,
    operator: Operator,
    *,
    older_than: float = 0.0,
    without: Sequence[str] = (),
    delete_newer_data: bool = False,
    take_over: bool = False,
) -> Cleanup:
    """Clean up every run of a cluster whose last activity was ``older_than`` seconds ago or more, after one confirmation.

    Runs are found on the hosts and on this machine. One that cannot be cleaned up is reported, and does not stop the others.
    """
    options = _Options(without=without, delete_newer_data=delete_newer_data, take_over=take_over)
    local = _local_plans()
    opening = (
        hosts.opened(at, without) if run_hosts.has_inventory(at) else run_hosts.world_of(_newest(local), at, without)
    )
    with opening as world:
        gone = _hosts_named(world, local, without)
        judged = surveys.judged(surveys.survey_hosts(world, (), gone, in_full=False))
        name, absent = judged.verdict.cluster, hosts.absent(world.connections, gone)
        approved, remains, skipped, too_new = [], [], [], []
        for run in _runs_of(world, judged.survey, local, absent):
            try:
                if not journals.known_here(run) and (found := cleanup_remains.in_survey(run, world, judged, gone)):
                    if older_than and (age(run) or 0) < older_than:
                        too_new.append(run)
                    else:
                        remains.append(_gate_remains(found, options))
                    continue
                journal = _open(run, world, absent)
                if older_than and _age(journal) < older_than:
                    too_new.append(run)
                    continue
                context = run_hosts.context_of(journal, at)
                own = replace(options, without=[host for host in gone if host in journal.absent])
                approved.append(_approve(context, _current(context), own))
            except (RequorumError, OSError) as err:
                skipped.append(NotCleaned(run=run, refusal=Refusal.of(err)))
        cleaned = []
        if approved or remains:
            operator.gate(_announcement_of_all(name, approved, remains, skipped), name)
        for found in remains:  # first: the journals of later runs may be what proves that this data is not newer
            try:
                cleaned.append(cleanup_remains.delete(found if operator.yes else _remains_again(found, options)))
            except (RequorumError, OSError) as err:
                skipped.append(NotCleaned(run=found.run, refusal=Refusal.of(err)))
        for each in approved:
            try:
                own = replace(options, without=each.without)
                cleaned.append(_delete(each if operator.yes else _approve_again(each, own), own))
            except (RequorumError, OSError) as err:
                skipped.append(NotCleaned(run=each.context.plan.run, refusal=Refusal.of(err)))
        return Cleanup(cluster=name, cleaned=tuple(cleaned), skipped=tuple(skipped), too_new=tuple(too_new))


def _local_plans() -> list[Plan]:
    return [journal.plan for journal in journals.all_runs()[0]]


def _newest(plans: Sequence[Plan]) -> Plan:
    """Return the plan whose hosts stand in for an inventory; raises UsageError unless all plans are of one cluster."""
    if plans:
        newest = run_order.newest_first(plans)[0]
        if all(_disks_of(plan) & _disks_of(newest) for plan in plans):
            return newest
    known = "runs of several clusters" if plans else "no runs"
    raise UsageError(f"no inventory was named, and this machine has {known}", hint="name the cluster with -i FILE")


def _disks_of(plan: Plan) -> set[tuple[str, str, str]]:
    return {(member.host, plan.host(member.host).address.host, member.place.data_dir) for member in plan.members}


def _hosts_named(world: ClusterAccess, plans: Sequence[Plan], names: Sequence[str]) -> list[str]:
    known = of_plans(plans, {host.name: host.member for host in world.inventory.hosts})
    return [known.host(name, "--without") for name in names]


def _runs_of(world: ClusterAccess, survey: Survey, local: Sequence[Plan], absent: dict[str, str]) -> list[str]:
    """Return the runs on the cluster's hosts, and those on this machine that are about the same disks."""
    addresses = {host.name: host.address.host for host in world.inventory.hosts}
    disks = {
        (member.host, addresses[member.host], member.layout.data_dir) for member in survey.members if member.layout
    }
    reachable = replace(world.inventory, hosts=tuple(host for host in world.inventory.hosts if host.name not in absent))
    on_hosts = [run["run"] for run in takeover.known(reachable, world.connections)]
    return sorted({*on_hosts, *(plan.run for plan in local if _disks_of(plan) & disks)})


def _open(run: str, world: ClusterAccess, absent: dict[str, str]) -> Journal:
    if not journals.known_here(run):
        takeover.fetch(run, world.inventory, world.connections, world.programs.folder if world.programs else "")
    plan = journals.load_plan(run)
    names = {*(host.name for host in plan.hosts), *(member.host for member in plan.members)}
    missing = dict.fromkeys(names - set(world.connections.names()), "it is not in the inventory")
    return journals.of_plan(
        plan, world.connections, {host: why for host, why in absent.items() if host in names} | missing
    )


def _age(journal: Journal) -> float:
    """Return the seconds since a run's last activity; 0 if its time cannot be read."""
    try:
        last = datetime.datetime.fromisoformat(max(journal.last_sign, journal.plan.made))
        return (datetime.datetime.now(datetime.UTC) - last).total_seconds()
    except (ValueError, TypeError):
        return 0.0


def _current(context: Context) -> list[Holding]:
    """Most runs of a bulk cleanup are shutdowns that keep no data, and need no look at the members."""
    return (
        [] if context.plan.switches and not newer_data.kept_data(context) else data_extent.current(context, verify=True)
    )


def _approve(context: Context, current: Sequence[Holding], options: _Options) -> _Approved:
    """Pass a run through every gate, or raise why it cannot be cleaned up. Changes nothing."""
    journal = context.journal
    without = recover.hosts_named(journal.plan, options.without)
    later = run_order.later_runs(journal) if current else []
    abandoned = _gate_state(context, without, current, later)
    _gate_absent(journal, without)
    if not abandoned:
        _gate_services(context)
    _gate_members(context, abandoned=abandoned, take_over=options.take_over)
    approved = _Approved(context=context, without=without, newer=None, abandoned=abandoned)
    if approved.rolled_back:
        _gate_old_data(context)
    found = newer_data.find(context, current, later)
    if found is not None and not options.delete_newer_data:
        raise _newer_refusal(approved, found)
    return replace(approved, newer=found)


def _approve_again(approved: _Approved, options: _Options) -> _Approved:
    """Repeat the gates after a question: somebody may have rolled the run back while it was on the screen."""
    before = approved.context.journal
    context = replace(approved.context, journal=journals.load(before.plan.run, before.connections, before.absent))
    now = _approve(context, _current(context), options)
    if context.journal.state != before.state or (now.newer is not None and approved.newer is None):
        raise _changed_since(before.plan.run)
    return now


def _changed_since(run: str) -> Refused:
    return Refused(
        f"run {run} or its cluster has changed since the question was asked",
        code="not-confirmed",
        changed=NOT_REMOVED,
        hint="rerun this command",
    )


def _gate_state(
    context: Context, without: Sequence[str], current: Sequence[Holding], later: Sequence[run_order.LaterRun]
) -> bool:
    """Refuse a run that can still be resumed or rolled back. Return whether it is unfinished, but superseded on every host."""
    journal, run = context.journal, context.plan.run
    left = [member.host for member in rollback.open_members(journal)]
    if journal.state in (journals.FINISHED, journals.ROLLED_BACK):
        return False
    if journal.state == journals.ROLLING_BACK and set(left) <= set(without):
        return False
    found = None if context.plan.switches else superseded.by_run(context, later) or superseded.by_data(context, current)
    if found is not None and not found.rest:
        return True
    hint = hints.hint(journal) if found is None else superseded.refusal(run, found).hint
    if found is None and records.is_partly_back(journal):
        hint += f"; if {', '.join(left)} is gone for good: {_command(run, left)}"
    raise Refused(f"run {run} is {records.state_of(journal)}", code="run-unfinished", changed=NOT_REMOVED, hint=hint)


def _gate_absent(journal: Journal, without: Sequence[str]) -> None:
    silent = {name: why for name, why in journal.absent.items() if name not in without}
    if silent:
        raise Unreachable(
            "; ".join(f"{name}: {why}" for name, why in silent.items()),
            changed=NOT_REMOVED,
            hint=f"rerun this command when it is back; if it is gone for good: {_command(journal.plan.run, [*journal.absent])}",
        )


def _gate_members(context: Context, *, abandoned: bool, take_over: bool) -> None:
    """Refuse while a member is fenced by this run, or locked by any. An abandoned run's own lock goes with it."""
    journal, run = context.journal, context.plan.run
    for member in data_extent.reachable(context):
        host = context.host(member)
        if kinds.of(member.deployment).fenced_by(host, member.deployment) == run:
            raise Refused(
                f"{member.name} is still fenced by this run ({member.why or 'left behind'})",
                code="member-fenced",
                hint=hints.hint(journal)
                if journal.plan.switches
                else "its disk may be all there is: replace the member, or roll back, before cleaning up",
            )
        held = lock.read(host, member)
        if abandoned and held.get("run") == run:
            lock.gate_take(host, member, run, take_over=take_over, command="cleanup")
        elif held and not (is_power_run(held["run"]) and lock.abandoned(host, member, held)):
            quoted = quote(str(held.get("run")))
            raise Refused(
                f"{member.name} is locked by run {quoted}",
                code="other-run-active",
                hint="requorum fence --lift removes the lock; then rerun this command"
                if held["run"] == run and member.host in journal.left_out
                else f"requorum resume {quoted}, or requorum rollback {quoted}",
            )


def _gate_services(context: Context) -> None:
    """Refuse while a host that was left out still has this run's fences: only its journal shows that they may be lifted."""
    journal = context.journal
    if journal.plan.switches:
        return  # a startup lifts those fences without the journal
    for host in journal.plan.hosts:
        if host.name in journal.left_out and host.name not in journal.absent and (host.services or host.pods):
            connection = context.connections[host.name]
            if leftover_fences.runs_fencing(
                [*gather.services_of(connection), *gather.pods_of(connection)], journal.plan.run.__eq__
            ):
                raise Refused(
                    f"kubelet or the control plane on {host.name} is still fenced by this run",
                    code="member-fenced",
                    changed=NOT_REMOVED,
                    hint="requorum fence --lift starts them again; then rerun this command",
                )


def _gate_old_data(context: Context) -> None:
    """What is left of a rollback may be all there is: refuse to remove old data that was not put back."""
    for member in data_extent.reachable(context):
        for folder, _ in trees_of(member, context.plan.run, "old"):
            if context.host(member).call(files.names_in, Path(folder)):
                raise Refused(
                    f"{folder} still holds {member.name}'s old data, although the run was rolled back",
                    code="old-data-left",
                    changed=NOT_REMOVED,
                    hint="look at it: put it back by hand, or move it to where you want it, then type the command again",
                )


def _newer_refusal(approved: _Approved, found: NewerData) -> Refused:
    run = approved.context.plan.run
    hint = f"to delete it anyway: {_command(run, approved.without)} {FLAG}"
    if approved.rolled_back and any(Path(place.path).name == data_extent.ROLLED_BACK for place in found.locations):
        hint = f"to bring it back: requorum rollback {run} --undo; {hint}"
    return Refused(
        f"run {run} keeps data that the cluster may lack, in {_where(found)}: {found.why}",
        code="newer-data",
        changed=NOT_REMOVED,
        hint=hint,
    )


def _command(run: str, without: Sequence[str]) -> str:
    return shellwords.requorum("cleanup", run, *(word for host in without for word in ("--without", host)))


def _where(found: NewerData) -> str:
    return ", ".join(map(str, found.locations))


def _announcement(approved: _Approved) -> list[str]:
    plan = approved.context.plan
    what = "the data that it had restored" if approved.rolled_back else "the old data"
    what = "its directories on the hosts" if plan.switches else what
    return [f"Run {plan.run}: this permanently deletes {what} and the run's snapshots.", *_may_lack(approved.newer)]


def _announcement_of_remains(remains: Remains) -> list[str]:
    text = f"Run {remains.run}: this permanently deletes its remaining files on {', '.join(remains.hosts)}."
    return [text, *_may_lack(remains.newer)]


def _may_lack(found: NewerData | None) -> list[str]:
    if found is None:
        return []
    return [f"  The cluster may lack some of it: {found.why}.", *(f"    {place}" for place in found.locations)]


def _announcement_of_all(
    cluster: str, approved: Sequence[_Approved], remains: Sequence[Remains], skipped: Sequence[NotCleaned]
) -> str:
    count = len(approved) + len(remains)
    lines = [f"Cleaning up {count} of {count + len(skipped)} selected runs of {cluster}."]
    lines += [line for each in remains for line in _announcement_of_remains(each)]
    lines += [line for each in approved for line in _announcement(each)]
    lines += [f"Run {each.run} stays: {each.refusal.message}" for each in skipped]
    return "\n".join(lines)


def _delete(approved: _Approved, options: _Options) -> Cleaned:
    context = approved.context
    journal, plan = context.journal, context.plan
    if not (journal.folder / "plan.json").exists():
        raise UsageError(f"there is no run {plan.run} here")
    if approved.abandoned:
        _release(context, take_over=options.take_over)
    if journal.state == journals.FINISHED and not plan.switches:
        run_order.mark_earlier_runs(journal)
    for host in procedures_recover.with_images(plan):
        if host.name not in journal.absent:
            pin_images.unpin(context.connections[host.name], plan.run)
    kept = _remove(context)
    mirrors.remove(plan)
    records.close(journal)
    return Cleaned(
        run=plan.run, rolled_back=approved.rolled_back, kept=kept, left=approved.without, newer=approved.newer
    )


def _release(context: Context, *, take_over: bool) -> None:
    """Remove an abandoned run's locks, and its fences of kubelet and the control plane: no rollback will do it."""
    run = context.plan.run
    locked = [
        member for member in data_extent.reachable(context) if lock.read(context.host(member), member).get("run") == run
    ]
    for member in locked:
        lock.take(context.host(member), member, run, context.epoch, take_over=take_over, command="cleanup")
    for host in context.plan.hosts:
        if host.name not in context.journal.absent and (host.services or host.pods):
            leftover_fences.release(context.connections[host.name], run.__eq__)
    for member in locked:
        lock.release(context.host(member), member, run)


def _remove(context: Context) -> tuple[str, ...]:
    """Remove the run's directories. Return the files that stay, as ``HOST: PATH``."""
    kept, run = [], context.plan.run
    for member in data_extent.reachable(context):
        host, dirs = context.host(member), (Path(member.place.data_dir), Path(member.place.wal_dir))
        for folder in dict.fromkeys(place_of(member, run) for place_of in (work_of, snap_work_of, wal_work_of)):
            kept += [f"{member.host}: {path}" for path in host.call(cleanup.remove_run, Path(folder), *dirs)]
            host.call(files.remove_made, Path(folder).parent / lock.BUSY)
            host.call(files.remove_if_empty, Path(folder).parent)
        kinds.of(member.deployment).remove_set_aside(host, member.deployment, run)
    return tuple(kept)
