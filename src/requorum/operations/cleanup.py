"""Delete the set-aside data and snapshots of one run, or of all runs of a cluster.

Only this module and :mod:`requorum.operations.cleanup_remains` delete old data.
"""

import contextlib
import datetime
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import Refused, RequorumError, Unreachable, UsageError
from requorum.base.messages import display_names
from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.base.shell.shellwords import quote, repeated
from requorum.deployments import kinds
from requorum.deployments.controlplane import components
from requorum.deployments.run_names import is_power_run
from requorum.hosts.system import cleanup, files
from requorum.operations import cleanup_remains, hosts, recover
from requorum.operations import survey as surveys
from requorum.operations.cleanup_remains import NOT_REMOVED, Remains
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.operations.operator import Operator
from requorum.operations.support import records, run_hosts
from requorum.operations.support.blockers import run_age
from requorum.plans import recover as recovery_plans
from requorum.plans.model import Plan, snap_work_dir_of, stored_trees, wal_work_dir_of, work_dir_of
from requorum.plans.names import from_plans
from requorum.reports.runs import Cleaned, Cleanup, NotCleaned, Refusal
from requorum.runs.engine import hints, newer_data, rollback, superseded
from requorum.runs.engine.newer_data import NewerData
from requorum.runs.history import data_extent, run_order
from requorum.runs.history.data_extent import DataExtent
from requorum.runs.state import journal as journals
from requorum.runs.state import lock, takeover
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import pin_images, put_back_keys
from requorum.runs.steps.repair import change_address, renew_certificates, repair_files
from requorum.runs.support import leftover_fences, mirrors, other_clusters, stored_sources
from requorum.runs.support.context import Context
from requorum.survey.evidence.model import Survey

__all__ = ["DELETE_NEWER_FLAG", "clean_up", "clean_up_all"]

DELETE_NEWER_FLAG = "--delete-newer-data"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Options:
    without: Sequence[str]
    delete_newer_data: bool
    take_over: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class _Approved:
    """A run that is safe to clean up.

    ``abandoned`` is true if the run never finished, and a later run or newer data has superseded it.
    """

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
    """Permanently delete the set-aside data and snapshots of a finished or rolled-back run.

    - ``without``: hosts to skip
    - ``delete_newer_data``: delete the data even if it may contain writes that the cluster lacks
    - ``take_over``: take over the lock of a superseded, unfinished run whose process is known to be dead

    Raises Refused if a safety check fails; the code is ``newer-data`` if writes could be lost. Raises Unreachable if a
    required host does not respond, and UsageError if the run is unknown.
    """
    options = _Options(without=without, delete_newer_data=delete_newer_data, take_over=take_over)
    try:
        return _clean_up_known(run, at, operator, options)
    except (Refused, UsageError) as err:
        if journals.exists_locally(run):
            may_have_remains = err.code == "run-unfinished"  # another machine may have finished it
        else:
            may_have_remains = run_hosts.has_inventory(at) or records.archived_plan(run) is not None
        if not may_have_remains:
            raise
        if cleaned := _clean_up_remains(run, at, operator, options):
            return cleaned
        raise


def _clean_up_remains(run: str, selection: HostSelection, operator: Operator, options: _Options) -> Cleaned | None:
    """Delete a run's files from the hosts that missed its earlier cleanup. Return None if no such host is found."""
    known = journals.exists_locally(run)
    plan = journals.load_plan(run) if known else records.archived_plan(run)
    with (
        run_hosts.open_plan_cluster(plan, selection, options.without)
        if plan
        else hosts.open_cluster(selection, options.without) as access
    ):
        remains = None
        with contextlib.suppress(Unreachable):
            remains = cleanup_remains.find(run, access, options.without)
        if remains is None or (known and remains.blockers.is_holding(run)):
            return None  # this machine can still resume that run, or roll it back
        _approve_remains(remains, options)
        old_names = (plan.cluster,) if plan else ()
        operator.gate("\n".join(_remains_prompt_lines(remains)), remains.cluster, also=old_names)
        return cleanup_remains.delete(remains if operator.yes else _recheck_remains(remains, options))


