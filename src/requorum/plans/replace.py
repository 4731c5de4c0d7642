"""Plan the replacement of one member while the cluster has quorum.

The run removes the member, sets its data aside, adds it back as a learner and promotes it.
"""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import Refused, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import operand, quote
from requorum.plans import gates, names, obstacles, rejoin
from requorum.plans.choices import NO_EXCLUSIONS, Exclusions
from requorum.plans.model import Plan, PlanMember
from requorum.plans.outlines import (
    HAND_BACK,
    Outline,
    all_members,
    hosts_with_images,
    members_needing_binaries,
    with_phases,
)
from requorum.plans.planning import new_plan, planned_member
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.majority import could_not_compare
from requorum.survey.evidence.model import MemberEvidence, Peer, Survey, Unknown
from requorum.verdict import start_checks
from requorum.verdict.checks import leftovers, settings
from requorum.verdict.checks.leftovers import displaced_refusal
from requorum.verdict.checks.members import NOT_COMPARED_WARNING, describe_unusable
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk
from requorum.verdict.cluster.wal_checks import is_running, majority
from requorum.verdict.model import Verdict

_NO_RESTORE_HINT = "never restore a snapshot on a single member of a live cluster"


@leftovers.mention_unfinished_runs
def replace_plan(
    survey: Survey,
    verdict: Verdict,
    name: str,
    *,
    new_host: str = "",
    run: str,
    bin_dir: str,
    exclusions: Exclusions = NO_EXCLUSIONS,
    inventory: rejoin.InventoryFile | None = None,
) -> Plan:
    """Return the plan to replace the member ``name``, on its current host or on ``new_host``.

    ``name`` and ``new_host`` can each be a host name, a member name or a member ID. Raises Refused if the cluster has
    no quorum or would lose it during the replacement. If the host is gone, or its installer must set it up again, the
    plan only removes the member.
    """
    resolver = names.from_survey(survey)
    name = resolve_member(resolver, name, may_be_gone=bool(new_host) or name in exclusions.powered_off)
    new_host = new_host and resolver.host(new_host, "--with")
    survey = _with_listed_names(survey, resolver)
    _refuse_disk_ahead(survey, verdict, name)

    # ``live`` never includes the member to replace. ``old`` is its entry in ``listed``, or None if it has none.
    live = _other_serving_voters(survey, name)
    listed = _member_list(live)
    old = _find_by_name(listed, name) or _find_unnamed(listed, resolver, name)
    kept = tuple(planned_member(member, "keep", "", survey, bin_dir, run) for member in live)

    host = rejoin.host_of(survey, name)
    if not new_host and (steps := _steps_after_removal(survey, name, host, exclusions, inventory)):
        old = old or rejoin.old_member(survey, host)
        if old is None:
            raise Refused(f"cannot replace {name}: it is not a member of the cluster", code="not-a-member", hint=steps)
        _require_quorum(survey, listed, old, name)
        plan = new_plan(survey, verdict, run, bin_dir, kept, exclusions)
        hosts = tuple(other for other in plan.hosts if other.name != host)  # its API server cannot be ready
        plan = replace(plan, least_revision=_highest_revision(live), hosts=hosts)
        return _removal_plan(plan, old.name or name, old, listed, steps)

    target = _find_target(survey, name, new_host)
    old = old or _find_by_peer_url(survey, listed, target, name)
    _refuse_healthy_member(survey, listed, name)
    _require_quorum(survey, listed, old, name)
    _check_identity(listed, old, target, name)
    _check_can_join(survey, listed, old, target, name, new_host, exclusions)
    _check_can_start(survey, verdict, target, live)

    reason = down_reason(survey, name)
    successor = planned_member(target, "replace", reason, survey, bin_dir, run)
    plan = replace(
        new_plan(survey, verdict, run, bin_dir, (*kept, successor), exclusions),
        kind="replace member",
        summary=f"replace {name}: {reason}",
        replaces=old.id if old else 0,
        joins=_initial_cluster(listed, old, target),
        least_revision=_highest_revision(live),
    )
    warnings = (*_initial_cluster_warning(name, new_host, target), *_not_compared_warning(survey, name))
    return with_phases(with_warnings(plan, warnings), REPLACE)


