"""Verify that all started members are healthy, agree on revision and hash, and have reached the expected revision."""

from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason, add_warnings, reasons_of
from requorum.base.shell.shellwords import Line, chain, line
from requorum.hosts.parallel import in_background
from requorum.plans.correction import has_new_peer_urls
from requorum.plans.model import Plan
from requorum.plans.recover import seen_revision_warning
from requorum.runs.steps.restore import drop_leased_keys
from requorum.runs.support import first_election, member_api, nospace
from requorum.runs.support.context import Context
from requorum.runs.support.manual_commands import etcdctl_argv
from requorum.runs.support.step_type import StepType
from requorum.runs.verify import kubernetes, limited, prove
from requorum.runs.verify.prove import Proof
from requorum.survey.member.endpoint import Denied

JOIN_SECONDS = 15.0
"""Seconds to wait for a member with a changed peer URL to join on its own, through its outgoing connections."""

MISMATCH_HINT = (
    "do not wipe any disk; run `requorum fence` to stop all members, then `requorum recover`. The recovery "
    "reads every disk in full, and asks you to choose if it cannot determine which disk has the correct data"
)


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    etcdctl, hash_note = (
        etcdctl_argv(plan.started),
        f"all members must report the same hash, at revision {plan.least_revision} or later",
    )
    lines = [
        line(*etcdctl, "endpoint", "health"),
        line(*etcdctl, "endpoint", "status", "-w", "table"),
        line(*etcdctl_argv(plan.started, slow=True), "endpoint", "hashkv", note=hash_note),
        line(*etcdctl, "alarm", "list"),
        *(_nospace_commands(plan) if plan.full else ()),
    ]
    for member in plan.started:
        if member.moved:
            urls, note = (
                ",".join(member.config.peer_urls),
                f"run this only if {member.name} does not join; replace ID with its member ID",
            )
            lines.append(line(*etcdctl, "member", "update", "ID", f"--peer-urls={urls}", note=note))
    return tuple(lines)


def _nospace_commands(plan: Plan) -> tuple[Line, ...]:
    etcdctl = etcdctl_argv(plan.started, slow=True)
    return (
        line(*etcdctl, "compact", "--physical", "REVISION", note="replace REVISION with the current revision minus 1"),
        chain(*(line(*etcdctl_argv((member,), slow=True), "defrag") for member in plan.started)),
        line(
            *etcdctl,
            "alarm",
            "disarm",
            note="if a db still exceeds its quota, first raise quota-backend-bytes and restart that member",
        ),
    )


def do(context: Context, _: None) -> Proof:
    """Verify the cluster, and raise RequorumError for the first check that fails.

    A resumed run repeats the checks, because the power may have failed in the meantime. If they pass, the result of the
    first verification is returned, because a rollback counts new writes from the revision in that result.
    """
    url_warnings = _update_peer_urls(context)
    rejoining = [member.rejoins for member in context.plan.members if member.rejoins]
    first_result = STEP.result_in(context.journal)
    quiet = context.plan.kind != "replace member" and first_result is None
    own_writes = drop_leased_keys.dropped_in(context.journal).revisions
    min_revision = context.min_revision + own_writes
    try:
        with first_election.hastened(context):
            prove.wait_all_healthy(context.clients(), context.down_reason)
        with in_background(lambda: kubernetes.kubernetes_notes(context.clients()[0]) if quiet else ()) as notes:
            proof = prove.compare(context.clients(), min_revision, quiet=quiet, joining_later=rejoining)
    except Denied as err:
        if context.plan.kind == "replace member":
            raise
        proof = limited.verify(context.clients(), min_revision, err)
    except prove.DataMismatch as err:
        if context.plan.kind != "replace member":
            raise
        # The new member is already a voter, so neither a resume nor a rollback can fix this.
        return prove.mismatch_result(context.clients(), f"{err.message}; {MISMATCH_HINT}")
    if first_result is not None:
        return first_result
    quota_warnings = nospace.clear_alarm(context, context.clients(), proof) if proof.hash else ()
    if quota_warnings:
        proof = prove.compare(context.clients(), min_revision, quiet=quiet, joining_later=rejoining)
    if proof.hash:
        proof = replace(proof, notes=(*proof.notes, *notes.result()))
    proof = add_warnings(proof, *url_warnings, *quota_warnings)
    plan = context.plan
    reached = proof.revision - plan.bump - own_writes
    announced = plan.restore or any(reason.code == "seen-revision-lost" for reason in reasons_of(plan))
    if reached < plan.seen_revision and not announced:
        proof = add_warnings(proof, seen_revision_warning(plan.seen_revision, reached))
    return proof


def _update_peer_urls(context: Context) -> list[Reason]:
    """Update the peer URL of each member that cannot join with its old one, or that was given a new one during the run.

    The update is automatic because the run cannot finish without it, or because the operator's edit asks for it. Return
    a warning for each update. Repeated calls change nothing.
    """
    warnings, plan = [], context.plan
    first_members = [member for member in plan.started if member.name in plan.first] or plan.started
    for member in (member for member in plan.started if member.moved):
        try:
            prove.wait_healthy(context.client_of(member), context.down_reason, JOIN_SECONDS)
            if not has_new_peer_urls(context.journal.agreed.member(member.name).config, member.config):
                continue
            why = "was given a new peer URL during the run, in place of"
        except RequorumError:
            if context.down_reason(member.config):
                continue  # the verification reports why it exited
            why = "did not join while registered with its old peer URL"
        peers, urls = member_api.list_members(context, first_members), member.config.peer_urls
        peer = next((peer for peer in peers if peer.name == member.config.name), None)
        if peer is not None and not set(urls) & set(peer.peer_urls):
            member_api.run_etcdctl(
                context, first_members, "member", "update", f"{peer.id:x}", f"--peer-urls={','.join(urls)}"
            )
            text = (
                f"{peer.name} {why} {', '.join(peer.peer_urls)}, so requorum changed the URL to {', '.join(urls)} "
                "with `etcdctl member update`"
            )
            warnings.append(Reason(code="peer-url-updated", subject=member.name, text=text))
    return warnings


STEP = StepType(
    kind="prove",
    description="verifies that all started members are healthy, agree on revision and hash, and have reached the "
    "expected revision",
    runbook_lines=runbook_lines,
    do=do,
    result=Proof,
    repeat="always",
    wait_note=f"waiting up to {prove.HEALTH_SECONDS:.0f} s for all members to become healthy",
)
