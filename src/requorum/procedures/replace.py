"""The plan that replaces one member while quorum holds: removed, set aside, added as a learner, promoted. Pure."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.errors import Refused, UsageError
from requorum.evidence.majority import not_compared
from requorum.evidence.model import (
    LiveEvidence,
    LogEvidence,
    MemberEvidence,
    Peer,
    Survey,
    Unknown,
)
from requorum.procedures import ahead, gates, names
from requorum.procedures.model import Plan, PlanMember
from requorum.procedures.recover import Outline, bring, new_plan, planned_member, with_images, with_phases
from requorum.reasons import Reason, with_warnings
from requorum.shellwords import quote
from requorum.verdict.checks import leftovers, settings
from requorum.verdict.checks.members import KEEP_A_COPY
from requorum.verdict.cluster.wal_checks import majority, runs_now
from requorum.verdict.model import Verdict

_NEVER = "never restore a snapshot on one member of a cluster that lives"


@leftovers.half_done_first
def replace_plan(
    survey: Survey, verdict: Verdict, name: str, *, on: str = "", run: str, tools: str, powered_off: Sequence[str] = ()
) -> Plan:
    """The plan to replace the member ``name``, on its own host or on another (``on``). Each is a host, a member name or an ID.

    Raises Refused when quorum does not hold, or would not hold on the way.
    """
    known = names.of_survey(survey)
    name = member_named(known, name, on=on, powered_off=powered_off)
    on = on and known.host(on, "--with")
    survey = _with_listed_names(survey, known)
    live = [member for member in survey.members if serves(member) and member.name != name]
    for member in survey.members:
        if member.name == name and (why := ahead.why(survey, member)):
            stop_first = (
                f"{name}'s etcd is running, so it may only have advanced since the others were asked: stop it and rerun the "
                f"command; if that is refused too, "
                if runs_now(member)
                else ""
            )
            raise Refused(
                f"{name} is not replaced: {why}",
                code="stopped-disk-ahead",
                hint=f"{stop_first}keep its disk, and decide which side is right; "
                f"{gates.fence_first(verdict)}: every disk is read in full then; "
                f"if its disk is to be given up: move its data dir aside, then replace it",
            )
    listed = _listed(live)
    away = {number for node in known.nodes if node.member == name and not node.answers for number in node.ids}
    old = next((peer for peer in listed if peer.name == name), None)
    old = old or next((peer for peer in listed if not peer.name and peer.id in away), None)
    members = [planned_member(member, "keep", "", survey, tools, run) for member in live]
    if not on and all(member.pod_image for member in members) and (lost := _lost(survey, name, powered_off)):
        old = old or next((peer for peer in listed if peer.name == lost), None)
        _gate_quorum(survey, listed, old, name)
        plan = new_plan(survey, verdict, run, tools, tuple(members), tuple(powered_off))
        return _removal(replace(plan, least_revision=_revision(live)), (old and old.name) or lost, old, listed)
    target = _target(survey, name, on)
    old = old or _listed_under_another_name(survey, listed, target, name)
    _gate_healthy(survey, listed, name)
    _gate_quorum(survey, listed, old, name)
    _gate_identity(listed, old, target, name)
    _gate(survey, listed, old, target, name, on, powered_off)
    if refusal := settings.coded_refusal(survey, [target]):
        raise Refused(refusal.text, code=refusal.code, hint=refusal.hint)
    assert target.known_config
    stay = [peer for peer in listed if peer is not old]
    urls = target.known_config.peer_urls
    joins = [f"{peer.name}={url}" for peer in stay for url in peer.peer_urls if peer.name]
    joins += [f"{target.known_config.name}={url}" for url in urls]
    members.append(planned_member(target, "replace", why_down(survey, name), survey, tools, run))
    plan = with_warnings(
        replace(
            new_plan(survey, verdict, run, tools, tuple(members), tuple(powered_off)),
            kind="replace member",
            summary=f"replace {name}: {why_down(survey, name)}",
            replaces=old.id if old else 0,
            joins=",".join(joins),
            least_revision=_revision(live),
        ),
        (*_moved(name, on, target), *_unknown_disk(survey, name)),
    )
    return with_phases(plan, REPLACE)


def member_named(known: names.Names, name: str, *, on: str = "", powered_off: Sequence[str] = ()) -> str:
    """Resolve the member to replace. One that was removed and has no host any more is known only by the operator's word."""
    return name if (on or name in powered_off) and not known.knows(name) else known.member(name, "member replace")