def resolve_member(resolver: names.NameResolver, name: str, *, may_be_gone: bool) -> str:
    """Resolve the name of the member to replace.

    A removed member whose host is gone does not appear in the survey. So an unknown name is accepted if the member
    ``may_be_gone``, which the operator says with ``--with`` or ``--powered-off``.
    """
    if may_be_gone and not resolver.knows(name):
        return name
    return resolver.member(name, "member replace")


def _with_listed_names(survey: Survey, resolver: names.NameResolver) -> Survey:
    """Return the survey with placeholder member names replaced by the names in the cluster's member list.

    The survey uses the host name as a placeholder if it could not read a member's configuration.
    """
    listed = {node.host: node.member for node in resolver.nodes}
    taken = {member.name for member in survey.members}
    members = (
        replace(member, name=listed[member.host])
        if member.known_config is None and listed[member.host] not in taken
        else member
        for member in survey.members
    )
    return replace(survey, members=tuple(members))


def _refuse_disk_ahead(survey: Survey, verdict: Verdict, name: str) -> None:
    """Raise Refused if the member's disk may hold writes that the live cluster has lost."""
    for member in survey.members:
        if member.name == name and (reason := reason_to_keep_disk(survey, member)):
            stop_first = ""
            if is_running(member):
                stop_first = (
                    f"{name} is running. It may only appear to be ahead because it was queried after the other "
                    "members. Stop it and rerun the command. If the command is refused again, "
                )
            raise Refused(
                f"cannot replace {name}: {reason}",
                code="stopped-disk-ahead",
                hint=Hint(
                    f"{stop_first}keep the disk until you know which has the correct data: the disk or the live "
                    "cluster. To abandon the disk, move its data dir aside and rerun the command. Alternatively, ",
                    gates.fence_hint(verdict),
                    " (planning reads every disk in full)",
                ),
            )


def _other_serving_voters(survey: Survey, name: str) -> list[MemberEvidence]:
    return [member for member in survey.members if is_serving_voter(member) and member.name != name]


def _initial_cluster(listed: Sequence[Peer], old: Peer | None, successor: MemberEvidence | None = None) -> str:
    """Return the value of ``initial-cluster`` after ``old`` has left and any ``successor`` has joined."""
    entries: list[str] = []
    for peer in listed:
        if peer is not old and peer.name:
            entries += [f"{peer.name}={url}" for url in peer.peer_urls]
    if successor:
        config = successor.known_config
        assert config  # _check_can_join refuses a host without one
        entries += [f"{config.name}={url}" for url in config.peer_urls]
    return ",".join(entries)


def _highest_revision(live: Sequence[MemberEvidence]) -> int:
    return max(member.known_live.revision for member in live if member.known_live)


def _steps_after_removal(
    survey: Survey, name: str, host: str, exclusions: Exclusions, inventory: rejoin.InventoryFile | None
) -> Hint | None:
    """Return how the member's successor is added if this run can only remove the member, otherwise None.

    That is so if the host is gone, or is blank and has an installer that adds the member itself. A pod or container has
    no host to lose. Raises Refused for a blank host on which the operator must install etcd first.
    """
    if not all(advice_for(member, survey).has_host for member in survey.members):
        return None
    if host in rejoin.blank_hosts(survey):
        facts = rejoin.rejoin_for(survey, host, inventory)
        if not facts.installer or (facts.member and not facts.remove_first):
            raise Refused(
                f"{host} cannot run the new member: etcd is not set up there", code="target-unusable", hint=facts.steps
            )
        return Hint(f"to bring {host} back, ", facts.steps)
    answers = any(member.reachable and name in (member.name, member.host) for member in survey.members)
    if not answers and (name in exclusions.powered_off or host in exclusions.powered_off):
        return Hint("to add a host, ", rejoin.new_host_steps(survey, inventory))
    return None