def _approve_remains(remains: Remains, options: _Options) -> Remains:
    cleanup_remains.require_deletable(remains)
    if remains.newer is not None and not options.delete_newer_data:
        raise Refused(
            f"the data that run {remains.run} left in {_format_locations(remains.newer)} may be missing from "
            f"the cluster: {remains.newer.why}",
            code="newer-data",
            changed=NOT_REMOVED,
            hint=Hint(
                "run ",
                _cleanup_command(remains.run, options.without).with_options(DELETE_NEWER_FLAG),
                " to delete the data anyway",
            ),
        )
    return remains


def _recheck_remains(before: Remains, options: _Options) -> Remains:
    """Repeat the safety checks, because the cluster may have changed while the confirmation prompt was open."""
    rechecked = cleanup_remains.find(before.run, before.blockers.world, options.without)
    if rechecked is None or rechecked.hosts != before.hosts or (rechecked.newer is not None and before.newer is None):
        raise _changed_error(before.run)
    return _approve_remains(rechecked, options)


def _clean_up_known(run: str, selection: HostSelection, operator: Operator, options: _Options) -> Cleaned:
    with recover.open_run(run, selection, options.without) as journal:
        context = run_hosts.make_context(journal, selection)
        current = data_extent.read_current(context, verify=True)
        approved = _approve(context, current, options)
        name = data_extent.current_name(context.plan, current)
        operator.gate("\n".join(_prompt_lines(approved)), name, also=(context.plan.cluster,))
        return _delete(approved if operator.yes else _recheck(approved, options), options)


def clean_up_all(
    at: HostSelection,
    operator: Operator,
    *,
    older_than: float = 0.0,
    without: Sequence[str] = (),
    delete_newer_data: bool = False,
    take_over: bool = False,
) -> Cleanup:
    """Clean up all of a cluster's runs, from both its hosts and this machine, after a single confirmation.

    Only runs that have been inactive for at least ``older_than`` seconds are selected. See :func:`clean_up` for the
    other parameters. A run that cannot be cleaned up is reported and skipped.

    Raises Refused if not confirmed, Unreachable if no host responds, and UsageError if the cluster cannot be
    determined.
    """
    options = _Options(without=without, delete_newer_data=delete_newer_data, take_over=take_over)
    local = _local_plans()
    opening = (
        hosts.open_cluster(at, without)
        if run_hosts.has_inventory(at)
        else run_hosts.open_plan_cluster(_newest_plan(local), at, without)
    )
    with opening as access:
        excluded = _resolve_hosts(access, local, without)
        assessment = surveys.assess(surveys.survey_hosts(access, (), excluded, in_full=False))
        name, absent = assessment.verdict.cluster, hosts.unavailable_hosts(access.connections, excluded)
        approved, remains, skipped, too_new = [], [], [], []
        for run in _find_runs(access, assessment.survey, local, absent):
            try:
                if not journals.exists_locally(run) and (
                    leftover := cleanup_remains.find_in_survey(run, access, assessment, excluded)
                ):
                    if older_than and (run_age(run) or 0) < older_than:
                        too_new.append(run)
                    else:
                        remains.append(_approve_remains(leftover, options))
                    continue
                journal = _open_journal(run, access, absent)
                if older_than and _idle_seconds(journal) < older_than:
                    too_new.append(run)
                    continue
                context = run_hosts.make_context(journal, at)
                run_options = replace(options, without=[host for host in excluded if host in journal.absent])
                approved.append(_approve(context, _current_data(context), run_options))
            except (RequorumError, OSError) as err:
                skipped.append(NotCleaned(run=run, refusal=Refusal.of(err)))
        cleaned = []
        if approved or remains:
            operator.gate(_bulk_prompt(name, approved, remains, skipped), name)
        # Delete these first: the journals of later runs may be needed to show that this data is not newer.
        for leftover in remains:
            try:
                cleaned.append(
                    cleanup_remains.delete(leftover if operator.yes else _recheck_remains(leftover, options))
                )
            except (RequorumError, OSError) as err:
                skipped.append(NotCleaned(run=leftover.run, refusal=Refusal.of(err)))
        for candidate in approved:
            try:
                run_options = replace(options, without=candidate.without)
                cleaned.append(_delete(candidate if operator.yes else _recheck(candidate, run_options), run_options))
            except (RequorumError, OSError) as err:
                skipped.append(NotCleaned(run=candidate.context.plan.run, refusal=Refusal.of(err)))
        return Cleanup(cluster=name, cleaned=tuple(cleaned), skipped=tuple(skipped), too_new=tuple(too_new))


