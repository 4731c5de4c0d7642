"""After a startup: the members serve one revision with one hash, and hold what the power-off certificate says they held."""

from dataclasses import dataclass

from requorum.errors import RequorumError
from requorum.evidence.shutdown_record import PowerOff
from requorum.procedures.model import Plan
from requorum.proof import prove
from requorum.proof.prove import Asked, Proof
from requorum.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.run.steps.common import verify as proof_step
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line
from requorum.survey.member.endpoint import Denied


@dataclass(frozen=True, slots=True, kw_only=True)
class Back:
    """``proof`` is None where the members want a password. ``as_certified``: they answer with the certificate's hash."""

    proof: Proof | None = None
    as_certified: bool = False
    warnings: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    return proof_step.by_hand(plan, None)


def do(context: Context, _: None) -> Back:
    """Raises RequorumError with the first thing that is not as it was."""
    members, certificate = context.asked(), context.plan.power.certificate
    try:
        proof = prove.prove(members, context.least_revision, context.dead, quiet=False)
    except Denied as err:
        cordoned = ", and no node was uncordoned" if context.plan.power.cordoned else ""
        text = f"the members were not compared{cordoned}: {err.message}. Rerun `requorum startup` and {err.hint}"
        return add_warnings(Back(), Reason(code="members-not-compared", text=text))
    voters = {row.member for row in proof.rows if not row.learner}
    voter = next(member for member in members if member.name in voters)
    same = certificate is not None and _as_certified(voter, proof, certificate)
    alarm = [Reason(code="alarm-active", text=proof.refuses_writes)] if proof.refuses_writes else []
    return with_warnings(Back(proof=proof, as_certified=same), (*reasons_of(proof), *alarm))


def _as_certified(member: Asked, proof: Proof, certificate: PowerOff) -> bool:
    """False where that cannot be asked any more: a compaction changes every hash."""
    if not certificate.hash or proof.compacted != certificate.compacted:
        return False
    now = proof.hash
    if proof.revision != certificate.hash_revision:
        if certificate.hash_revision <= proof.compacted:
            return False
        digest, compacted = prove.hash_at(member, certificate.hash_revision, max(row.db_size for row in proof.rows))
        if compacted != certificate.compacted:
            return False
        now = f"{digest:x}"
    if now != certificate.hash:
        raise RequorumError(
            f"up to revision {certificate.hash_revision} the cluster has hash {now}, and had {certificate.hash} at its shutdown",
            hint="keep every disk; if it was restored or upgraded on purpose: requorum startup --force",
        )
    return True


STEP = StepType(
    kind="prove return",
    does="proves that the members serve one revision with one hash, and hold what they held at the shutdown",
    by_hand=by_hand,
    do=do,
    result=Back,
    waits=proof_step.STEP.waits,
)