def _removal_plan(plan: Plan, name: str, old: Peer, listed: Sequence[Peer], steps: Hint) -> Plan:
    """Return a plan that only removes the member. ``steps`` says how to add its successor."""
    voters = len([peer for peer in listed if peer is not old and not peer.learner])
    risk = " and stops if either of its 2 voters fails" if voters == 2 else ""
    warning = Reason(
        code="member-removed-only",
        subject=name,
        text=Hint(f"without {name}, the cluster is one member short{risk}; ", steps),
    )
    plan = replace(
        plan,
        kind="replace member",
        summary=f"remove {name}, whose host is lost",
        lost=name,
        replaces=old.id,
        joins=_initial_cluster(listed, old),
    )
    return with_phases(with_warnings(plan, (warning,)), REMOVE)


def _not_compared_warning(survey: Survey, name: str) -> tuple[Reason, ...]:
    """Return a warning if the member's data could not be checked for writes that the live cluster lacks."""
    return tuple(
        Reason(code="data-not-compared", subject=name, text=f"{name}: {NOT_COMPARED_WARNING}")
        for member in survey.members
        if member.name == name and could_not_compare(member, survey.untied)
    )


def _initial_cluster_warning(name: str, new_host: str, target: MemberEvidence) -> tuple[Reason, ...]:
    """Return a warning that ``initial-cluster`` is outdated if the new member has a different host and name."""
    if not new_host or target.name == name:
        return ()
    text = f"the other members still list {name} in initial-cluster, which matters only if a data dir is wiped"
    return (
        Reason(
            code="initial-cluster-outdated",
            subject=name,
            text=f"{text}; replace {name} with {target.name} the next time you edit initial-cluster",
        ),
    )


def _new_member(plan: Plan) -> tuple[PlanMember, ...]:
    return (plan.replaced,)


def _others_needing_binaries(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in members_needing_binaries(plan) if member.role == "keep")


def _new_member_needing_binaries(plan: Plan) -> tuple[PlanMember, ...]:
    """Select the new member if its host lacks etcd binaries.

    The member must be fenced before it gets the binaries. Extracting binaries from an image may start the container
    runtime, and kubelet would then start an unfenced etcd on the old data.
    """
    return tuple(member for member in members_needing_binaries(plan) if member.role == "replace")


def _once_if_listed(plan: Plan) -> tuple[None, ...]:
    """Return the targets for a step that runs once, and only if the old member is still in the member list."""
    return (None,) if plan.replaces else ()


def _is_corrupt(survey: Survey, member: MemberEvidence, listed: Sequence[Peer]) -> bool:
    """Return whether a CORRUPT alarm is active and the member's KV hash differs from that of the majority."""
    statuses = {other.name: other.known_live for other in survey.members if other.known_live}
    own_hash = statuses.pop(member.name).hash
    other_hashes = [
        status.hash
        for status in statuses.values()
        if status.hash != own_hash and status.hash.split()[1:] == own_hash.split()[1:]
    ]
    alarmed = any("CORRUPT" in error for status in statuses.values() for error in status.errors)
    return alarmed and any(2 * other_hashes.count(digest) > len(listed) for digest in other_hashes)


def is_serving_voter(member: MemberEvidence) -> bool:
    """Return whether the member responds, has a leader and is not a learner."""
    return member.known_live is not None and bool(member.known_live.leader) and not member.known_live.learner


def restart_blocker(member: MemberEvidence) -> str:
    """Return why a running member would fail to restart, or an empty string.

    etcd reads its WAL only at startup, so it keeps serving with a damaged WAL. The db is not checked, because a running
    etcd modifies it while it is being read.
    """
    wal = member.known_log
    return wal.refusals[0] if member.known_live and wal and wal.faults and wal.refusals else ""


def _member_list(live: Sequence[MemberEvidence]) -> tuple[Peer, ...]:
    """Return the member list, in which each of the ``live`` members has its own name.

    A member's entry has the name that was last published under its ID. An etcd that starts on a copy of its data dir
    publishes another one, which would make a serving member look like the one to replace.
    """
    own = {it.known_live.member_id: it.known_config.name for it in live if it.known_live and it.known_config}
    for member in live:
        if member.known_live and member.known_live.members:
            return tuple(replace(peer, name=own.get(peer.id, peer.name)) for peer in member.known_live.members)
    raise Refused(
        "cannot get the member list from any serving member",
        code="members-unknown",
        hint="run `requorum survey` to see the state of the cluster",
    )


