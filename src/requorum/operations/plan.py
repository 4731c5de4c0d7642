"""Plan a recovery from a full survey without changing the cluster, and save or load the plan."""

import datetime
import secrets
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import msgspec

from requorum.base import interfaces
from requorum.base.errors import Refused, RequorumError, UsageError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.reasons import add_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import quote
from requorum.base.user_input.output_files import exists_error, require_new_file
from requorum.deployments import kinds
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.operations import recovery_stores
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.support import unused_snapshots
from requorum.operations.support.blockers import Blockers
from requorum.operations.support.probes import first_response
from requorum.plans import (
    gates,
    key_files,
    leased_keys,
    names,
    obstacles,
    outlines,
    purposes,
    recover,
    repaired_survey,
    stored_backups,
)
from requorum.plans import repairs as host_repairs
from requorum.plans.choices import Choices, Exclusions
from requorum.plans.gates import NothingToRecover
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import Answers, Run, Situation
from requorum.plans.model import Plan, stages_early
from requorum.reports.plan import PlanReport
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.engine import runbook
from requorum.runs.hooks import journal
from requorum.runs.state import journal as journals
from requorum.runs.steps.common import resurvey
from requorum.runs.support import disk_probe, lease_check, lost_writes
from requorum.runs.verify import access
from requorum.survey.datafiles.files import files_of
from requorum.survey.evidence import codec
from requorum.survey.evidence.model import Peer, Survey
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.snapshots.disks import Disks
from requorum.verdict.model import REBUILD, START_AS_IS

__all__ = [
    "complete",
    "expand_powered_off",
    "load",
    "new_run_id",
    "plan_recovery",
    "require_powered_off",
    "save",
]


def plan_recovery(
    world: ClusterAccess,
    *,
    snapshots: Sequence[str] = (),
    source: str = "",
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    seen_revision: int = 0,
    renew_certificates: bool = False,
    change_address: Sequence[str] = (),
    drop_leased_keys: bool = False,
    repair_files: bool = False,
) -> PlanReport:
    """Survey the cluster in full and return a recovery plan, without changing anything.

    - ``snapshots``: extra snapshots to consider as recovery sources, each a local path or ``HOST:PATH``
    - ``source``: the ID of the recovery source, as listed by the survey; empty to follow the verdict
    - ``powered_off``: hosts or members that are known to be powered off
    - ``without``: members to leave unchanged; their disks are still read for the verdict
    - ``seen_revision``: a revision that the cluster is known to have served, or 0
    - ``renew_certificates``: whether to renew the certificates of kubeadm hosts
    - ``change_address``: the kubeadm hosts whose address has changed, each as ``HOST=NEW_IP``
    - ``repair_files``: whether to rebuild the damaged files of kubelet and containerd
    - ``drop_leased_keys``: delete the leased keys that may go back to a former holder, before clients can connect

    Raises Refused if a recovery is unnecessary or unsafe, NoSource if no data is usable, Unreachable if no host
    responds, and UsageError for an unknown name.
    """
    choices = Choices(
        snapshots=tuple(snapshots),
        source=source,
        powered_off=tuple(powered_off),
        without=tuple(without),
        seen_revision=seen_revision,
        renew_certificates=renew_certificates,
        change_address=tuple(change_address),
        drop_leased_keys=drop_leased_keys,
        repair_files=repair_files,
    )
    return plan_as_chosen(world, choices)


def plan_as_chosen(world: ClusterAccess, choices: Choices, earlier: SurveyAndVerdict | None = None) -> PlanReport:
    """Run :func:`plan_recovery` with the choices as one value.

    ``earlier`` is what :func:`survey_as_chosen` has just found through ``world`` for the same choices.
    """
    if earlier:
        judged, choices = earlier, replace(choices, without=_resolve_members(earlier.survey, choices.without))
    else:
        judged, choices = survey_as_chosen(world, choices, salvage=True)
    survey, verdict, snapshots = judged.survey, judged.verdict, choices.snapshots
    try:
        planned = plan_from_survey(world, judged, choices)
    except Refused:
        if not choices.source or gates.members_with_leader(survey):
            for note in unused_snapshots.notes(
                snapshots, survey, verdict, unused_snapshots.recommended_source(verdict)
            ):
                world.where.tell(note)
        raise
    return replace(
        planned,
        plan=access.check_for_recovery(planned.plan, survey, world.connections),
        notes=(
            *planned.notes,
            *unused_snapshots.notes(snapshots, survey, verdict, planned.plan.source),
            *(f"note: cannot read the backup store {item.subject}: {item.text}" for item in survey.stores.failures),
        ),
    )


