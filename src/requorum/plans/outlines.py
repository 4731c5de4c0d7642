"""Generate a plan's phases from a template, and define the templates for recoveries and restores.

The phase order guarantees that no data is moved before the re-survey, the preflight checks and the final confirmation.
"""

from collections.abc import Sequence
from dataclasses import replace

from requorum.plans.model import Phase, Plan, PlanHost, PlanMember, Step, StepKind, images_of, suppliers_of

Outline = Sequence[tuple[str, StepKind, object]]
"""A template for a plan's phases, as (title, step kind, selector) rows.

A selector is a function that returns the members or hosts to run the step on. If the selector is None, the step runs
once for the whole cluster.
"""


def members_needing_binaries(plan: Plan) -> tuple[PlanMember, ...]:
    """Return the members that the plan starts or keeps running and whose hosts lack etcd binaries."""
    return tuple(member for member in plan.started if member.bring_tools)


def hosts_with_images(plan: Plan) -> tuple[PlanHost, ...]:
    """Return the hosts on which the run fences static pods."""
    return tuple(host for host in plan.hosts if images_of(plan, host))


def _hosts_with_services(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(host for host in plan.hosts if host.services or host.pods)


def _hosts_with_key_files(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(host for host in plan.hosts if any(file.host == host.name for file in plan.key_files))


def _hosts_with_old_addresses(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(plan.host(repair.host) for repair in plan.repairs.hosts if repair.edits or repair.reissues)


def _hosts_with_renewals(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(plan.host(repair.host) for repair in plan.repairs.hosts if repair.renewals)


def _hosts_with_damaged_files(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(plan.host(repair.host) for repair in plan.repairs.hosts if repair.faults)


def _once_if_moved(plan: Plan) -> tuple[None, ...]:
    return (None,) if plan.repairs.moves else ()


def _once_if_repaired(plan: Plan) -> tuple[None, ...]:
    return (None,) if plan.repairs.uses_kubeadm and any(host.pods for host in plan.hosts) else ()


def _once_if_dropping(plan: Plan) -> tuple[None, ...]:
    return (None,) if plan.drop_leased_keys else ()


def all_members(plan: Plan) -> tuple[PlanMember, ...]:
    """Select every member of the plan."""
    return plan.members


def _once_if_several_members(plan: Plan) -> tuple[None, ...]:
    """Return the targets of a cluster-wide step that runs once, and only if the plan starts more than one member."""
    return (None,) if len(plan.started) > 1 else ()


def _started_members(plan: Plan) -> tuple[PlanMember, ...]:
    return plan.started


def _rejoining_members(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in plan.members if member.rejoins)


def _initial_quorum(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in plan.started if member.name in plan.first)


def _remaining_members(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in plan.started if member.name not in plan.first)


def _members_to_hand_back(plan: Plan) -> tuple[PlanMember, ...]:
    running = [member for member in plan.members if member in plan.started or member.rejoins]
    return tuple(member for member in running if member.deployment.traits.handed_back and member.role != "keep")


HAND_BACK: Outline = [("return the members to their own pods or containers", "hand back", _members_to_hand_back)]


def _builder(plan: Plan) -> tuple[PlanMember, ...]:
    return (plan.member(plan.source_on),)


def with_phases(plan: Plan, outline: Outline) -> Plan:
    """Return the plan with phases generated from ``outline``. Phases without steps are omitted."""
    phases: list[Phase] = []
    for title, kind, select in outline:
        number = len(phases) + 1
        targets: tuple[PlanMember | PlanHost | None, ...] = select(plan) if callable(select) else (None,)
        steps = tuple(
            Step(
                id=f"{number:02}-{kind.replace(' ', '-')}" + (f"/{target.name}" if target else ""),
                kind=kind,
                member=target.name if isinstance(target, PlanMember) else "",
                host=target.name if isinstance(target, PlanHost) else "",
            )
            for target in targets
        )
        if steps:
            phases.append(Phase(title=title, steps=steps))
    return replace(plan, phases=tuple(phases))


_LOCK: Outline = [
    ("lock every member", "lock", all_members),
    ("pin the static pod images so that kubelet does not delete them", "pin images", hosts_with_images),
]

_STOP: Outline = [
    ("stop the services that write to etcd", "stop services", _hosts_with_services),
    ("stop etcd and fence it so that it cannot restart", "fence", all_members),
    ("put back certificates and keys from the backup", "put back keys", _hosts_with_key_files),
    ("put the new addresses into kubeadm's files", "change address", _hosts_with_old_addresses),
    ("renew the certificates with kubeadm", "renew certificates", _hosts_with_renewals),
    ("rebuild the damaged files of kubelet and containerd", "repair files", _hosts_with_damaged_files),
]

_BRING_TOOLS: Outline = [("copy etcd binaries to the hosts that lack them", "bring tools", members_needing_binaries)]
_RESURVEY: Outline = [("re-survey every disk in full and recheck the verdict", "look again", None)]
_PREPARE: Outline = [*_LOCK, *_STOP, *_BRING_TOOLS, *_RESURVEY]

_VERIFY: Outline = [
    ("verify the cluster", "prove", None),
    ("start saving a snapshot of the verified data", "save snapshot", None),
    ("restart the stopped services", "start services", _hosts_with_services),
    ("wait for the snapshot to finish", "finish snapshot", None),
]

_FINISH_REPAIRS: Outline = [("finish the repair through the API server", "update cluster", _once_if_repaired)]

START: Outline = [
    *_PREPARE,
    ("back up the WALs and dbs", "copy aside", _started_members),
    ("run preflight checks", "preflight", _started_members),
    ("get final confirmation (no data has been moved yet)", "the operator's word", None),
    ("configure and unfence the initial quorum, which has the most up-to-date WAL", "configure", _initial_quorum),
    ("start the initial quorum", "start", _initial_quorum),
    ("wait for the initial quorum to elect an up-to-date leader", "wait for a leader", None),
    ("enter the new peer URLs in the member list", "update peer urls", _once_if_moved),
    ("configure and unfence the remaining members", "configure", _remaining_members),
    ("start the remaining members", "start", _remaining_members),
    *_VERIFY,
    ("set damaged members' data aside and resync them from the cluster", "join anew", _rejoining_members),
    *_FINISH_REPAIRS,
    *HAND_BACK,
    ("unpin the images", "unpin images", hosts_with_images),
    ("release the locks", "unlock", all_members),
]

_STAGE: Outline = [
    ("build the recovery snapshot and test it in a temporary etcd", "build source", _builder),
    ("stage a new data dir next to each member's old data", "restore beside", _started_members),
    ("copy the restored db to the other members", "ship", _once_if_several_members),
]

_SWAP: Outline = [
    ("drop the leased keys that would go back to a former holder", "drop leased keys", _once_if_dropping),
    ("run preflight checks", "preflight", _started_members),
    ("get final confirmation (no data has been moved yet)", "the operator's word", None),
    ("set the old data aside", "set aside", _started_members),
    ("move the restored data into place", "move in", _started_members),
    ("configure the new cluster token and lift the fences", "configure", _started_members),
    ("start etcd", "start", _started_members),
    *_VERIFY,
    *_FINISH_REPAIRS,
    *HAND_BACK,
    ("unpin the images", "unpin images", hosts_with_images),
    ("release the locks", "unlock", all_members),
]

REBUILD: Outline = [*_PREPARE, *_STAGE, *_SWAP]

STAGE_EARLY: Outline = [
    *_LOCK,
    *_BRING_TOOLS,
    *_STAGE,
    *_STOP,
    *_RESURVEY,
    ("compare the staged db with the members' dbs", "compare dbs", None),
    *_SWAP,
]


def outline_for(plan: Plan) -> Outline:
    """Return the template for a new recovery or restore."""
    if plan.kind == "start as is":
        return START
    return STAGE_EARLY if _can_stage_early(plan) else REBUILD


def _can_stage_early(plan: Plan) -> bool:
    """Return whether the plan restores a serving cluster from data that later writes cannot change."""
    restore, source = plan.restore, plan.source
    if restore is None or source is None or not restore.serving:
        return False
    if source.from_snapshot and not restore.hash:
        return False  # only the hash shows that a snapshot has not changed
    # The members' history is final up to a revision that they have served.
    return not suppliers_of(source) or source.revision <= restore.counted_to