def _find_target(survey: Survey, name: str, new_host: str) -> MemberEvidence:
    """Return the survey results for the host that will run the new member."""
    if new_host:
        member = next((member for member in survey.members if member.host == new_host), None)
        if member is None:
            raise UsageError(f"--with {quote(new_host)}: not an etcd host in the inventory")
        return member
    member = next((member for member in survey.members if member.name == name), None)
    if member is None:
        raise UsageError(
            f"the host of {name} was not surveyed: it is powered off or not in the inventory",
            code="not-a-member",
            hint="bring the host back or add it to the inventory, or choose a new host with `--with HOST`",
        )
    return member


def _find_by_name(listed: Sequence[Peer], name: str) -> Peer | None:
    return next((peer for peer in listed if peer.name == name), None)


def _find_unnamed(listed: Sequence[Peer], resolver: names.NameResolver, name: str) -> Peer | None:
    """Look up an unreachable member by its ID. etcd lists no name for a member that was added but never started."""
    ids: set[int] = set()
    for node in resolver.nodes:
        if node.member == name and not node.reachable:
            ids.update(node.ids)
    return next((peer for peer in listed if not peer.name and peer.id in ids), None)


def _find_by_peer_url(survey: Survey, listed: Sequence[Peer], target: MemberEvidence, name: str) -> Peer | None:
    """Look up the member that is being replaced, using its peer URL.

    This finds a member that was renamed, or that was added but never started. Other surveyed members are excluded, so
    that a configuration file copied from one of them cannot cause that member to be removed.
    """
    others = [member for member in survey.members if member.name != name]
    taken = {member.name for member in others}
    ids = {member.known_live.member_id for member in others if member.known_live}
    urls = set(target.known_config.peer_urls) if target.known_config else set()
    return next(
        (peer for peer in listed if urls & set(peer.peer_urls) and peer.name not in taken and peer.id not in ids), None
    )


def _check_identity(listed: Sequence[Peer], old: Peer | None, target: MemberEvidence, name: str) -> None:
    """Raise Refused if the target host's configuration has the name or a peer URL of another member.

    This prevents the replacement from setting that member's data aside.
    """
    if target.known_config is None:
        return
    for peer in listed:
        if peer is not old and (
            peer.name == target.known_config.name or set(peer.peer_urls) & set(target.known_config.peer_urls)
        ):
            other = peer.name or f"{peer.id:x}"
            raise Refused(
                f"{target.host} cannot replace {name}: the host's etcd configuration has the name or peer URL "
                f"of another member ({other})",
                code="target-is-member",
                hint=f"choose another host with `--with HOST`. If {other} does not belong on {target.host}, you "
                "can instead correct the name and peer URL in that host's etcd configuration",
            )


def down_reason(survey: Survey, name: str) -> str:
    """Return why the member is not serving, in a few words. The verdict's findings locate any damage."""
    member = next((member for member in survey.members if member.name == name), None)
    if member is None:
        return "the member was not surveyed"
    if not member.reachable:
        return member.config.unknown if isinstance(member.config, Unknown) else "the host is unreachable"
    if isinstance(member.log, Unknown):
        return describe_unusable("WAL", member.log)
    if isinstance(member.db, Unknown):
        return describe_unusable("db", member.db)
    if member.log.refusals:
        return "the WAL is damaged" if "wal-damaged" in member.log.refusal_codes else member.log.refusals[0]
    if member.db.faults:
        return "the db is damaged"
    return member.live.unknown if isinstance(member.live, Unknown) else "the member is serving"


