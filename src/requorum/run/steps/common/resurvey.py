"""Now that nothing moves any more: read every disk in full and decide again. This decision is the one that is carried out.

What it promises less than the plan that the operator agreed to is asked about before anything is moved; where nobody can be
asked, the run ends here.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from requorum.errors import Refused, RequorumError, Unreachable
from requorum.etcd.binaries import Binaries
from requorum.evidence.model import MemberEvidence, Survey
from requorum.hosts.connection import Connections
from requorum.inventory.inventory import Host, Inventory
from requorum.procedures import effective_plan, names
from requorum.procedures.effective_plan import LastLook
from requorum.procedures.model import Plan
from requorum.procedures.recover import holding_run, make_plan
from requorum.procedures.regressions import weaker
from requorum.procedures.skip_host import without
from requorum.reasons import reasons_of, with_warnings
from requorum.run.support import mirrors
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, comment, line, quote
from requorum.survey import gather
from requorum.verdict import model
from requorum.verdict.decide import decide
from requorum.verdict.model import Source, Verdict


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    copies = (comment(mirrors.note(plan)),) if plan.without_python else ()
    return (
        comment("every disk is read again, in full; the verdict must be the same"),
        *copies,
        line("requorum", "survey", "--verify"),
    )


def do(context: Context, _: None) -> LastLook:
    """What is in force from here on. Raises Refused when it is less than was agreed to and nobody can be asked, or when
    there is no plan any more."""
    agreed = without(context.journal.agreed, context.journal.left_out)
    readers = mirrors.for_survey(context)
    survey = survey_again(agreed, context.connections, context.programs, readers)
    gate_silent(survey)
    verdict = decide(survey)
    changed = f"etcd is fenced on {', '.join(member.name for member in context.members)}; no member's data was changed"
    back = f"requorum rollback {agreed.run} lifts the fences, then plan again: the new plan says what the disks say now"
    if off := "".join(f" --powered-off {quote(host)}" for host in context.journal.left_out):
        back = f"requorum rollback {agreed.run} lifts the fences, and requorum recover{off} then begins anew with the others"
    elif agreed.without_python:
        back = mirrors.way_back(agreed, verdict)
    try:
        now = plan_now(agreed, survey, verdict)
    except RequorumError as err:
        raise Refused(
            f"what the disks say now is not what the plan was made from: {err.message}",
            code="plan-outdated",
            changed=changed,
            hint=back,
        ) from err
    less = weaker(agreed, now)
    decided = effective_plan.decision(agreed, now, less, witnesses(verdict))
    if bare := effective_plan.without_programs(agreed, effective_plan.decided_on(agreed, decided)):
        raise Refused(
            f"{', '.join(bare)} can be started now and could not before, and has no programs of etcd",
            code="binaries-missing",
            changed=changed,
            hint=back,
        )
    if less and context.yes:
        raise Refused(
            f"the disks, read again in full, promise less than the plan that was agreed to: {'; '.join(less)}",
            code="plan-weaker",
            changed=changed,
            hint=f"{back}; requorum resume {agreed.run}, without --yes, asks you on a terminal",
        )
    return LastLook(
        verdict=verdict.kind,
        summary=verdict.summary,
        source=now.source,
        least_revision=now.least_revision,
        decision=decided,
    )


def gate_silent(survey: Survey) -> None:
    """Raise Unreachable where a host does not answer any more: that is no news of what its disk holds."""
    why = {host.name: host.unreachable for host in survey.hosts}
    silent = [member.host for member in survey.members if not member.reachable]
    if silent:
        raise Unreachable("; ".join(why.get(host) or f"{host}: no answer" for host in silent), hosts=silent)


def plan_now(agreed: Plan, survey: Survey, verdict: Verdict) -> Plan:
    """The plan that would be made of what the disks say now: from the source that was agreed to while that is there, and
    nothing else loses less (a source that the operator named is never passed over).

    Raises RequorumError where there is none: a gate forbids it, or nothing is left to rebuild from.
    """
    if verdict.cluster_id != agreed.cluster_id:
        raise Refused(
            f"the cluster id is {verdict.cluster_id:x}, it was {agreed.cluster_id:x}", code="cluster-id-changed"
        )
    wanted = agreed.source.id if agreed.source else ""
    source = next((source for source in verdict.sources if source.id == wanted), None)
    keeps = source is not None and (agreed.named or not _loses_less(verdict, source))
    out = [name for member in agreed.members if member.role == "left out" for name in (member.name, member.host)]
    out += names.voters_at(survey, [member for member in agreed.members if member.role == "left out"])
    now = make_plan(
        survey,
        verdict,
        run=agreed.run,
        tools=agreed.tools,
        powered_off=(*agreed.powered_off, *out),
        without=[member.name for member in agreed.only_read],
        source_id=wanted if keeps else "",
        named=agreed.named and keeps,
        held=holding_run(member.deployment for member in agreed.members),
    )
    named = {reason.key: reason for reason in reasons_of(agreed) if reason.code in ("member-off", "member-dropped")}
    kept = [
        named.get(reason.key, reason)  # the first look knew the hosts that are off, and could name them
        for reason in reasons_of(now)
        if not (reason.code in ("member-off", "member-dropped") and reason.subject in out)
    ]
    return with_warnings(replace(now, seen_revision=agreed.seen_revision, powered_off=agreed.powered_off), kept)


def _loses_less(verdict: Verdict, source: Source) -> bool:
    """Whether a start as is, or the best source, loses fewer writes than this one."""
    if verdict.start is not None:
        return source.loss.at_most != 0
    best = verdict.sources[0].loss
    return best.known and (not source.loss.known or best.at_most < source.loss.at_most)


def witnesses(verdict: Verdict) -> tuple[str, ...]:
    """The members whose dbs count: whatever is built must hold what they hold up to its revision. A db that a majority
    outvotes is no source, and no witness."""
    return tuple(
        dict.fromkeys(
            source.member
            for source in verdict.sources
            if source.kind in (model.OWN_LOG, model.BARE_DB) and not source.last_resort
        )
    )


def survey_again(
    plan: Plan, connections: Connections, binaries: Binaries | None, readers: Connections | None = None
) -> Survey:
    """Read every disk that a plan is about, in full; in the order of the first look, as findings name members in theirs."""
    order = [host.name for host in plan.hosts]
    about = [*(member for member in plan.members if member.role != "left out"), *plan.only_read]
    hosts = tuple(
        Host(name=member.host, roles=("etcd",), etcd=member.deployment.named, address=plan.host(member.host).address)
        for member in sorted(about, key=lambda member: order.index(member.host))
    )
    at_hand = binaries or next((member.tools for member in plan.members if not member.deployment.supervised), None)
    cluster = plan.cluster.rsplit("-", 1)[0]
    inventory = Inventory(path=Path("/"), cluster=cluster, hosts=hosts, tools=None, snapshots=())
    survey = gather.survey_hosts(
        inventory, connections, at_hand, in_full=True, snapshots=plan.snapshots, readers=readers
    )
    members = tuple(_without_own(member, plan.run) for member in survey.members)
    survey = replace(survey, members=members, seen_revision=plan.seen_revision)
    return only_reading(survey, [member.name for member in plan.only_read])


def only_reading(survey: Survey, names: Sequence[str]) -> Survey:
    """The survey as it is once nothing may be written on some members' disks: none of them can be started."""
    said = "it is left out by your word"
    return replace(
        survey,
        members=tuple(
            replace(member, place=replace(member.layout, read_only=True, obstacle=member.layout.obstacle or said))
            if member.name in names and member.layout
            else member
            for member in survey.members
        ),
    )