def _local_plans() -> list[Plan]:
    return [journal.plan for journal in journals.all_runs()[0]]


def _newest_plan(plans: Sequence[Plan]) -> Plan:
    """Return the newest plan, to use in place of an inventory. Raises UsageError unless all plans are for one cluster."""
    if plans:
        newest = run_order.newest_first(plans)[0]
        if all(_disks_of(plan) & _disks_of(newest) for plan in plans):
            return newest
    known = "runs from several clusters" if plans else "no runs"
    raise UsageError(
        f"no inventory was specified, and this machine has {known} on record",
        hint="specify the cluster's inventory with `-i FILE`",
    )


def _disks_of(plan: Plan) -> set[tuple[str, str, str]]:
    return {(member.host, plan.host(member.host).address.host, member.place.data_dir) for member in plan.members}


def _resolve_hosts(access: ClusterAccess, plans: Sequence[Plan], names: Sequence[str]) -> list[str]:
    known = from_plans(plans, {host.name: host.member for host in access.inventory.hosts})
    return [known.host(name, "--without") for name in names]


def _find_runs(access: ClusterAccess, survey: Survey, local: Sequence[Plan], absent: dict[str, str]) -> list[str]:
    """Return the IDs of a cluster's runs, whether they are recorded on its hosts or on this machine."""
    addresses = {host.name: host.address.host for host in access.inventory.hosts}
    disks = {
        (member.host, addresses[member.host], member.known_place.data_dir)
        for member in survey.members
        if member.known_place
    }
    reachable = replace(
        access.inventory, hosts=tuple(host for host in access.inventory.hosts if host.name not in absent)
    )
    on_hosts = [run["run"] for run in takeover.list_runs(reachable, access.connections)]
    return sorted({*on_hosts, *(plan.run for plan in local if _disks_of(plan) & disks)})


def _open_journal(run: str, access: ClusterAccess, absent: dict[str, str]) -> Journal:
    if not journals.exists_locally(run):
        takeover.fetch(run, access.inventory, access.connections, access.programs.folder if access.programs else "")
    plan = journals.load_plan(run)
    names = {*(host.name for host in plan.hosts), *(member.host for member in plan.members)}
    missing = dict.fromkeys(names - set(access.connections.names()), "the host is not in the inventory")
    return journals.load_for_plan(
        plan, access.connections, {host: reason for host, reason in absent.items() if host in names} | missing
    )


def _idle_seconds(journal: Journal) -> float:
    """Return the seconds since a run's last activity, or 0 if the timestamp is invalid."""
    try:
        last = datetime.datetime.fromisoformat(max(journal.last_activity, journal.plan.made))
        return (datetime.datetime.now(datetime.UTC) - last).total_seconds()
    except (ValueError, TypeError):
        return 0.0


def _current_data(context: Context) -> list[DataExtent]:
    """Read the IDs and revision of each member's current data, to compare with the data to be deleted.

    To save time, return an empty list for a shutdown or startup that has no data to delete.
    """
    return (
        []
        if context.plan.switches and not newer_data.kept_data(context)
        else data_extent.read_current(context, verify=True)
    )


def _approve(context: Context, current: Sequence[DataExtent], options: _Options) -> _Approved:
    """Check that a run is safe to clean up, without changing anything. Raises RequorumError if it is not."""
    journal = context.journal
    without = recover.resolve_hosts(journal.plan, options.without)
    later = run_order.later_runs(journal) if current else []
    abandoned = _check_state(context, without, current, later)
    _require_reachable(journal, without)
    if not abandoned:
        _require_services_unfenced(context)
    _require_members_released(context, abandoned=abandoned, take_over=options.take_over)
    approved = _Approved(context=context, without=without, newer=None, abandoned=abandoned)
    if approved.rolled_back:
        _require_old_data_restored(context)
    served = {extent.member.name: extent.cluster_id for extent in current if extent.serving}
    asked = other_clusters.served_by(context) if served and journal.plan.powered_off else {}
    other_clusters.require_one(served | asked, NOT_REMOVED)
    newer = newer_data.find(context, current, later)
    if (silent := [name for name, cluster_id in asked.items() if not cluster_id]) and not options.delete_newer_data:
        raise _silent_refusal(approved, silent, newer)
    if newer is not None and not options.delete_newer_data:
        raise _newer_refusal(approved, newer)
    return replace(approved, newer=newer)