def _refuse_healthy_member(survey: Survey, listed: Sequence[Peer], name: str) -> None:
    current = next((member for member in survey.members if member.name == name), None)
    if (
        current is not None
        and is_serving_voter(current)
        and not (restart_blocker(current) or _is_corrupt(survey, current, listed))
    ):
        if (
            len(
                {
                    member.known_live.cluster_id
                    for member in survey.members
                    if member.known_live and member.known_live.leader
                }
            )
            > 1
        ):
            raise Refused(
                f"cannot replace {name}: it has a leader, and the members serve different clusters",
                code="member-healthy",
                hint=Hint("run ", suggest("survey"), " to see how to keep one of two serving clusters"),
            )
        raise Refused(
            f"nothing to replace: {name} is serving and has a leader", code="member-healthy", hint=_NO_RESTORE_HINT
        )


def _require_quorum(survey: Survey, listed: Sequence[Peer], old: Peer | None, name: str) -> None:
    """Raise Refused unless the cluster has quorum now and would keep it without the member to replace."""
    voters = [peer for peer in listed if not peer.learner]
    serving_ids = {
        member.known_live.member_id for member in survey.members if is_serving_voter(member) and member.known_live
    }
    serving = [peer for peer in voters if peer.id in serving_ids]
    if len(serving) < majority(len(voters)):
        raise Refused(
            f"only {len(serving)} of {len(voters)} voters are serving, but a membership change needs "
            f"{majority(len(voters))}",
            code="no-quorum",
            hint=Hint("run ", suggest("recover"), " to recover a cluster that has lost quorum"),
        )
    staying = len([peer for peer in serving if peer is not old])
    if staying < majority(len(voters)):
        raise Refused(
            f"the cluster would lose quorum: without {name}, only {staying} of {len(voters)} voters would be serving",
            code="quorum-at-risk",
            hint="first start or replace the members that are down; run `requorum check` to list them",
        )


def _check_can_join(
    survey: Survey,
    listed: Sequence[Peer],
    old: Peer | None,
    target: MemberEvidence,
    name: str,
    new_host: str,
    exclusions: Exclusions,
) -> None:
    others = [peer for peer in listed if peer.learner and peer is not old]
    if others:
        learners = ", ".join(peer.name or f"{peer.id:x}" for peer in others)
        raise Refused(
            f"{learners} is already a learner, and etcd allows only one at a time",
            code="learner-exists",
            hint="promote or remove the existing learner first",
        )
    _check_target(target)
    if not new_host:
        return
    if target.known_live:
        raise Refused(
            f"{new_host} is already running a member of etcd cluster {target.known_live.cluster_id:x}",
            code="member-running",
            hint="stop etcd on that host, or choose a host that is not running etcd",
        )
    current = next((member for member in survey.members if member.name == name), None)
    if current and current.host != new_host and not current.reachable and name not in exclusions.powered_off:
        raise Refused(
            f"{name}'s host {current.host} is unreachable and may still be running etcd",
            code="member-unreachable",
            hint=f"add `--powered-off {quote(current.host)}` if you are certain that the host is off",
        )


def _check_target(target: MemberEvidence) -> None:
    """Raise Refused if the target's configuration, directories or certificates cannot run a new member."""
    if not target.reachable or isinstance(target.config, Unknown) or isinstance(target.place, Unknown):
        reason = next(
            (part.unknown for part in (target.config, target.place) if isinstance(part, Unknown)), "unreachable"
        )
        raise Refused(
            f"{target.host} cannot run the new member: {reason}",
            code="target-unusable",
            hint="fix the problem, or choose another host with `--with HOST`",
        )
    if target.config.discovery:
        found = [f"{it.spelled} from {it.where}" for it in target.config.settings if it.name == target.config.discovery]
        raise Refused(
            f"{target.host} cannot run the new member: etcd does not join a cluster while {target.config.discovery} is set",
            code="target-unusable",
            changed="nothing was changed",
            hint=f"only the first bootstrap needs it; on {target.host}, remove {' and '.join(found) or 'that setting'}, "
            "run `systemctl daemon-reload` if that is a unit file, and rerun the command",
        )
    if target.place.obstacle:
        raise Refused(
            f"{target.host} cannot run the new member: {target.place.obstacle}",
            code="layout-obstacle",
            hint=target.place.remedy,
        )
    if unreadable := [certificate for certificate in target.certificates if certificate.fault]:
        raise Refused(
            f"{target.host} cannot run the new member: certificate {unreadable[0].path}: {unreadable[0].fault}",
            code="certificate-invalid",
            changed="nothing was changed",
            hint="put the certificates and keys back, and start etcd, which may need no replacement then; if a stored "
            f"backup has them, `requorum backup get latest DIR --identity FILE` writes them to DIR/secrets/{target.host}, "
            "or names the backup that has them",
        )
    if target.place.wal_fixed:
        raise Refused(
            f"{target.host} cannot run the new member: the WAL dir {target.place.wal_dir} is a symlink or a "
            "mount point, and etcd deletes and recreates that directory when it starts without data",
            code="layout-obstacle",
            hint=f"set wal-dir to a subdirectory ({target.place.wal_dir}/wal) in the etcd configuration, then "
            "rerun the command",
        )


