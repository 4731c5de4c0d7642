"""After a startup, verify that the members agree on revision and hash, and match the shutdown record."""

from dataclasses import dataclass

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import HasWarnings, Reason, add_warnings, reasons_of, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import Line
from requorum.plans.model import Plan
from requorum.runs.steps.common import verify as proof_step
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.runs.verify import prove
from requorum.runs.verify.prove import Proof
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.survey.member.endpoint import Denied, Endpoint


@dataclass(frozen=True, slots=True, kw_only=True)
class StartupCheck(HasWarnings):
    """The result of verifying a cluster after a startup.

    - ``proof``: the verification result, or None if etcd denied access.
    - ``as_certified``: whether the members' hash was confirmed to match the shutdown record.
    """

    proof: Proof | None = None
    as_certified: bool = False
    warning_reasons: tuple[Reason, ...] = ()


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    return proof_step.runbook_lines(plan, None)


def do(context: Context, _: None) -> StartupCheck:
    """Verify the started cluster, and raise RequorumError for the first check that fails."""
    members, record = context.clients(), context.plan.power.certificate
    try:
        proof = prove.verify_cluster(members, context.min_revision, context.down_reason, quiet=False)
    except Denied as err:
        cordoned = ", and no node was uncordoned" if context.plan.power.cordoned else ""
        text = f"the members' data was not compared{cordoned}: {err.message}. Rerun `requorum startup` and "
        return add_warnings(StartupCheck(), Reason(code="members-not-compared", text=text + err.advice))
    voters = {row.member for row in proof.rows if not row.learner}
    voter = next(member for member in members if member.name in voters)
    matches = record is not None and _matches_record(voter, proof, record)
    alarm = [Reason(code="alarm-active", text=proof.refuses_writes)] if proof.refuses_writes else []
    return with_warnings(StartupCheck(proof=proof, as_certified=matches), (*reasons_of(proof), *alarm))


def _matches_record(member: Endpoint, proof: Proof, record: ShutdownRecord) -> bool:
    """Return True if the cluster's hash matches the shutdown record, and raise RequorumError if it differs.

    Return False if they cannot be compared, for example because a compaction has changed every hash.
    """
    if not record.hash or proof.compacted != record.compacted:
        return False
    current_hash = proof.hash
    if proof.revision != record.hash_revision:
        if record.hash_revision <= proof.compacted:
            return False
        digest, compacted = prove.hash_at(member, record.hash_revision, max(row.db_size for row in proof.rows))
        if compacted != record.compacted:
            return False
        current_hash = f"{digest:x}"
    if current_hash != record.hash:
        raise RequorumError(
            f"the cluster's hash at revision {record.hash_revision} is {current_hash}, but it was "
            f"{record.hash} at shutdown",
            hint=Hint(
                "do not wipe any disk; if the cluster was deliberately restored or upgraded, run ",
                suggest("startup", "--force").when("if the data was changed on purpose"),
            ),
        )
    return True


STEP = StepType(
    kind="prove return",
    description="verifies that the members agree on revision and hash, and have the same data as at shutdown",
    runbook_lines=runbook_lines,
    do=do,
    result=StartupCheck,
    wait_note=proof_step.STEP.wait_note,
)