def _recheck(approved: _Approved, options: _Options) -> _Approved:
    """Repeat the safety checks, because the run may have been rolled back while the confirmation prompt was open."""
    before = approved.context.journal
    context = replace(approved.context, journal=journals.load(before.plan.run, before.connections, before.absent))
    rechecked = _approve(context, _current_data(context), options)
    if context.journal.state != before.state or (rechecked.newer is not None and approved.newer is None):
        raise _changed_error(before.plan.run)
    return rechecked


def _changed_error(run: str) -> Refused:
    return Refused(
        f"run {run} or its cluster changed while requorum was waiting for confirmation",
        code="not-confirmed",
        changed=NOT_REMOVED,
        hint="rerun this command",
    )


def _check_state(
    context: Context, without: Sequence[str], current: Sequence[DataExtent], later: Sequence[run_order.LaterRun]
) -> bool:
    """Check that a run's state allows cleanup, and return whether the run was abandoned.

    An unfinished run is abandoned once a later run or newer data has superseded it on every host. Raises Refused if the
    run has neither ended nor been abandoned.
    """
    journal, run = context.journal, context.plan.run
    pending_hosts = [member.host for member in rollback.pending_members(journal)]
    if journal.state in (journals.FINISHED, journals.ROLLED_BACK):
        return False
    if journal.state == journals.ROLLING_BACK and set(pending_hosts) <= set(without):
        return False
    supersession = (
        None if context.plan.switches else superseded.by_run(context, later) or superseded.by_data(context, current)
    )
    if supersession is not None and not supersession.remaining_hosts:
        return True
    hint = hints.hint(journal) if supersession is None else superseded.refusal(run, supersession).advice
    if supersession is None and records.is_partially_rolled_back(journal):
        hint += Hint(
            f"; if you have permanently lost {', '.join(pending_hosts)}, run ",
            _cleanup_command(run, pending_hosts).when("if the hosts are permanently lost"),
        )
    raise Refused(
        f"run {run} cannot be cleaned up yet "
        f"(state: {display_names.label(display_names.RUN_STATES, records.run_state(journal))})",
        code="run-unfinished",
        changed=NOT_REMOVED,
        hint=hint,
    )


def _require_reachable(journal: Journal, without: Sequence[str]) -> None:
    unreachable = {name: reason for name, reason in journal.absent.items() if name not in without}
    if unreachable:
        raise Unreachable(
            "; ".join(f"{name}: {reason}" for name, reason in unreachable.items()),
            changed=NOT_REMOVED,
            hint=Hint(
                "rerun this command when every host is reachable; if the missing hosts are permanently lost, run ",
                _cleanup_command(journal.plan.run, [*journal.absent]).when("if the hosts are permanently lost"),
            ),
        )


def _require_members_released(context: Context, *, abandoned: bool, take_over: bool) -> None:
    """Raise Refused if a member is fenced by the run being cleaned up, or is locked by any run.

    If ``abandoned`` is true, the run's own lock is allowed, because the cleanup will release it.
    """
    journal, run = context.journal, context.plan.run
    for member in data_extent.reachable_members(context):
        host = context.host(member)
        if kinds.driver_for(member.deployment).fenced_by(host, member.deployment) == run:
            raise Refused(
                f"{member.name} is still fenced by this run ({member.why or 'the fence was never lifted'})",
                code="member-fenced",
                hint=hints.hint(journal)
                if journal.plan.switches
                else (
                    "replace the member or roll back the run before cleaning up, because the member's disk may "
                    "hold data that exists nowhere else"
                ),
            )
        lock_info = lock.read(host, member)
        if abandoned and lock_info.get("run") == run:
            lock.require_acquirable(host, member, run, take_over=take_over, command="cleanup")
        elif lock_info and not (is_power_run(lock_info["run"]) and lock.claim_if_abandoned(host, member, lock_info)):
            holder = str(lock_info.get("run"))
            raise Refused(
                f"{member.name} is locked by run {quote(holder)}",
                code="other-run-active",
                hint=Hint("run ", suggest("fence", "--lift"), " to remove the lock, then rerun this command")
                if lock_info["run"] == run and member.host in journal.left_out
                else (
                    Hint(
                        "run ",
                        suggest("resume", holder),
                        " to continue that run, or ",
                        suggest("rollback", holder),
                        " to undo it",
                    )
                ),
            )


