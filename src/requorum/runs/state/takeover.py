"""Load a run from its hosts. The plan and journal are stored with every member, so any machine can continue the run.

No single host is trusted, so a majority must have the same plan. Host addresses come from the inventory, and the paths
of a member's files and binaries come from its own host.
"""

import contextlib
import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from requorum.base.errors import Refused, RequorumError, UsageError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import operands, quote
from requorum.deployments import kinds
from requorum.deployments.values import Deployment
from requorum.etcd import datadir
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.etcd_programs.binaries import Binaries, expected_in
from requorum.hosts.parallel import parallel_map
from requorum.hosts.ssh.address import HERE
from requorum.hosts.system import files, systemd
from requorum.inventory.inventory import Host, Inventory
from requorum.plans.model import Plan, PlanHost, PlanMember
from requorum.runs.state import formats, lock
from requorum.runs.state import journal as journals
from requorum.survey.evidence import codec
from requorum.survey.evidence.model import DiskLayout, Unknown
from requorum.survey.member import binaries
from requorum.survey.readers import disk_layout


@dataclass(frozen=True, slots=True, kw_only=True)
class HostReport:
    """A host's report about its own member, with its copy of a plan. ``fault`` is the error if the query failed."""

    host: str
    fault: str = ""
    deployment: Deployment | None = None
    layout: DiskLayout | None = None
    binaries: Binaries | Unknown | None = None
    plan: Plan | None = None


def fetch(run: str, inventory: Inventory, connections: Connections, binaries_dir: str = "") -> None:
    """Fetch a run's plan from the hosts and store it on this machine. The journal is not fetched.

    ``binaries_dir`` is the local directory of the etcd binaries. Raises UsageError if no host has the plan. Raises
    Refused unless a majority agrees on the plan and the plan matches these hosts.
    """
    if not journals.is_run_name(run):
        raise UsageError(f"{run!r} is not a valid run ID")
    hosts = [host for host in inventory.hosts if "etcd" in host.roles]
    reports = parallel_map(lambda host: _report_with_plan(host, connections[host.name], run), hosts)
    members = [report for report in reports if report is not None]
    plans = {report.host: _without_local_settings(report.plan) for report in members if report.plan is not None}
    if not plans:
        reasons = "; ".join(f"{report.host}: {report.fault or 'no record of this run'}" for report in members)
        raise UsageError(
            f"run {run} was not found on any host: {reasons}",
            hint="use `requorum runs -i INVENTORY` to list the runs stored on the hosts",
        )
    copies = [*plans.values()]
    plan = max(copies, key=copies.count)
    if 2 * copies.count(plan) <= len(members):
        raise _no_majority_error(
            plan, [report for report in members if plans.get(report.host) == plan], members, connections
        )
    journals.adopt(_reconcile_plan(_with_inventory_addresses(plan, inventory), members, binaries_dir))


def _no_majority_error(
    plan: Plan, agreeing: Sequence[HostReport], members: Sequence[HostReport], connections: Connections
) -> Refused:
    names = [report.host for report in agreeing]
    errors = [f"{report.host}: {report.fault}" for report in members if report.fault]
    journal_paths = [
        (report.host, Path(report.layout.work, plan.run, "journal.jsonl")) for report in agreeing if report.layout
    ]
    if not errors and any(connections[host].call(files.read_size_or_zero, path) for host, path in journal_paths):
        hint: str | Hint = (
            "the run may have been cleaned up while these hosts were down; use `requorum status` to see what "
            "is left and how to remove it"
        )
    elif not errors:
        locks = {report.host: Path(report.layout.work, "lock.json") for report in agreeing if report.layout}
        locked_hosts = [
            host for host, path in locks.items() if lock.read_at(connections[host], path).get("run") == plan.run
        ]
        replaced = next((member.name for member in plan.members if member.role == "replace"), "")
        retry_command = suggest("member", "replace", *operands(replaced)) if replaced else plan.fresh_start
        remove_commands = join_hints(
            (Hint(lock.removal(host, locks[host]), f" on {host}") for host in locked_hosts), ", "
        )
        hint = "this usually means that the run crashed while locking its members, before it changed anything; " + (
            Hint(
                "if that requorum process has exited, run ",
                remove_commands,
                ", then ",
                retry_command.when("after the previous command"),
                first=suggest("status"),
            )
            if locked_hosts
            else Hint("run ", retry_command, " to start over")
        )
    elif {host.name for host in plan.hosts} <= {*names}:
        hint = (
            f"the run involves only {', '.join(names)}; specify the inventory and add "
            f"`--hosts {quote(','.join(names))}`"
        )
    else:
        hint = (
            "add `--wait 10m` to wait for hosts that are still booting, or continue from the machine that started "
            "the run, which has its own copy of the plan"
        )
    return Refused(
        (
            f"only {len(names)} of {len(members)} hosts ({', '.join(names)}) have the same plan for run {plan.run}, "
            "but a majority is required"
        )
        + "".join(f"; {fault}" for fault in errors),
        code="plan-copies-differ",
        changed="nothing was changed",
        hint=hint,
    )


