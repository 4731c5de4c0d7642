"""Copy the restored db to all other members in parallel and sync it to disk, so that every member has an identical db.

Staging normally sends the db ahead, while it tests it. A copy enters a staged data dir only here, and only if it has
the checksum that the journal records for the tested db.
"""

from dataclasses import dataclass
from functools import partial
from pathlib import Path

from requorum.base.errors import Refused, RequorumError
from requorum.base.shell.shellwords import INTO, PIPE, Line, Syntax, comment, join, line, operands
from requorum.hosts import batching
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.system import files
from requorum.plans.model import Plan, PlanMember, dir_pairs, stages_early
from requorum.runs.steps.restore import stage
from requorum.runs.steps.restore.stage import Restored, chown_and_sync, restored_db
from requorum.runs.support import sending, staged_early
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Distributed:
    """The result of distributing the restored db.

    - ``sha256``, ``bytes``: the checksum and size of the db.
    - ``sent``: the number of members that it was sent to.
    - ``relayed``: how many of those transfers went through this machine.
    """

    sha256: str
    sent: int
    relayed: int
    bytes: int


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    source = plan.member(plan.source_on)
    others = [member for member in plan.started if member.name != source.name]

    def cat(member: PlanMember, *redirect: Syntax) -> list[str]:
        """Return an ssh command that reads or writes the db. scp is avoided because its path quoting varies by version."""
        db = f"{dir_pairs(member, plan.run, 'new')[1].kept}/db"
        return ["ssh", *operands(member.host, join(["cat", *redirect, db]))]

    return (
        *(line(*cat(source), PIPE, *cat(member, INTO)) for member in others),
        comment("run sha256sum on every copy of the db, including the original, and check that the checksums match"),
    )


def do(context: Context, _: None) -> Distributed:
    """Copy the restored db to each member, fsync it and verify its SHA-256. Skip members that already have it."""
    owner = context.plan.member(context.plan.source_on)
    expected = _staging_result(context, owner).sha256
    source = restored_db(context, owner)
    measured = Task(lambda: context.host(owner).call(files.read_size, str(source)), daemon=True)
    others = [member for member in context.plan.started if member.name != owner.name]
    relayed = context.sent_ahead.pop(expected, None)
    if relayed is None:  # this process has not verified the copies
        relayed = _send_missing(context, others, expected, measured.result())

    def accept(member: PlanMember) -> bool:
        return batching.pipelined(context.host(member), partial(_accept, context, member, expected))

    sent = sum(parallel_map(accept, others))
    return Distributed(sha256=expected, sent=sent, relayed=relayed, bytes=measured.result())


def _send_missing(context: Context, members: list[PlanMember], sha256: str, size: int) -> int:
    """Send the db to those who have it neither staged nor waiting. Return how many copies this machine has relayed."""

    def lacks_db(member: PlanMember) -> bool:
        paths = restored_db(context, member), stage.incoming_db(context, member)
        return not any(_matches(context, member, path, sha256) for path in paths)

    lacking = [member for member, lacks in zip(members, parallel_map(lacks_db, members), strict=True) if lacks]
    if stages_early(context.plan):
        for member in lacking:
            stage.require_space(context, member, size)
    owner = context.plan.member(context.plan.source_on)
    targets = [(member, str(stage.incoming_db(context, member))) for member in lacking]
    return sending.send(context, owner, str(restored_db(context, owner)), targets, sha256)


def _accept(context: Context, member: PlanMember, sha256: str) -> bool:
    """Move a member's verified copy into its staged data dir. Return False if an earlier attempt has done so."""
    host, db = context.host(member), restored_db(context, member)
    is_new = not _matches(context, member, db, sha256)
    if is_new:
        host.call(files.remove_created, files.partial_path(db))  # from a transfer by an older release
        host.call(files.replace_durably, stage.incoming_db(context, member), db)
        batching.presume(host, partial(files.check_exists, db), True)
    chown_and_sync(context, member)
    return is_new


def require_intact(context: Context) -> None:
    """Raise Refused unless every member still has the tested db."""
    shipped = STEP.result_in(context.journal)
    expected = (shipped or _staging_result(context, context.plan.member(context.plan.source_on))).sha256

    def check(member: PlanMember) -> None:
        if not _matches(context, member, db := restored_db(context, member), expected):
            raise Refused(
                f"{member.name}: the staged db {db} is missing or has changed",
                code="plan-outdated",
                changed=staged_early.NOTHING_STOPPED,
                hint=staged_early.start_over(context.plan),
            )

    parallel_map(check, context.plan.started)


def _matches(context: Context, member: PlanMember, path: Path, sha256: str) -> bool:
    host = context.host(member)
    return batching.expect(False, host, files.check_exists, path) and host.call(files.compute_sha256, path) == sha256


def _staging_result(context: Context, member: PlanMember) -> Restored:
    restored = stage.STEP.result_in(context.journal, member.name)
    if restored is None:
        raise RequorumError(f"the journal has no record of the data restored on {member.name}")
    return restored


STEP = StepType(
    kind="ship",
    description="copies the restored db to all other members in parallel, so that all have identical bytes on disk",
    runbook_lines=runbook_lines,
    do=do,
    result=Distributed,
)
