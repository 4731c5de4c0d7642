"""Detect problems that would fail the first step of a recovery, before the operator is asked to confirm."""

from functools import partial
from pathlib import Path

from requorum.hosts.connection import Connections
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import member_files
from requorum.plans.model import Plan, PlanMember
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import lock
from requorum.runs.support.context import Context
from requorum.runs.support.disk_probe import probe_disk, space_needed


def check(plan: Plan, connections: Connections, binaries: Binaries | None) -> None:
    """Raise the error that the ``lock`` step would raise, without taking any locks.

    This covers low disk space, immutable files, missing images and etcd binaries of the wrong version.
    """
    placeholder_journal = Journal(directory=Path("/nonexistent"), plan=plan, connections=connections)
    context = Context(
        journal=placeholder_journal, connections=connections, local_binaries=binaries, ask=lambda _: False
    )
    parallel_map(partial(_check_member, context), plan.members)


def _check_member(context: Context, member: PlanMember) -> None:
    needed_bytes = space_needed(context, member)
    immutable = context.host(member).call(member_files.find_immutable, [Path(path) for path in member.deployment.files])
    # The probe writes to disk, so run it only if a problem is likely. Free space alone is not conclusive, because root
    # can use reserved blocks.
    if immutable or member.place.free < needed_bytes:
        probe_disk(context, member, needed_bytes)
    lock.require_binaries_and_image(context, member)