def _without_local_settings(plan: Plan) -> Plan:
    """Return the plan without the addresses and paths that depend on the operator's machine, for comparison."""
    hosts = tuple(replace(host, address=HERE) for host in plan.hosts)
    if plan.stores:  # a host must not choose the servers that this machine logs in to
        directories = tuple(store for store in plan.stores.stores if store.url.startswith("/"))
        plan = replace(plan, stores=replace(plan.stores, stores=directories))
    return replace(plan, hosts=hosts, tools="", power=replace(plan.power, workers=(), kubeconfig=""))


def _with_inventory_addresses(plan: Plan, inventory: Inventory) -> Plan:
    """Return the plan with host addresses from the inventory. Raises Refused if the inventory lacks a host."""
    addresses = {host.name: host.address for host in inventory.hosts}
    hosts = {host.name: host for host in plan.hosts}
    names = dict.fromkeys((*hosts, *(member.host for member in plan.members)))
    if unknown_hosts := [name for name in names if name not in addresses]:
        raise Refused(
            f"run {plan.run} involves hosts that are not in {inventory.path}: {', '.join(unknown_hosts)}",
            code="plan-host-unknown",
            changed="nothing was changed",
            hint="rerun the command with the inventory that was used to start the run",
        )
    addressed = tuple(replace(hosts.get(name, PlanHost(name=name)), address=addresses[name]) for name in names)
    return replace(
        plan, hosts=addressed, power=replace(plan.power, workers=workers_of(inventory) if plan.switches else ())
    )


def workers_of(inventory: Inventory) -> tuple[PlanHost, ...]:
    """Return the inventory's worker nodes as plan hosts."""
    return tuple(PlanHost(name=host.name, roles=host.roles, address=host.address) for host in inventory.workers)


def _reconcile_plan(plan: Plan, reports: Sequence[HostReport], binaries_dir: str) -> Plan:
    """Return the plan with the binary paths that each member's host reports.

    Raises Refused if a host reports directories or a deployment that differ from the plan.
    """
    by_host = {report.host: report for report in reports if not report.fault}
    members = tuple(
        _reconcile_member(plan, member, by_host[member.host], binaries_dir) if member.host in by_host else member
        for member in plan.members
    )
    return replace(plan, members=members, tools=binaries_dir)


def _reconcile_member(plan: Plan, member: PlanMember, report: HostReport, binaries_dir: str) -> PlanMember:
    assert report.layout is not None
    assert report.deployment is not None
    if _paths(member.place, member.deployment) != _paths(report.layout, report.deployment):
        raise Refused(
            f"{member.name}'s directories or deployment do not match run {plan.run}: the plan has the data dir "
            f"{member.place.data_dir}, and {report.host} reports {report.layout.data_dir}",
            code="plan-member-differs",
            changed="nothing was changed",
            hint="continue from the machine that started the run, or check what has changed on the member's "
            "host since the run started",
        )
    if isinstance(report.binaries, Binaries) and not member.bring_tools:
        return replace(member, tools=report.binaries)
    directory = f"{report.layout.work}/{plan.run}/tools" if member.bring_tools else binaries_dir
    return replace(member, tools=expected_in(directory, member.tools.version))


def _paths(layout: DiskLayout, deployment: Deployment) -> tuple[object, ...]:
    """Return the directories and deployment details that a run acts on, as a tuple that can be compared."""
    dirs = layout.data_dir, layout.wal_dir, layout.work, layout.wal_work
    own_files = [path for path in deployment.files if not systemd.is_temporary_env_file(Path(path))]
    return *dirs, deployment.kind, deployment.units, own_files[:1]