def survey_as_chosen(
    world: ClusterAccess, choices: Choices, *, stores: StoreSearch | bool = True, salvage: bool = False
) -> tuple[SurveyAndVerdict, Choices]:
    """Survey the cluster in full. Return the survey with its verdict, and the choices with ``without`` as member names."""
    survey = surveys.survey_hosts(
        world,
        choices.snapshots,
        choices.powered_off,
        in_full=True,
        source=choices.source,
        stores=stores,
        salvage=salvage,
    )
    choices = replace(choices, without=_resolve_members(survey, choices.without))
    return surveys.assess(resurvey.mark_read_only(survey, choices.without), choices.seen_revision), choices


def plan_from_survey(world: ClusterAccess, judged: SurveyAndVerdict, choices: Choices) -> PlanReport:
    """Plan a recovery from a current, full survey. Pass the results of :func:`survey_as_chosen`.

    The seen revision is the survey's. See :func:`plan_recovery` for the errors.
    """
    exclusions = exclusions_for(world, judged.survey, choices)
    require_powered_off(world, judged.survey, exclusions.powered_off)
    search = recovery_stores.search_for(world.inventory, world.where.stores)
    choices = replace(choices, seen_revision=judged.survey.seen_revision)
    actual = judged
    judged, found = with_repairs(world, actual, choices)
    try:
        is_down = judged.survey.stores.searched and not gates.members_with_leader(judged.survey)
        judged, repairs = with_key_files(world, judged, search if is_down else None, exclusions.without)
        plan = recover.make_plan(
            judged.survey,
            judged.verdict,
            run=new_run_id(),
            bin_dir=world.programs.folder if world.programs else "",
            exclusions=exclusions,
            source_id=surveys.resolve_source(judged.survey, choices.source),
        )
    except RequorumError as err:
        if isinstance(err, obstacles.Obstructed) and (
            combined := host_repairs.combined_hint(judged.survey, judged.verdict, choices)
        ):
            found_now = obstacles.of_members(judged.verdict, [member.name for member in judged.survey.members])
            fixes = dict.fromkeys(it.advice for it in found_now if not host_repairs.is_repaired(it))
            err.hint = join_hints([*fixes, combined, err.ways_past])
        if isinstance(err, NothingToRecover) and choices.has_repairs and not found.repair:
            err.hint = "no host needs the repair; run `requorum check` to inspect the cluster"
        if err.code in next_step.VERDICT_REFUSALS:
            _add_next_action(err, Blockers(world, judged).situation(Answers(choices=choices)))
        raise
    plan = add_warnings(key_files.add_to(plan, repairs.files), *repairs.problems)
    plan = host_repairs.add_to(plan, found.repair, found.warnings)
    if choices.drop_leased_keys:
        plan = leased_keys.with_drop(plan)
    if judged.survey.stores.searched:
        files_of(world.connections).stores(search.stores)  # the survey may have used other connections
    planned = complete(world, judged, replace(plan, stores=search if judged.survey.stores.searched else None))
    leased_keys.require_droppable(planned.plan, judged.verdict, choices)
    if choices.has_repairs and not found.repair:
        planned = replace(planned, notes=(*planned.notes, "note: no host needs the repair"))
    if not found.repair:
        return planned
    # The verdict is for the repaired hosts, but the members' states and the cause of the outage are facts.
    verdict = replace(planned.verdict, cause=actual.verdict.cause, refusal_hint=planned.verdict.advice)
    return replace(planned, survey=repaired_survey.with_states_of(actual.survey, planned.survey), verdict=verdict)


def with_repairs(
    access: ClusterAccess, judged: SurveyAndVerdict, choices: Choices
) -> tuple[SurveyAndVerdict, host_repairs.Found]:
    """Find the repairs that ``choices`` ask for. Return the cluster as it will be after them, and the repairs.

    Raises Refused if a repair cannot be made.
    """
    if not choices.has_repairs:
        return judged, host_repairs.Found()
    from requorum.operations.support.repairs import find  # slow to import

    found = find(access.connections, judged.survey, choices)
    return surveys.assess(repaired_survey.predict(judged.survey, found.repair)), found


