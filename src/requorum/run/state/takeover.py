"""Take a run up from its hosts: plan and journal lie beside every member's data, so any machine can go on with them.

One host could have written anything there. So most of them must have the same plan; how hosts are reached is the inventory's to
say, and where a member's files and programs lie each host's own.
"""

import contextlib
import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from requorum.deployments import kinds
from requorum.deployments.values import Deployment
from requorum.errors import Refused, RequorumError, UsageError
from requorum.etcd.binaries import Binaries
from requorum.etcdfiles import datadir
from requorum.evidence import codec
from requorum.evidence.model import DiskLayout, Unknown
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.ssh.address import HERE
from requorum.hosts.system import files
from requorum.inventory.inventory import Host, Inventory
from requorum.procedures.model import Plan, PlanHost, PlanMember
from requorum.run.state import formats, lock
from requorum.run.state import journal as journals
from requorum.shellwords import operand, quote
from requorum.survey.member import binaries
from requorum.survey.readers import disk_layout

_STATES = ("", journals.FINISHED, journals.ROLLING_BACK, journals.ROLLED_BACK)


@dataclass(frozen=True, slots=True, kw_only=True)
class Told:
    """What a host says of its own member, and the plan that it keeps; ``fault`` says why it tells nothing."""

    host: str
    fault: str = ""
    deployment: Deployment | None = None
    place: DiskLayout | None = None
    tools: Binaries | Unknown | None = None
    plan: Plan | None = None


def fetch(run: str, inventory: Inventory, connections: Connections, programs: str = "") -> None:
    """Bring a run's plan to this machine; its journal is then read from the members, as always. ``programs`` is the folder of
    etcd's programs here.

    Raises UsageError when no host knows the run, Refused when too few have the same plan, or it is not about these hosts.
    """
    if not journals.is_run_name(run):
        raise UsageError(f"{run!r} is no name of a run")
    hosts = [host for host in inventory.hosts if "etcd" in host.roles]
    answers = parallel_map(lambda host: _ask(host, connections[host.name], run), hosts)
    members = [told for told in answers if told is not None]
    plans = {told.host: _without_ways(told.plan) for told in members if told.plan is not None}
    if not plans:
        why = "; ".join(f"{told.host}: {told.fault or 'it does not know this run'}" for told in members)
        raise UsageError(f"no host knows run {run}: {why}", hint="requorum runs -i INVENTORY lists those they know")
    copies = [*plans.values()]
    plan = max(copies, key=copies.count)
    if 2 * copies.count(plan) <= len(members):
        raise _too_few(plan, [told for told in members if plans.get(told.host) == plan], members, connections)
    journals.adopt(_as_told(_reached_by(plan, inventory), members, programs))


def _too_few(plan: Plan, knowing: Sequence[Told], members: Sequence[Told], connections: Connections) -> Refused:
    names = [told.host for told in knowing]
    silent = [f"{told.host}: {told.fault}" for told in members if told.fault]
    journals_kept = [(told.host, Path(told.place.work, plan.run, "journal.jsonl")) for told in knowing if told.place]
    if not silent and any(connections[host].call(files.size_if_there, path) for host, path in journals_kept):
        way = (
            "it may have been cleaned up while they were down; requorum status shows what is left, and how to clear it"
        )
    elif not silent:
        locks = {told.host: Path(told.place.work, "lock.json") for told in knowing if told.place}
        held = [host for host, path in locks.items() if lock.read_at(connections[host], path).get("run") == plan.run]
        new = next((member.name for member in plan.members if member.role == "replace"), "")
        again = f"requorum member replace {operand(new)}" if new else "requorum recover"
        free = ", ".join(f"rm {quote(str(locks[host]))} on {host}" for host in held)
        way = "as a rule such a run died while it locked its members, and has changed nothing; " + (
            f"if its process is gone: {free}; then {again}" if held else f"{again} begins a new one"
        )
    elif {host.name for host in plan.hosts} <= {*names}:
        way = f"it is about {', '.join(names)} alone: name the inventory and --hosts {quote(','.join(names))}"
    else:
        way = "--wait 10m waits for hosts that are still booting; on the machine where it was begun it goes on without this"
    return Refused(
        f"{len(names)} of {len(members)} hosts have the same plan of run {plan.run} ({', '.join(names)}): most of them must"
        + "".join(f"; {fault}" for fault in silent),
        code="plan-copies-differ",
        changed="nothing was changed",
        hint=way,
    )


