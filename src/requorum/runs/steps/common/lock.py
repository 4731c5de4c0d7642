"""Lock a member for this run."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec

from requorum.base.errors import Refused, RequorumError
from requorum.base.shell.shellwords import Line, Syntax, line
from requorum.deployments import kinds, kubelet
from requorum.hosts import batching
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import append_only, files
from requorum.plans.model import Plan, PlanMember, work_dir_of
from requorum.runs.state import journal, lock, takeover
from requorum.runs.state.lock import unblock_clients
from requorum.runs.steps.common import pin_images
from requorum.runs.support.context import Context
from requorum.runs.support.disk_probe import probe_disk, space_needed
from requorum.runs.support.live_guard import refuse_if_live
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Locked:
    """The result of locking a member. ``work`` is the run's work directory on the member's host."""

    work: str


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return (
        line("mkdir", "-p", "-m", "0700", work_dir_of(member, plan.run)),
        line("test", Syntax("!"), "-e", lock.path_of(member), note="if this fails, another run is in progress"),
    )


def do(context: Context, member: PlanMember) -> Locked:
    """Lock the member, and store the plan next to its data so that any machine can resume the run.

    The disk operations that the run needs are tested first, before anything is stopped.
    """
    _check_all_at_once(context, member)
    if member.name not in context.checked_before_lock:
        _check(context, member, partial(space_needed, context, member))
    elif obstacle := context.checked_before_lock.pop(member.name):
        raise obstacle
    kinds.provide_storage(context.host(member), member.deployment)
    return batching.pipelined(context.host(member), partial(_take_lock, context, member))


def _take_lock(context: Context, member: PlanMember) -> Locked:
    host, work = context.host(member), context.work_dir(member)
    host.call(files.make_dir, work)
    host.call(files.write_unless_exists, work / "plan.json", msgspec.json.encode(context.journal.agreed))
    is_stale = partial(_is_lock_stale, context, member)
    earlier = lock.acquire(
        host, member, context.plan.run, context.epoch, take_over=context.take_over, has_ended=is_stale
    )
    if context.fresh:  # no earlier connection can be writing to this journal
        _reserve_journal(context, member)
    lock.claim_host(host, member)
    if journal.is_run_name(earlier):
        unblock_clients(host, member)
        if member.pod_image:
            pin_images.unpin(host, earlier)
        context.journal.record_takeover(earlier, member)
    if not context.fresh:
        _reserve_journal(context, member)
    return Locked(work=str(work))


def _reserve_journal(context: Context, member: PlanMember) -> None:
    # Daily shutdowns would accumulate reserved space, and a full disk must not prevent etcd from being stopped.
    if not context.plan.switches:
        path = context.work_dir(member) / "journal.jsonl"
        context.host(member).call(append_only.reserve, path, journal.RESERVED_BYTES)


def _check_all_at_once(context: Context, current: PlanMember) -> None:
    """Before the first lock, check every member. The locks are taken in order, but the checks need not be.

    A check reserves disk space for a moment, so it waits for its turn if another run may be working.
    """
    names = {step.member for step in context.steps() if step.kind == "lock"}
    members = [member for member in context.members if member.name in names]
    if current != members[0] or context.plan.switches or not context.fresh:
        return
    check_one = partial(_check_unless_locked, context)
    for checked in parallel_map(check_one, members):
        context.checked_before_lock.update(checked)


def _check_unless_locked(context: Context, member: PlanMember) -> dict[str, Exception | None]:
    """Return a member's name with the result of its check, or nothing if the check must wait for its turn."""
    host = context.host(member)

    def check() -> dict[str, Exception | None]:
        try:
            if batching.expect(False, host, files.check_exists, lock.path_of(member)):
                return {}
        except (RequorumError, OSError):
            return {}  # the member's own step reports the error
        _check(context, member, lambda: needed_bytes)
        return {member.name: None}

    try:
        needed_bytes = space_needed(context, member)  # this asks the source's host
    except (RequorumError, OSError):
        return {}
    try:
        return batching.pipelined(host, check)
    except (RequorumError, OSError) as err:
        return {member.name: err}


def _check(context: Context, member: PlanMember, needed_bytes: Callable[[], int]) -> None:
    """Raise RequorumError if the run must not lock a member, or could not do its work there."""
    refuse_if_live(context, [member])
    if context.plan.switches:
        _require_image(context, member)
    elif context.fresh:
        probe_disk(context, member, needed_bytes())
        require_binaries_and_image(context, member)


def _is_lock_stale(context: Context, member: PlanMember, run: str) -> bool:
    """Return whether the lock that ``run`` holds on a member is stale.

    The lock is stale if ``run`` has ended. It is also stale if all of the following are true:

    - The lock's holder is inactive.
    - The current run has already locked a majority of the members.
    - None of those members has a directory for ``run``.

    The second case arises if this member's host was down while ``run`` was being cleaned up or discarded.
    """
    if takeover.has_ended(context.connections, context.members, run):
        return True
    locked = context.members[: [other.name for other in context.members].index(member.name)]
    return (
        journal.is_run_name(run)
        and 2 * len(locked) > len(context.members)
        and not any(context.host(other).call(files.check_exists, Path(work_dir_of(other, run))) for other in locked)
        and not lock.is_live(context.host(member), lock.path_of(member), lock.read(context.host(member), member))
    )


def require_binaries_and_image(context: Context, member: PlanMember) -> None:
    """Raise Refused if a member lacks its image or etcd binaries, or may not be taken over. Changes nothing."""
    _require_image(context, member)
    _require_binaries(context, member)
    if member.role != "keep" and (refusal := kinds.takeover_refusal(context.host(member), member.deployment)):
        refusal.changed = "nothing was changed"
        raise refusal


def _require_image(context: Context, member: PlanMember) -> None:
    """Raise Refused if a member's pod image is missing from its host.

    Pulling the image later could fail, because the registry may be unavailable while the cluster is down.
    """
    if not member.pod_image or member.role in ("keep", "leave fenced"):
        return
    if context.plan.repairs.on(member.host).containerd:
        return  # the repair imports it
    if reason := kubelet.missing_image_problem(context.host(member), member.pod_image):
        raise Refused(
            f"{member.name} would fail to start: {reason}",
            code="start-blocked",
            changed="nothing was changed",
            hint=f"on {member.host}, pull it with crictl, or import it from a file with ctr; then rerun the command",
        )


def _require_binaries(context: Context, member: PlanMember) -> None:
    """Raise Refused if the etcd binaries that the operator supplied have the wrong minor version.

    The check applies only if they would be used to build the recovery snapshot.
    """
    supplied, opens_source = context.local_binaries, member.name == context.plan.source_on and member.bring_tools
    if supplied and opens_source and member.deployment.sealed_by and supplied.minor != member.tools.minor:
        raise Refused(
            f"{supplied.folder} contains etcd {supplied.version}, but the data requires {member.tools.minor}",
            code="version-mismatch",
            changed="nothing was changed",
            hint=f"supply etcd and etcdctl {member.tools.minor} with `--etcd-dir DIR`",
        )


STEP = StepType(
    kind="lock",
    description="locks a member and stores the plan next to the member's data",
    runbook_lines=runbook_lines,
    do=do,
    result=Locked,
    repeat="always",
    unlocked=True,
    sequential=True,  # in inventory order, so that one of two competing runs gets all the locks
)
