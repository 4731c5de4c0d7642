"""Find, before the operator is asked, what would make a recovery fail at its first step."""

from functools import partial
from pathlib import Path

from requorum.etcd.binaries import Binaries
from requorum.hosts.connection import Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import member_files
from requorum.procedures.model import Plan, PlanMember
from requorum.run.state.journal import Journal
from requorum.run.steps.common import lock
from requorum.run.support.context import Context
from requorum.run.support.disk_probe import room_for, try_disk


def check(plan: Plan, connections: Connections, programs: Binaries | None) -> None:
    """Raise the error that the ``lock`` step would raise for lack of room, an immutable file, an image or etcd's programs."""
    unwritten = Journal(folder=Path("/nonexistent"), plan=plan, connections=connections)
    context = Context(journal=unwritten, connections=connections, programs=programs, ask=lambda _: False)
    parallel_map(partial(_check_member, context), plan.members)


def _check_member(context: Context, member: PlanMember) -> None:
    room = room_for(context, member)
    immutable = context.host(member).call(member_files.locked, [Path(path) for path in member.deployment.files])
    # The trial writes, so it runs only on suspicion. It decides all the same: root may use blocks that do not count as free.
    if immutable or member.place.free < room:
        try_disk(context, member, room)
    lock.gate_programs_and_image(context, member)