def _without_ways(plan: Plan) -> Plan:
    """A plan as every machine that leads its run has it: each reaches the hosts in its own way."""
    hosts = tuple(replace(host, address=HERE) for host in plan.hosts)
    return replace(plan, hosts=hosts, tools="", power=replace(plan.power, workers=(), kubeconfig=""))


def _reached_by(plan: Plan, inventory: Inventory) -> Plan:
    """A plan with the inventory's ways to its hosts."""
    addresses = {host.name: host.address for host in inventory.hosts}
    hosts = {host.name: host for host in plan.hosts}
    names = dict.fromkeys((*hosts, *(member.host for member in plan.members)))
    if strange := [name for name in names if name not in addresses]:
        raise Refused(
            f"run {plan.run} is also about {', '.join(strange)}, which {inventory.path} does not name",
            code="plan-host-unknown",
            changed="nothing was changed",
            hint="take it up with the inventory that it was begun with",
        )
    reached = tuple(replace(hosts.get(name, PlanHost(name=name)), address=addresses[name]) for name in names)
    return replace(
        plan, hosts=reached, power=replace(plan.power, workers=workers_of(inventory) if plan.switches else ())
    )


def workers_of(inventory: Inventory) -> tuple[PlanHost, ...]:
    """An inventory's workers, for a plan."""
    return tuple(PlanHost(name=host.name, roles=host.roles, address=host.address) for host in inventory.workers)


def _as_told(plan: Plan, answers: Sequence[Told], programs: str) -> Plan:
    """The plan, with each member's programs where its own host has them; raises Refused where that knows its member otherwise."""
    told = {answer.host: answer for answer in answers if not answer.fault}
    members = tuple(
        _its_own(plan, member, told[member.host], programs) if member.host in told else member
        for member in plan.members
    )
    return replace(plan, members=members, tools=programs)


def _its_own(plan: Plan, member: PlanMember, told: Told, programs: str) -> PlanMember:
    assert told.place is not None
    assert told.deployment is not None
    if _paths(member.place, member.deployment) != _paths(told.place, told.deployment):
        raise Refused(
            f"run {plan.run} is about {member.name}'s data in {member.place.data_dir}; {told.host} itself says "
            f"{told.place.data_dir}, or runs it otherwise now",
            code="plan-member-differs",
            changed="nothing was changed",
            hint="go on where it was begun, or look there what has changed since",
        )
    if isinstance(told.tools, Binaries) and not member.bring_tools:
        return replace(member, tools=told.tools)
    folder = f"{told.place.work}/{plan.run}/tools" if member.bring_tools else programs
    named = {name: f"{folder}/{name}" for name in ("etcd", "etcdctl", "etcdutl")}
    return replace(member, tools=Binaries(**named, version=member.tools.version))


def _paths(place: DiskLayout, deployment: Deployment) -> tuple[object, ...]:
    """Where a run acts on a member."""
    dirs = place.data_dir, place.wal_dir, place.work, place.wal_work
    return *dirs, deployment.kind, deployment.units, deployment.files[:1]