def _require_services_unfenced(context: Context) -> None:
    """Raise Refused if the run left kubelet or the control plane fenced on a host that it later skipped.

    The cleanup would delete the journal, which is the only evidence that those fences are safe to lift.
    """
    journal = context.journal
    if journal.plan.switches:
        return  # a startup lifts those fences without the journal
    for host in journal.plan.hosts:
        if host.name in journal.left_out and host.name not in journal.absent and (host.services or host.pods):
            connection = context.connections[host.name]
            if leftover_fences.runs_fencing(components.find(connection), journal.plan.run.__eq__):
                raise Refused(
                    f"kubelet or the control plane on {host.name} is still fenced by this run",
                    code="member-fenced",
                    changed=NOT_REMOVED,
                    hint=Hint(
                        "run ", suggest("fence", "--lift"), " to restart the fenced services, then rerun this command"
                    ),
                )


def _require_old_data_restored(context: Context) -> None:
    """Raise Refused if a rollback did not move all the old data back, because that data may be the only copy."""
    for member in data_extent.reachable_members(context):
        for directory, _ in stored_trees(member, context.plan.run, "old"):
            if context.host(member).call(files.list_dir, Path(directory)):
                raise Refused(
                    f"{directory} still holds {member.name}'s old data, although the run was rolled back",
                    code="old-data-left",
                    changed=NOT_REMOVED,
                    hint="inspect that directory, and restore or move its contents manually before you rerun "
                    "this command",
                )


def _silent_refusal(approved: _Approved, names: Sequence[str], newer: NewerData | None) -> Refused:
    run = approved.context.plan.run
    also = f"; {_newer_refusal(approved, newer).message}" if newer else ""  # the same flag overrides both
    return Refused(
        f"a second cluster may be serving: run {run} left out {join_names(names)}, where a server now listens but "
        f"does not give its status{also}",
        code="two-clusters",
        changed=NOT_REMOVED,
        hint=Hint(
            "run ",
            suggest("check"),
            " to see which cluster that is; to delete the data anyway, run ",
            _cleanup_command(run, approved.without).with_options(DELETE_NEWER_FLAG),
        ),
    )


def _newer_refusal(approved: _Approved, newer: NewerData) -> Refused:
    run = approved.context.plan.run
    hint = Hint(
        "run ", _cleanup_command(run, approved.without).with_options(DELETE_NEWER_FLAG), " to delete the data anyway"
    )
    if approved.rolled_back and any(
        Path(location.path).name == data_extent.ROLLED_BACK for location in newer.locations
    ):
        hint = Hint("run ", suggest("rollback", run, "--undo"), " to restore the data, or ", hint)
    return Refused(
        f"the data that run {run} left in {_format_locations(newer)} may contain writes that are missing from "
        f"the cluster: {newer.why}",
        code="newer-data",
        changed=NOT_REMOVED,
        hint=hint,
    )


def _cleanup_command(run: str, without: Sequence[str]) -> Suggestion:
    return suggest("cleanup", run, *repeated("--without", without))


def _format_locations(newer: NewerData) -> str:
    return ", ".join(map(str, newer.locations))


def _prompt_lines(approved: _Approved) -> list[str]:
    plan = approved.context.plan
    contents = (
        "the data that was set aside during the rollback"
        if approved.rolled_back
        else "the etcd data from before the run"
    )
    contents = "its directories on the hosts" if plan.switches else contents
    if any(file.replaces for file in plan.key_files):
        contents += f", and any certificates and keys that are set aside as *.requorum-{plan.run}*"
    elif plan.repairs:
        contents += f", and the files from before the repair, which are set aside as *.requorum-{plan.run}*"
    return [
        f"Cleaning up run {plan.run} will permanently delete its snapshots and {contents}.",
        *_newer_data_lines(approved.newer),
    ]