def with_key_files(
    access: ClusterAccess,
    judged: SurveyAndVerdict,
    search: StoreSearch | None,
    without: Sequence[str],
    *,
    restoring: bool = False,
    restored: str = "",
    replace_roots: bool = False,
) -> tuple[SurveyAndVerdict, key_files.Repairs]:
    """Find the certificates and keys to put back. Return them, and the cluster as it will be with them."""
    data, survey = files_of(access.connections), judged.survey
    if search is None or not data.identities:
        if replace_roots:
            raise UsageError("--replace-keys needs the backups' private key", hint="add `--identity FILE`")
        return judged, key_files.Repairs()
    repairs = interfaces.backups.find_saved_keys(
        data, survey, search, without, restoring=restoring, restored=restored, replace_roots=replace_roots
    )
    if not repairs.files:
        return judged, repairs
    if not survey.stores.searched:  # the run's own survey will list the stores
        disks = Disks.of(survey.members)
        survey = replace(survey, stores=interfaces.stores.StoredBackups(search, data).seen_from(disks).evidence(disks))
    return surveys.assess(key_files.without_repaired(survey, repairs.files), survey.seen_revision), repairs


def complete(world: ClusterAccess, judged: SurveyAndVerdict, plan: Plan) -> PlanReport:
    """Add the hooks and the manual commands to a new plan. Raises RequorumError if a disk lacks the space for it."""
    listed = sum("etcd" in host.roles for host in world.inventory.hosts)
    stored_backups.require_hosts_listed(judged.survey, judged.verdict, plan, listed)
    if world.inventory.backups.recipients:
        plan = add_warnings(plan, *interfaces.backups.encryption_warnings(world, judged.survey, plan))
    plan = plan if plan.is_drill else journal.with_hooks(plan, world.inventory)
    disk_probe.require_space(plan, judged.survey)
    plan = lost_writes.add_to(plan, judged.survey, files_of(world.connections))
    plan = lease_check.add_to(plan, judged.survey, judged.verdict, files_of(world.connections))
    notes = purposes.backup_notes(plan, [store.url for store in world.inventory.backups.stores])
    if stages_early(plan) and (why := disk_probe.obstacle_to_early_staging(plan, judged.survey, world.connections)):
        plan = outlines.with_phases(plan, outlines.REBUILD)
        notes += (f"note: the data is staged only after etcd has stopped, because {why}",)
    changed = [member for member in plan.members if member.role != "keep"]
    refusals = parallel_map(lambda it: kinds.takeover_refusal(world.connections[it.host], it.deployment), changed)
    notes += tuple(dict.fromkeys(f"note: the run will be refused: {it.with_advice.text}" for it in refusals if it))
    return PlanReport(survey=judged.survey, verdict=judged.verdict, plan=runbook.with_commands(plan), notes=notes)


def _add_next_action(refusal: RequorumError, now: Situation) -> None:
    """Give a refusal the next action's command. A refusal for a live cluster has no remedy, so its hint gets it too."""
    action = next_step.next_action(now)
    command = action.command
    refusal.leading = (command,)
    if isinstance(action, Run) and gates.members_with_leader(now.survey) and command.purpose:
        refusal.hint = join_hints([Hint("run ", command, f" to {command.purpose}"), refusal.advice])


def with_kept(world: ClusterAccess, planned: PlanReport) -> PlanReport:
    """Add what the recovered cluster will have. This reads the source again, so it is only for a plan that is shown."""
    if planned.plan.kind == "replace member" or planned.plan.switches:
        return planned
    from requorum.operations.support import contents  # slow to import

    judged = SurveyAndVerdict(survey=planned.survey, verdict=planned.verdict)
    return replace(planned, kept=contents.count_kept(world, judged, planned.plan.source))


def find_obstacle(world: ClusterAccess, judged: SurveyAndVerdict, choices: Choices) -> str:
    """Explain why a recovery would be refused.

    Return an empty string if no refusal is expected, or if the verdict does not call for a recovery.
    """
    if judged.verdict.kind not in (START_AS_IS, REBUILD):
        return ""
    try:
        exclusions = exclusions_for(world, judged.survey, choices)
        bin_dir = world.programs.folder if world.programs else ""
        planned = recover.make_plan(
            judged.survey, judged.verdict, run=new_run_id(), bin_dir=bin_dir, exclusions=exclusions
        )
    except obstacles.Obstructed as err:  # the verdict's screen already has each obstacle and its fix
        return f"apply each fix first; {err.ways_past}"
    except RequorumError as err:
        return err.with_advice.text
    short_of_space = [member for member in planned.started if member.place.free < disk_probe.START_BYTES]
    return "; ".join(
        f"not enough space on {member.host}: only {member.place.free >> 20} MiB is free next to {member.place.data_dir}"
        for member in short_of_space
    )