def _with_listed_names(survey: Survey, known: names.Names) -> Survey:
    """Give a member whose configuration was not read the name that the cluster lists it by, instead of its host's."""
    listed = {node.host: node.member for node in known.nodes}
    taken = {member.name for member in survey.members}
    members = (
        replace(member, name=listed[member.host])
        if member.known_config is None and listed[member.host] not in taken
        else member
        for member in survey.members
    )
    return replace(survey, members=tuple(members))


def _revision(live: Sequence[MemberEvidence]) -> int:
    return max(member.status.revision for member in live if member.status)


def _lost(survey: Survey, name: str, powered_off: Sequence[str]) -> str:
    """A member's host, where that is off or has nothing of the control plane any more; kubeadm calls the member by its name.

    Only kubeadm can give it certificates and manifests, and its join fails while a member that is down is listed.
    """
    bare = {host.name for host in survey.hosts if not (host.pods or host.fault or host.unreachable)}
    seen = next((member for member in survey.members if name in (member.name, member.host)), None)
    if seen is None or not seen.reachable:
        return name if name in powered_off else ""
    return seen.host if seen.absent and seen.host in bare else ""


def _removal(plan: Plan, name: str, old: Peer | None, listed: Sequence[Peer]) -> Plan:
    """The plan that makes way for ``kubeadm join``."""
    join = (
        f"kubectl delete node {quote(name)}; on {plan.speaker.host}: kubeadm token create --print-join-command --certificate-key "
        f"$(kubeadm init phase upload-certs --upload-certs | tail -1); then type the kubeadm join that it prints on the new host"
    )
    if old is None:
        raise Refused(
            f"the cluster has no member {name} to remove, and only kubeadm can set its host up",
            code="not-a-member",
            hint=join,
        )
    plan = with_warnings(
        replace(
            plan,
            kind="replace member",
            summary=f"remove {name}, whose host is lost",
            lost=name,
            replaces=old.id,
            joins=",".join(
                f"{peer.name}={url}" for peer in listed if peer is not old and peer.name for url in peer.peer_urls
            ),
        ),
        (
            Reason(
                code="member-removed-only",
                subject=name,
                text=f"{name} is removed only, and the cluster is one member short until a host joins: {join}",
            ),
        ),
    )
    return with_phases(plan, REMOVE)


def _unknown_disk(survey: Survey, name: str) -> tuple[Reason, ...]:
    """That what is set aside may be all that is left of something."""
    return tuple(
        Reason(code="data-not-compared", subject=name, text=f"{name}: {KEEP_A_COPY}")
        for member in survey.members
        if member.name == name and not_compared(member, survey.untied)
    )


def _moved(name: str, on: str, target: MemberEvidence) -> tuple[Reason, ...]:
    """What is left to do where another host took the place."""
    if not on or target.name == name:
        return ()
    text = f"the other members' configuration still names {name} in initial-cluster: it only counts for a dir that is wiped"
    return (
        Reason(
            code="initial-cluster-outdated",
            subject=name,
            text=f"{text}; write {target.name} there when you write it next",
        ),
    )


def _all(plan: Plan) -> tuple[PlanMember, ...]:
    return plan.members


def _new(plan: Plan) -> tuple[PlanMember, ...]:
    return (plan.replaced,)


def _staying_bare(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in bring(plan) if member.role == "keep")


def _new_bare(plan: Plan) -> tuple[PlanMember, ...]:
    """The new member's host where it lacks programs. For a static pod its runtime may have to be started: not before the
    fence, or kubelet would start etcd on the old disk."""
    return tuple(member for member in bring(plan) if member.role == "replace")


def _departing(plan: Plan) -> tuple[None, ...]:
    """One step where the cluster still lists the member; none where it does not."""
    return (None,) if plan.replaces else ()