def _remains_prompt_lines(remains: Remains) -> list[str]:
    text = f"Cleaning up run {remains.run} will permanently delete its remaining files on {', '.join(remains.hosts)}."
    return [text, *_newer_data_lines(remains.newer)]


def _newer_data_lines(newer: NewerData | None) -> list[str]:
    if newer is None:
        return []
    return [
        f"  Some of this data may be missing from the cluster: {newer.why}.",
        *(f"    {location}" for location in newer.locations),
    ]


def _bulk_prompt(
    cluster: str, approved: Sequence[_Approved], remains: Sequence[Remains], skipped: Sequence[NotCleaned]
) -> str:
    count = len(approved) + len(remains)
    lines = [f"Cleaning up {count} of the {count + len(skipped)} selected runs of cluster {cluster}."]
    lines += [line for leftover in remains for line in _remains_prompt_lines(leftover)]
    lines += [line for run in approved for line in _prompt_lines(run)]
    lines += [f"Skipping run {entry.run}: {entry.refusal.message}" for entry in skipped]
    return "\n".join(lines)


def _delete(approved: _Approved, options: _Options) -> Cleaned:
    context = approved.context
    journal, plan = context.journal, context.plan
    if not (journal.directory / "plan.json").exists():
        raise UsageError(f"run {plan.run} was not found on this machine")
    if approved.abandoned:
        _release(context, take_over=options.take_over)
        stored_sources.release(context)
    if journal.state == journals.FINISHED and not plan.switches:
        run_order.mark_earlier_runs(journal)
    for host in recovery_plans.hosts_with_images(plan):
        if host.name not in journal.absent:
            pin_images.unpin(context.connections[host.name], plan.run)
    kept = _remove(context)
    mirrors.remove(plan)
    records.archive(journal)
    return Cleaned(
        run=plan.run,
        rolled_back=approved.rolled_back,
        kept=kept,
        left=approved.without,
        newer=approved.newer,
        deleted_keys=any(file.replaces for file in plan.key_files) and not approved.rolled_back,
    )


def _release(context: Context, *, take_over: bool) -> None:
    """Release an abandoned run's locks, and lift its fences on kubelet and the control plane."""
    run = context.plan.run
    locked = [
        member
        for member in data_extent.reachable_members(context)
        if lock.read(context.host(member), member).get("run") == run
    ]
    for member in locked:
        lock.acquire(context.host(member), member, run, context.epoch, take_over=take_over, command="cleanup")
    for host in context.plan.hosts:
        if host.name not in context.journal.absent and (host.services or host.pods):
            leftover_fences.release(context.connections[host.name], run.__eq__)
    for member in locked:
        lock.release(context.host(member), member, run)


def _remove(context: Context) -> tuple[str, ...]:
    """Remove the run's directories, and return the files that were preserved as ``HOST: PATH`` strings."""
    kept, run = [], context.plan.run
    for member in data_extent.reachable_members(context):
        host, dirs = context.host(member), (Path(member.place.data_dir), Path(member.place.wal_dir))
        for directory in dict.fromkeys(
            place_of(member, run) for place_of in (work_dir_of, snap_work_dir_of, wal_work_dir_of)
        ):
            kept += [f"{member.host}: {path}" for path in host.call(cleanup.remove_run, Path(directory), *dirs)]
            host.call(files.remove_created, Path(directory).parent / lock.BUSY_FILE)
            host.call(files.remove_if_empty, Path(directory).parent)
        kinds.driver_for(member.deployment).remove_set_aside(host, member.deployment, run)
    for name in {file.host for file in context.plan.key_files} - {*context.journal.absent}:
        put_back_keys.remove_set_aside(context.connections[name], context.plan, name)
    for name in {repair.host for repair in context.plan.repairs.hosts} - {*context.journal.absent}:
        change_address.remove_set_aside(context.connections[name], context.plan, name)
        renew_certificates.remove_set_aside(context.connections[name], context.plan, name)
        repair_files.remove_set_aside(context.connections[name], context.plan, name)
    return tuple(kept)