def known(inventory: Inventory, connections: Connections) -> list[dict[str, Any]]:
    """Every run that some host knows: its name, on which hosts it lies, and how far any of them saw it come (empty where it
    neither ended nor was taken back)."""
    hosts = [host for host in inventory.hosts if "etcd" in host.roles]
    runs: dict[str, dict[str, Any]] = {}
    for host, states in zip(
        hosts, parallel_map(lambda host: _runs_on(host, connections[host.name]), hosts), strict=True
    ):
        for name, state in states.items():
            run = runs.setdefault(name, {"run": name, "hosts": [], "state": ""})
            run["hosts"].append(host.name)
            run["state"] = max(run["state"], state, key=_STATES.index)
    return [runs[name] for name in sorted(runs)]


def _runs_on(host: Host, connection: Connection) -> dict[str, str]:
    """The runs that lie beside a host's member, with how far each has come; none where it cannot be asked."""
    told, states = _member_on(host, connection), dict[str, str]()
    if told is None or told.place is None:
        return states
    work = Path(told.place.work)
    with contextlib.suppress(RequorumError, OSError):
        for name in connection.call(files.names_in, work):
            if journals.is_run_name(name) and connection.call(files.there, work / name / "plan.json"):
                states[name] = state_on(connection, work / name)
    return states


def agreed_state(states: Sequence[str]) -> str:
    """Return the state that more than half of the members report for a run, or an empty string."""
    return next((state for state in states if 2 * states.count(state) > len(states)), "")


def state_by_vote(connections: Connections, places: Sequence[tuple[str, DiskLayout]], run: str) -> str:
    """Return the state of a run according to most of the members at ``places``, each given with its host."""
    if not journals.is_run_name(run):
        return ""
    return agreed_state(parallel_map(lambda at: state_on(connections[at[0]], Path(at[1].work, run)), places))


def is_over(connections: Connections, members: Sequence[PlanMember], run: str) -> bool:
    """Whether a run has ended, as most members' hosts tell."""
    places = [(member.host, member.place) for member in members]
    return state_by_vote(connections, places, run) in (journals.FINISHED, journals.ROLLED_BACK)


def state_on(connection: Connection, folder: Path) -> str:
    """How far a run has come, by the journal that a member keeps of it; a line that is cut says nothing."""
    state = ""
    with contextlib.suppress(RequorumError, OSError):
        for line in connection.call(files.read_file, folder / "journal.jsonl").splitlines():
            with contextlib.suppress(ValueError, AttributeError):
                entry = json.loads(line)
                if not formats.matches(entry, formats.JOURNAL):
                    return ""
                event = str(entry.get("event"))
                state = max(state, event, key=_STATES.index) if event in _STATES else state
    return state


def members_on(hosts: Sequence[Host], connections: Connections) -> list[Told]:
    """Ask the etcd hosts among ``hosts`` where their members are."""
    wanted = [host for host in hosts if "etcd" in host.roles]
    return [told for told in parallel_map(lambda host: _member_on(host, connections[host.name]), wanted) if told]


def _member_on(host: Host, connection: Connection) -> Told | None:
    """Where a host says that its member lies; None where it says that there is none."""
    try:
        deployment = kinds.find(connection, host.etcd)
        if deployment is None:
            return None
        config = kinds.of(deployment).read_config(connection, deployment)
        place = connection.call(disk_layout.read_place, datadir.layout_of(config.data_dir, config.wal_dir))
        if isinstance(place, Unknown):
            return Told(host=host.name, fault=place.unknown)
        tools = binaries.find(connection, deployment, config) if deployment.supervised else None
        return Told(host=host.name, deployment=deployment, place=place, tools=tools)
    except (RequorumError, OSError) as err:
        return Told(host=host.name, fault=str(err))


def _ask(host: Host, connection: Connection, run: str) -> Told | None:
    """What a host says of its member, and its plan of a run."""
    told = _member_on(host, connection)
    if told is None or told.place is None:
        return told
    path = Path(told.place.work) / run / "plan.json"
    try:
        if not connection.call(files.there, path):
            return told
        plan = codec.decode(connection.call(files.read_file, path), Plan)
    except (RequorumError, OSError) as err:
        return Told(host=host.name, fault=str(err))
    return replace(told, plan=plan) if plan.run == run else told