def _is_corrupt(survey: Survey, member: MemberEvidence, listed: Sequence[Peer]) -> bool:
    """Whether a CORRUPT alarm stands, and a majority has one hash where this member has another."""
    answers = {one.name: one.status for one in survey.members if one.status}
    own = answers.pop(member.name).hash
    others = [live.hash for live in answers.values() if live.hash != own and live.hash.split()[1:] == own.split()[1:]]
    alarmed = any("CORRUPT" in error for live in answers.values() for error in live.errors)
    return alarmed and any(2 * others.count(digest) > len(listed) for digest in others)


def serves(member: MemberEvidence) -> bool:
    """Whether a member votes, has a leader and answers."""
    return member.status is not None and bool(member.status.leader) and not member.status.learner


def would_not_restart(member: MemberEvidence) -> str:
    """Why a member that runs would not start again; else empty. etcd reads its log only when it starts, so it serves on over
    damage there. Its db changes while it is read, and is not judged."""
    log = member.log
    runs = member.status is not None
    return log.refusals[0] if runs and isinstance(log, LogEvidence) and log.faults and log.refusals else ""


def _listed(live: Sequence[MemberEvidence]) -> tuple[Peer, ...]:
    for member in live:
        if member.status and member.status.members:
            return member.status.members
    raise Refused(
        "no member that serves could be asked who the members are",
        code="members-unknown",
        hint="look first: requorum survey",
    )


def _target(survey: Survey, name: str, on: str) -> MemberEvidence:
    """The evidence of where the new member will run."""
    if on:
        member = next((member for member in survey.members if member.host == on), None)
        if member is None:
            raise UsageError(f"--with {quote(on)}: it is no etcd host of the inventory")
        return member
    member = next((member for member in survey.members if member.name == name), None)
    if member is None:
        raise UsageError(
            f"{name} has no surveyed host: it is powered off, or not in the inventory",
            code="not-a-member",
            hint="bring its host back, or add it to the inventory; for a new host in its place: --with HOST",
        )
    return member


def _listed_under_another_name(
    survey: Survey, listed: Sequence[Peer], target: MemberEvidence, name: str
) -> Peer | None:
    """Find the member to replace by its peer URL: it may have been renamed, or added but never started.

    A peer that another surveyed member accounts for is not that member: a copied configuration has its URL too.
    """
    others = [member for member in survey.members if member.name != name]
    taken = {member.name for member in others}
    ids = {member.status.member_id for member in others if member.status}
    urls = set(target.known_config.peer_urls) if target.known_config else set()
    return next(
        (peer for peer in listed if urls & set(peer.peer_urls) and peer.name not in taken and peer.id not in ids), None
    )


def _gate_identity(listed: Sequence[Peer], old: Peer | None, target: MemberEvidence, name: str) -> None:
    """Refuse a target that is configured as a member that stays: the run would take its place and set its data aside."""
    if target.known_config is None:
        return
    for peer in listed:
        if peer is not old and (
            peer.name == target.known_config.name or set(peer.peer_urls) & set(target.known_config.peer_urls)
        ):
            other = peer.name or f"{peer.id:x}"
            raise Refused(
                f"{target.host} cannot replace {name}: its configuration has the name or peer URL of the member {other}",
                code="target-is-member",
                hint=f"choose another host with --with HOST; or, if {target.host} is not {other}'s host, correct the name and "
                f"peer URL in its etcd configuration",
            )


def why_down(survey: Survey, name: str) -> str:
    """Why a member does not serve, as its disk and its process tell."""
    member = next((member for member in survey.members if member.name == name), None)
    if member is None:
        return "it was not surveyed"
    if not member.reachable:
        return member.config.unknown if isinstance(member.config, Unknown) else "its host cannot be reached"
    if isinstance(member.log, Unknown):
        return f"its log cannot be read: {member.log.unknown}"
    if isinstance(member.db, Unknown):
        return f"its db cannot be read: {member.db.unknown}"
    if member.log.refusals:
        return member.log.refusals[0]
    if member.db.faults:
        return f"its db is damaged: {member.db.faults[0].detail}"
    return member.live.unknown if isinstance(member.live, Unknown) else "it serves"


def _gate_healthy(survey: Survey, listed: Sequence[Peer], name: str) -> None:
    here = next((member for member in survey.members if member.name == name), None)
    if here is not None and serves(here) and not (would_not_restart(here) or _is_corrupt(survey, here, listed)):
        raise Refused(
            f"{name} serves and has a leader: there is nothing to replace", code="member-healthy", hint=_NEVER
        )