def _check_can_start(survey: Survey, verdict: Verdict, target: MemberEvidence, live: Sequence[MemberEvidence]) -> None:
    """Raise Refused if the target's open files, its settings or a host's obstacle would stop the new member."""
    if target.known_around and target.known_around.held:  # these files can be neither compared nor set aside
        raise Refused(displaced_refusal([target.name]), code="open-files-displaced", changed="nothing was changed")
    if refusal := settings.coded_refusal(survey, [target]):
        raise Refused(refusal.text, code=refusal.code, hint=refusal.hint)
    assert target.known_config  # _check_can_join refuses a host without one
    # The serving members must dial the new one to send it a snapshot.
    addresses = names.addresses_of(target.known_config.peer_urls)
    cannot_dial = [member.name for member in live if addresses.intersection(member.unresolved)]
    # A new member must also ask its peers for the member list, so a name that only one side resolves is not enough.
    findings = [
        replace(it, level="danger", fix=it.advice) if (it.code, it.level) == ("unresolved-name", "warning") else it
        for it in verdict.findings
    ]
    strict = replace(
        verdict, findings=start_checks.with_overrides(findings, survey.ignored_checks), refusal_hint=verdict.advice
    )
    obstacles.require_none(survey, strict, [target.name, *cannot_dial])


REPLACE: Outline = [
    ("lock every member", "lock", all_members),
    ("pin the static pod images so that kubelet does not delete them", "pin images", hosts_with_images),
    ("copy etcd binaries to the hosts that lack them", "bring tools", _others_needing_binaries),
    ("start saving a snapshot", "save snapshot", None),
    ("wait for the snapshot to finish", "finish snapshot", None),
    ("stop the member and fence it so that it cannot restart", "fence", _new_member),
    ("copy etcd binaries to the new member's host", "bring tools", _new_member_needing_binaries),
    ("run preflight checks", "preflight", _new_member),
    ("get final confirmation (no data has been moved yet)", "the operator's word", None),
    ("remove the old member from the cluster", "remove member", _once_if_listed),
    ("set the old data aside", "set aside", _new_member),
    ("add the new member as a non-voting learner", "add learner", None),
    ("update the member list in the configuration and lift the fence", "configure", _new_member),
    ("start the new member with an empty data dir", "start", _new_member),
    ("wait for the learner to catch up, then promote it", "promote", None),
    ("verify the cluster", "prove", None),
    *HAND_BACK,
    ("unpin the images", "unpin images", hosts_with_images),
    ("release the locks", "unlock", all_members),
]

REMOVE: Outline = [
    phase
    for phase in REPLACE
    if phase[2] not in (_new_member, _new_member_needing_binaries) and phase[1] not in ("add learner", "promote")
]
"""The phases that remove a member without adding a replacement."""


def restart_warning(member: MemberEvidence, survey: Survey) -> str:
    """Return a warning with advice if a running member would fail to restart, otherwise an empty string."""
    if not (reason := restart_blocker(member)):
        return ""
    advice = f"run `requorum member replace {operand(member.name)}` to replace it"
    if len(survey.members) < 3:  # a replacement needs a quorum of other members
        advice = (
            "run `requorum shutdown --force` to save a snapshot and stop the cluster, then `requorum recover` to "
            "rebuild it"
        )
    return f"the member is running but would fail to restart ({reason}); {advice}"
