"""The proof: every started member healthy, at one revision with one hash, not below what was predicted."""

from dataclasses import replace

from requorum.errors import RequorumError
from requorum.procedures.model import Plan
from requorum.procedures.recover import seen_warning
from requorum.proof import aftercare, limited, prove
from requorum.proof.prove import Proof
from requorum.reasons import Reason, add_warnings, reasons_of
from requorum.run.support import member_api, nospace
from requorum.run.support.context import Context
from requorum.run.support.manual_commands import ctl
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, chain, line
from requorum.survey.member.endpoint import Denied

ALONE_SECONDS = 15.0
"""So long a member with another peer URL than the cluster knows may take to join by itself: it calls the others, and is heard."""

DECIDE = (
    "keep every disk; requorum fence stops them all, and requorum recover then reads every disk in full, and asks you where "
    "they do not tell which is right"
)


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    etcdctl, equal = ctl(plan.started), f"equal on all, at revision {plan.least_revision} or later"
    lines = [
        line(*etcdctl, "endpoint", "health"),
        line(*etcdctl, "endpoint", "status", "-w", "table"),
        line(*ctl(plan.started, slow=True), "endpoint", "hashkv", note=equal),
        line(*etcdctl, "alarm", "list"),
        *(_room_by_hand(plan) if plan.full else ()),
    ]
    for member in plan.started:
        if member.moved:
            urls, note = ",".join(member.config.peer_urls), f"the id of {member.name}; only if it does not join"
            lines.append(line(*etcdctl, "member", "update", "ID", f"--peer-urls={urls}", note=note))
    return tuple(lines)


def _room_by_hand(plan: Plan) -> tuple[Line, ...]:
    etcdctl = ctl(plan.started, slow=True)
    return (
        line(*etcdctl, "compact", "--physical", "REVISION", note="the one before the newest"),
        chain(*(line(*ctl((member,), slow=True), "defrag") for member in plan.started)),
        line(
            *etcdctl,
            "alarm",
            "disarm",
            note="if a db stays over its quota, first raise quota-backend-bytes and restart its member",
        ),
    )


def do(context: Context, _: None) -> Proof:
    """Raises RequorumError with the first thing that is not as promised. Done again, because the power may have failed since, the
    first proof stands: a rollback counts from there what was written."""
    told = _make_known(context)
    later = [member.rejoins for member in context.plan.members if member.rejoins]
    before = STEP.of(context.journal)
    quiet = context.plan.kind != "replace member" and before is None
    try:
        proof = prove.prove(context.asked(), context.least_revision, context.dead, quiet=quiet, later=later)
    except Denied as err:
        if context.plan.kind == "replace member":
            raise
        proof = limited.verify(context.asked(), context.least_revision, err)
    except prove.Different as err:
        if context.plan.kind != "replace member":
            raise
        return prove.unequal(context.asked(), f"{err.message}; {DECIDE}")  # the new member votes: no run can mend that
    if before is not None:
        return before
    made = nospace.make(context, context.asked(), proof) if proof.hash else ()
    if made:
        proof = prove.compare(context.asked(), context.least_revision, quiet=quiet, later=later)
    if context.plan.kind != "replace member" and proof.hash:
        proof = replace(proof, notes=(*proof.notes, *aftercare.look(context.asked()[0])))
    proof = add_warnings(proof, *told, *made)
    plan = context.plan
    reached = proof.revision - plan.bump
    if reached < plan.seen_revision and not any(reason.code == "seen-revision-lost" for reason in reasons_of(plan)):
        proof = add_warnings(proof, seen_warning(plan.seen_revision, reached))
    return proof


def _make_known(context: Context) -> list[Reason]:
    """Tell the cluster the new peer URLs of members that moved, where they do not join without it: then it is not left to the
    operator, as nothing would come of the run. Returns what was done; done again, it changes nothing."""
    out = []
    moved = {member.config.name: member for member in context.plan.started if member.moved}
    for asked in context.asked():
        if asked.config.name not in moved:
            continue
        try:
            prove.wait_healthy(asked, context.dead, ALONE_SECONDS)
        except RequorumError:
            speakers = [member for member in context.plan.started if member.name in context.plan.first]
            peer = next((peer for peer in member_api.listed(context, speakers) if peer.name == asked.config.name), None)
            urls = asked.config.peer_urls
            if peer is not None and not set(urls) & set(peer.peer_urls):
                member_api.ctl(context, speakers, "member", "update", f"{peer.id:x}", f"--peer-urls={','.join(urls)}")
                out.append(
                    Reason(
                        code="peer-url-updated",
                        subject=asked.name,
                        text=f"{peer.name} did not join while the cluster knew it at {', '.join(peer.peer_urls)}: "
                        f"it was made known at {', '.join(urls)} (member update)",
                    )
                )
    return out


STEP = StepType(
    kind="prove",
    does="proves the result: every started member healthy, at one revision with one hash, not below what was predicted",
    by_hand=by_hand,
    do=do,
    result=Proof,
    again="always",
    waits=f"until every member is healthy, {prove.HEALTH_SECONDS:.0f} s at most",
)
