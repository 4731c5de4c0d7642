"""Store each cluster's recovery plan under a digest, and log who approved it."""

import hashlib
from dataclasses import dataclass
from typing import Literal, TypeVar

import msgspec

from requorum.base.errors import UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import KEY_NEEDED, suggest
from requorum.features.fleet import results
from requorum.features.fleet.engine import Records
from requorum.features.fleet.fingerprint import Fingerprint
from requorum.features.fleet.reports import Approval, PlanSummary
from requorum.plans.choices import NO_CHOICES, Choices
from requorum.plans.model import Plan
from requorum.survey.evidence import codec
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import loss_text
from requorum.verdict.model import Loss

MAX_APPROVALS = 1000
"""The number of approvals that are kept per cluster, so that the log fits in a ConfigMap."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """A plan, and the facts that an approval of it rests on.

    - ``hosts``: the names in the inventory
    - ``stopped_by``: the shutdowns and fences that keep the cluster down on purpose
    - ``risks``: the reasons why the plan needs approval, other than its kind and its loss
    - ``resources``: IDs of the machines and files that no other recovery may use at the same time
    - ``choices``: the operator's decisions
    - ``unreachable``: the hosts that were declared powered off, and did not respond
    - ``needs_key``: whether a backup was decrypted for the plan, so that running it needs the same key
    """

    schema: Literal["requorum/FleetPlan/v1"] = "requorum/FleetPlan/v1"
    plan: Plan
    fingerprint: Fingerprint
    hosts: tuple[str, ...]
    stopped_by: tuple[str, ...]
    risks: tuple[str, ...]
    resources: tuple[str, ...]
    choices: Choices = NO_CHOICES
    unreachable: tuple[str, ...] = ()
    needs_key: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedPlan:
    """A stored proposal. ``digest`` is computed from the record's bytes whenever it is read."""

    proposal: Proposal
    digest: str

    @property
    def plan(self) -> Plan:
        """The recovery plan."""
        return self.proposal.plan

    @property
    def summary(self) -> PlanSummary:
        """The plan's entry in a report."""
        plan, loss = self.plan, _loss(self.plan)
        lossless = loss.proven_none and not plan.rolled_back_writes
        return PlanSummary(
            digest=self.digest,
            run=plan.run,
            verdict=plan.kind,
            loss_at_most=loss.at_most if loss.known else None,
            loss=describe_loss(plan),
            automatic=plan.kind == "start as is" and lossless and not self.proposal.risks,
        )

    @property
    def headline(self) -> str:
        """The kind of plan, its loss and its risks, in one line."""
        return "; ".join([f"{self.plan.kind}: {self.summary.loss}", *self.proposal.risks])

    def command(self, name: str) -> tuple[str, ...]:
        """Return the arguments of the command that starts or resumes this plan for the named cluster."""
        key = KEY_NEEDED if self.proposal.needs_key else ()
        return "fleet", "recover" if self.summary.automatic else "approve", name, *key


@dataclass(frozen=True, slots=True, kw_only=True)
class Approvals:
    """A cluster's approvals, oldest first."""

    schema: Literal["requorum/FleetApprovals/v1"] = "requorum/FleetApprovals/v1"
    approvals: tuple[Approval, ...]


def describe_loss(plan: Plan) -> str:
    """Return a plan's loss in one line."""
    text = loss_text(plan.source.loss if plan.source else _loss(plan), with_time=False)
    return text + rolled_back.format_caveat(plan.rolled_back_writes)


def store(records: Records, name: str, proposal: Proposal) -> SavedPlan:
    """Save a cluster's plan in place of the previous one."""
    content = msgspec.json.encode(proposal)
    records.write("saved-plan", name, content)
    return SavedPlan(proposal=proposal, digest=_digest(content))


def load(records: Records, name: str) -> SavedPlan | None:
    """Return a cluster's saved plan, if any. Raises UsageError if the record is damaged or has a newer format."""
    content = records.read("saved-plan", name)
    if content is None:
        return None
    hint = "plan the recovery again with `--restart`"
    return SavedPlan(proposal=_decode(content, Proposal, f"the saved plan of {name}", hint), digest=_digest(content))


def approvals(records: Records, name: str) -> tuple[Approval, ...]:
    """Return a cluster's approvals, oldest first. Raises UsageError if the log is damaged or has a newer format."""
    content = records.read("approvals", name)
    hint = Hint("move the cluster's `approvals` record away, or recover it with ", suggest("recover"))
    return () if content is None else _decode(content, Approvals, f"the approvals of {name}", hint).approvals


def approve(records: Records, name: str, digest: str, by: str) -> Approval:
    """Add an approval to a cluster's log, and return it."""
    approval = Approval(digest=digest, by=by, at=results.now())
    log = Approvals(approvals=(*approvals(records, name), approval)[-MAX_APPROVALS:])
    records.write("approvals", name, msgspec.json.encode(log))
    return approval


def _loss(plan: Plan) -> Loss:
    empty = plan.source is not None and plan.source.loss.empty
    return Loss(at_most=plan.loss_at_most, exact=False, why=(), unproven=plan.unproven, since=plan.since, empty=empty)


def _digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def _decode(content: bytes, kind: type[T], label: str, hint: str | Hint) -> T:
    try:
        return codec.decode(content, kind)
    except UsageError as err:
        hint = Hint("if a later version of requorum wrote the record, use that version; otherwise, ", hint)
        raise UsageError(f"cannot read {label}: {err.message}", hint=hint) from err