def _gate_quorum(survey: Survey, listed: Sequence[Peer], old: Peer | None, name: str) -> None:
    """Refuse unless a quorum serves now, counting the member to replace, and would still serve without it."""
    voters = [peer for peer in listed if not peer.learner]
    alive = {one.status.member_id for one in survey.members if serves(one) and one.status}
    serving = [peer for peer in voters if peer.id in alive]
    if len(serving) < majority(len(voters)):
        raise Refused(
            f"{len(serving)} of {len(voters)} voters serve, {majority(len(voters))} are needed to change the members",
            code="no-quorum",
            hint="without quorum the cluster is recovered: requorum recover",
        )
    staying = len([peer for peer in serving if peer is not old])
    if staying < majority(len(voters)):
        raise Refused(
            f"without {name} only {staying} of {len(voters)} voters would serve: quorum would be lost",
            code="quorum-at-risk",
            hint="first start or replace the members that are down; requorum check names them",
        )


def _gate(
    survey: Survey,
    listed: Sequence[Peer],
    old: Peer | None,
    target: MemberEvidence,
    name: str,
    on: str,
    powered_off: Sequence[str],
) -> None:
    others = [peer for peer in listed if peer.learner and peer is not old]
    if others:
        learners = ", ".join(peer.name or f"{peer.id:x}" for peer in others)
        raise Refused(
            f"{learners} is a learner already, and etcd takes one at a time",
            code="learner-exists",
            hint="let it be promoted, or remove it, first",
        )
    here = next((member for member in survey.members if member.name == name), None)
    if not target.reachable or isinstance(target.config, Unknown) or isinstance(target.place, Unknown):
        why = next((part.unknown for part in (target.config, target.place) if isinstance(part, Unknown)), "unreachable")
        raise Refused(
            f"{target.host} cannot take the new member: {why}",
            code="target-unusable",
            hint="put it right, or name another: --with HOST",
        )
    if target.place.obstacle:
        raise Refused(
            f"{target.host} cannot take the new member: {target.place.obstacle}",
            code="layout-obstacle",
            hint=target.place.remedy,
        )
    if target.place.wal_fixed:
        raise Refused(
            f"{target.host} cannot take the new member: its WAL dir {target.place.wal_dir} is a link or a mount, and an etcd "
            f"that begins empty removes it to make a folder of its own",
            code="layout-obstacle",
            hint=f"let wal-dir in its configuration be a folder below it ({target.place.wal_dir}/wal), then try again",
        )
    if on and isinstance(target.live, LiveEvidence):
        raise Refused(
            f"{on} runs an etcd already, of cluster {target.live.cluster_id:x}",
            code="member-running",
            hint="stop it, or name a host where none runs",
        )
    if on and here is not None and here.host != on and not here.reachable and name not in powered_off:
        raise Refused(
            f"{name}'s host {here.host} cannot be reached, and etcd may run there",
            code="member-unreachable",
            hint=f"if it is certainly off: --powered-off {quote(here.host)}",
        )


REPLACE: Outline = [
    ("lock every member", "lock", _all),
    ("pin the pods' images, so that kubelet does not delete them", "pin images", with_images),
    ("bring etcd's programs where they are missing", "bring tools", _staying_bare),
    ("save a snapshot first", "save snapshot", None),
    ("wait until it is whole", "finish snapshot", None),
    ("fence the member, so that nothing can start it, and stop what runs", "fence", _new),
    ("bring etcd's programs there, if they are missing", "bring tools", _new_bare),
    ("preflight", "preflight", _new),
    ("the last question: nothing has been moved yet", "the operator's word", None),
    ("remove it from the cluster", "remove member", _departing),
    ("set its data aside", "set aside", _new),
    ("add it as a learner: it does not vote yet", "add learner", None),
    ("configure: the members of now, state existing, fence lifted", "configure", _new),
    ("start it, empty", "start", _new),
    ("wait until it has caught up, and let it vote", "promote", None),
    ("prove", "prove", None),
    ("unpin the images", "unpin images", with_images),
    ("unlock", "unlock", _all),
]

REMOVE: Outline = [
    phase for phase in REPLACE if phase[2] not in (_new, _new_bare) and phase[1] not in ("add learner", "promote")
]
"""A replacement without all that concerns the new member."""