def _resolve_members(survey: Survey, without: Sequence[str]) -> tuple[str, ...]:
    """Resolve the ``--without`` arguments to member names. Raises UsageError if one is not a surveyed member."""
    if not without:
        return ()
    known, hosts = names.from_survey(survey), {member.host for member in survey.members}
    members = {name: known.member(name, "--without") for name in without}
    for name, member in members.items():
        if not any(node.member == member and node.host in hosts for node in known.nodes):
            raise UsageError(
                f"--without {quote(name)}: not a surveyed member",
                code="not-a-member",
                hint=f"if you are sure that the host is powered off, use `--powered-off {quote(name)}`",
            )
    return tuple(dict.fromkeys(members.values()))


def new_run_id() -> str:
    """Return a new run ID, made of the current UTC time and four random hex digits."""
    return f"{datetime.datetime.now(datetime.UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(2)}"


def exclusions_for(world: ClusterAccess, survey: Survey, choices: Choices) -> Exclusions:
    """Return what a plan must leave alone. ``choices.without`` must hold member names.

    Raises UsageError if a powered-off name is unknown or ambiguous.
    """
    return Exclusions(powered_off=expand_powered_off(world, survey, choices.powered_off), without=choices.without)


def expand_powered_off(world: ClusterAccess, survey: Survey, powered_off: Sequence[str]) -> tuple[str, ...]:
    """Return both the host name and the member names for each ``--powered-off`` argument.

    Raises UsageError for an unknown or ambiguous name.
    """
    if not powered_off:
        return ()
    nodes = surveys.resolve_powered_off(world, survey, powered_off)
    verbatim = [name for name in powered_off if name not in nodes or nodes[name].reachable]
    off = [name for node in nodes.values() if not node.reachable for name in node.off_names]
    return tuple(dict.fromkeys(filter(None, [*off, *verbatim])))


def require_powered_off(world: ClusterAccess, survey: Survey, powered_off: Sequence[str]) -> None:
    """Raise Refused if a member that was declared powered off responds at any of its URLs."""
    hosts = {host.name: host for host in world.inventory.hosts}
    peers = [peer for member in survey.members if member.readable_db for peer in member.readable_db.peers]
    nodes = names.from_survey(survey).nodes if powered_off else ()
    surveyed = {member.name for member in survey.members}
    for name in powered_off:
        member = hosts[name].member if name in hosts else ""
        urls = {
            url
            for peer in peers
            if (peer.name in (name, member) and peer.name)
            or name == f"{peer.id:x}"
            or (name in hosts and _has_address(peer, hosts[name].address.host))
            for url in (*peer.peer_urls, *peer.client_urls)
        }
        urls |= {url for node in nodes if node.is_called(name) and not node.reachable for url in node.peer_urls}
        if name not in surveyed and (response := first_response(world, survey, urls)):
            raise Refused(
                f"{name} was declared powered off, but {response[0]} is reachable from {response[1]}",
                code="member-running",
                hint="stop the member or add it to the inventory; if left running, it could form a separate cluster",
            )


def _has_address(peer: Peer, address: str) -> bool:
    return address in names.addresses_of((*peer.peer_urls, *peer.client_urls))


def save(made: Plan, path: Path) -> None:
    """Write the plan ``made`` to a new file. Raises UsageError if the file exists, and RequorumError if the write fails."""
    require_new_file(path)
    try:
        raw = msgspec.json.format(msgspec.json.encode(made), indent=1)
        written = files.create_exclusively(path.absolute(), raw)
    except OSError as err:
        raise RequorumError(f"{path}: {err.strerror}") from err
    if not written:
        raise exists_error(path)


def load(path: Path) -> Plan:
    """Load a saved recovery plan. Raises UsageError if the plan is invalid, or is for a shutdown or startup."""
    plan = codec.load(path, Plan)
    if plan.switches:
        raise UsageError(
            f"{path} is a {plan.kind} plan, which cannot be run from a file",
            hint=Hint("run ", suggest(plan.kind), ", which creates a new plan each time"),
        )
    names = {member.name for member in plan.members}
    steps = [step for phase in plan.phases for step in phase.steps]
    if not journals.is_run_name(plan.run) or not steps or any(step.member not in (*names, "") for step in steps):
        raise UsageError(
            f"{path}: the plan was edited and is no longer valid", hint="run `requorum plan` to create a new plan"
        )
    return plan