def _without_own(member: MemberEvidence, run: str) -> MemberEvidence:
    """A member without what this very run has made beside its data: that is no news, and no danger."""
    if member.leftovers is None:
        return member
    runs = tuple(other for other in member.leftovers.runs if other.run != run)
    return replace(member, around=replace(member.leftovers, runs=runs))


def another_to_the_letter(agreed: Plan, now: Plan) -> str:
    """Why a plan that was saved for later does not fit what the disks say now, to the letter; empty when it does.

    What is less than agreed to is told by :func:`requorum.procedures.regressions.weaker`; this is about the rest: logs that grew,
    members that could be started and could not before.
    """
    if now.kind != agreed.kind:
        return f"it is {now.kind!r} now: {now.summary}"
    if [(member.name, member.role) for member in now.members] != [
        (member.name, member.role) for member in agreed.members
    ]:
        return f"the members to start are now {', '.join(member.name for member in now.started)}"
    if now.first != agreed.first:
        return f"those to start first are now {', '.join(now.first)}"
    before, after = agreed.source, now.source
    if before and after and (before.id, before.to_index, before.revision) != (after.id, after.to_index, after.revision):
        return f"the source {after.id} now goes to entry {after.to_index} and revision {after.revision}"
    return ""


STEP = StepType(
    kind="look again",
    does="reads every disk in full, and decides again: this decision is the one that is carried out",
    by_hand=by_hand,
    do=do,
    result=LastLook,
    again="until data is moved",
)