def list_runs(inventory: Inventory, connections: Connections) -> list[dict[str, Any]]:
    """Return the ID, hosts and state of every run that is stored on any etcd host.

    If the hosts disagree about a run's state, the one that comes last in ``STATE_ORDER`` is used. The state is empty if
    the run has neither finished nor started to roll back.
    """
    hosts = [host for host in inventory.hosts if "etcd" in host.roles]
    runs: dict[str, dict[str, Any]] = {}
    for host, states in zip(
        hosts, parallel_map(lambda host: _runs_on(host, connections[host.name]), hosts), strict=True
    ):
        for name, state in states.items():
            run = runs.setdefault(name, {"run": name, "hosts": [], "state": ""})
            run["hosts"].append(host.name)
            run["state"] = max(run["state"], state, key=journals.STATE_ORDER.index)
    return [runs[name] for name in sorted(runs)]


def _runs_on(host: Host, connection: Connection) -> dict[str, str]:
    """Return the state of each run stored on a host, by run ID. The result is empty if the host cannot be queried."""
    report, states = _member_on(host, connection), dict[str, str]()
    if report is None or report.layout is None:
        return states
    work = Path(report.layout.work)
    with contextlib.suppress(RequorumError, OSError):
        for name in connection.call(files.list_dir, work):
            if journals.is_run_name(name) and connection.call(files.check_exists, work / name / "plan.json"):
                states[name] = state_on(connection, work / name)
    return states


def agreed_state(states: Sequence[str]) -> str:
    """Return the state that more than half of the members report for a run, or an empty string."""
    return next((state for state in states if 2 * states.count(state) > len(states)), "")


def majority_state(connections: Connections, layouts: Sequence[tuple[str, DiskLayout]], run: str) -> str:
    """Return a run's state according to a majority of members. ``layouts`` gives each member's host and disk layout."""
    if not journals.is_run_name(run):
        return ""
    return agreed_state(
        parallel_map(lambda target: state_on(connections[target[0]], Path(target[1].work, run)), layouts)
    )


def has_ended(connections: Connections, members: Sequence[PlanMember], run: str) -> bool:
    """Return whether a majority of the members' hosts report that a run has finished or been rolled back."""
    layouts = [(member.host, member.place) for member in members]
    return majority_state(connections, layouts, run) in (journals.FINISHED, journals.ROLLED_BACK)


def state_on(connection: Connection, directory: Path) -> str:
    """Return a run's state according to the journal in ``directory`` on one host. Truncated lines are ignored."""
    state = ""
    with contextlib.suppress(RequorumError, OSError):
        for line in connection.call(files.read_file, directory / "journal.jsonl").splitlines():
            with contextlib.suppress(ValueError, AttributeError):
                entry = json.loads(line)
                if not formats.matches(entry, formats.JOURNAL):
                    return ""
                event = str(entry.get("event"))
                state = max(state, event, key=journals.STATE_ORDER.index) if event in journals.STATE_ORDER else state
    return state


def members_on(hosts: Sequence[Host], connections: Connections) -> list[HostReport]:
    """Ask each etcd host in ``hosts`` for its member's deployment and directories."""
    etcd_hosts = [host for host in hosts if "etcd" in host.roles]
    return [
        report for report in parallel_map(lambda host: _member_on(host, connections[host.name]), etcd_hosts) if report
    ]


def _member_on(host: Host, connection: Connection) -> HostReport | None:
    """Return a host's report about its etcd member, or None if the host has no member."""
    try:
        deployment = kinds.find(connection, host.etcd)
        if deployment is None:
            return None
        config = kinds.driver_for(deployment).read_config(connection, deployment)
        layout = connection.call(disk_layout.read_layout, datadir.layout_of(config.data_dir, config.wal_dir))
        if isinstance(layout, Unknown):
            return HostReport(host=host.name, fault=layout.unknown)
        host_binaries = None if deployment.named.needs_local_binaries else binaries.find(connection, deployment, config)
        return HostReport(host=host.name, deployment=deployment, layout=layout, binaries=host_binaries)
    except (RequorumError, OSError) as err:
        return HostReport(host=host.name, fault=str(err))


def _report_with_plan(host: Host, connection: Connection, run: str) -> HostReport | None:
    """Return a host's report about its etcd member, including its copy of the plan for ``run``."""
    report = _member_on(host, connection)
    if report is None or report.layout is None:
        return report
    path = Path(report.layout.work) / run / "plan.json"
    try:
        if not connection.call(files.check_exists, path):
            return report
        plan = codec.decode(connection.call(files.read_file, path), Plan)
    except (RequorumError, OSError) as err:
        return HostReport(host=host.name, fault=str(err))
    return replace(report, plan=plan) if plan.run == run else report
