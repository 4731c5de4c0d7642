"""The rules for a cluster in which a member has a leader."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import suggest
from requorum.plans import gates, names, obstacles
from requorum.plans.guidance import member_commands
from requorum.plans.guidance.actions import Action, Done, Run, Situation, Wait, Way
from requorum.plans.guidance.rules import missing
from requorum.plans.guidance.rules.proposals import (
    after_fix,
    check_again,
    fix_by_hand,
    fix_or_skip,
    fix_stores,
    offer_once,
    offer_replacement,
    powered_off_args,
    problems,
    replacement_refusal,
    survey_again,
)
from requorum.plans.planning import is_at_quota
from requorum.plans.replace import is_serving_voter
from requorum.survey.evidence.member_state import state_of
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.verdict import model
from requorum.verdict.cause import serving_copies
from requorum.verdict.checks import node, quorum, start
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk
from requorum.verdict.cluster.wal_checks import majority
from requorum.verdict.recovery import stores


def cluster_lacks_a_backups_writes(now: Situation) -> Action | None:
    """Go back to a stored backup if the cluster came back without its writes. Only the newest backup shows them."""
    missed = now.survey.stores.missed
    behind = now.verdict.rule_code == "snapshot-ahead-of-live"
    if behind and stores.unread(now.survey):
        return fix_stores(now)
    if not (missed and gates.members_with_leader(now.survey) and (behind or missed.undecided)):
        return None
    purpose = "preview going back to the backup that the cluster lacks"
    return Run(
        command=suggest("restore", *missed.restore_args, "--dry-run", *powered_off_args(now), purpose=purpose),
        note=Hint(
            "If this is a new cluster on purpose, run ", suggest("backup", "create", "--new-cluster"), " instead."
        ).text,
        question="Go back to that backup? The current data is set aside.",
        previewed=True,
    )


def quorum_is_unconfirmed(now: Situation) -> Action | None:
    """Find out more if too few members report a leader. The others may be serving, so a fence could cause an outage."""
    if now.verdict.rule_code != "leader-without-quorum":
        return None
    if action := missing.members_are_not_examined(now):
        return action
    # A member keeps its leader only while a quorum answers, so the voters that were not asked are not off.
    silent = [member.host for member in now.survey.members if not member.reachable]
    if unasked := silent or [now.resolver.label(voter) for voter in now.verdict.unsurveyed]:
        return _reach_serving_members(now, unasked)
    if now.answers.has("waited", "leader"):
        return None
    return Wait(
        command=suggest("check", *powered_off_args(now), purpose="after a few seconds", needs="repair"),
        reason="a leader without a quorum steps down within seconds",
        done=now.answers.settle("waited", "leader"),
        soon=True,
    )


def one_member_serves_other_data(now: Situation) -> Action | None:
    """Replace only the outlier if the other members agree, so that the cluster keeps serving."""
    for member in now.survey.members:
        if member.name not in now.verdict.outliers:
            continue
        if replacement_refusal(now, member.name) is None:
            return offer_replacement(now, member.name, f"{member.name} serves other data than the other members.")
        if stop := member_commands.stop(now.survey, member):
            remedy = Hint(f"on {stop.host}, run ", stop, f" to stop only {member.name}, so that it can be replaced")
            return replace(
                fix_by_hand(now, remedy=remedy, command=stop), done=after_fix(now).settle("outlier", member.name)
            )
    return None


def live_data_is_in_doubt(now: Situation) -> Action | None:
    """Stop members whose data is wrong or incomplete. A leader proves nothing: a lone member always elects itself."""
    serving = gates.members_with_leader(now.survey)
    # Raft is safe only while one process votes for each member, and no replacement can give a copy its own ID.
    in_doubt = _disks_to_keep(now.survey) or serving_copies(now.survey, now.verdict.findings)
    if not serving or (now.verdict.has_quorum and not in_doubt):
        return None
    if action := missing.members_are_not_examined(now) or missing.silent_hosts(now) or _unlisted_quorum(now):
        return action
    if now.verdict.refusal_code == "distribution-managed":
        return fix_by_hand(now, problem=now.verdict.refusal, remedy=now.verdict.advice)
    return _offer_fence(now)


def _unlisted_quorum(now: Situation) -> Action | None:
    """Have the hosts listed without which a member could not have its leader. They serve, and a fence would miss them."""
    serving = [member.known_live for member in now.survey.members if member.known_live and member.known_live.leader]
    for status in serving:
        voters = [peer for peer in status.members if not peer.learner]
        seen = {other.member_id for other in serving if other.cluster_id == status.cluster_id}
        hostless = [peer.name or f"{peer.id:x}" for peer in names.peers_without_host(now.survey, voters)]
        unlisted = [name for name in hostless if name not in now.powered_off]
        if unlisted and len(seen) < majority(len(voters)):
            return _reach_serving_members(now, unlisted)
    return None


def _reach_serving_members(now: Situation, unasked: Sequence[str]) -> Action:
    problem = f"the cluster is probably serving, but {join_names(unasked)} could not be asked"
    remedy = "list every member's host in `--hosts` or the inventory, and make sure that each accepts your login"
    return fix_by_hand(now, problem=problem, remedy=remedy, command=survey_again(now, "host"))


def _offer_fence(now: Situation) -> Run:
    return Run(
        command=suggest("fence", *powered_off_args(now), purpose="stop etcd, so that its data can be recovered"),
        note="A recovery needs etcd stopped. The fence keeps etcd and the control plane down, and changes no data.",
        question="Stop etcd now?",
    )


def _disks_to_keep(survey: Survey) -> list[MemberEvidence]:
    stopped = [member for member in survey.members if member.name not in gates.members_with_leader(survey)]
    return [it for it in stopped if reason_to_keep_disk(survey, it) or quorum.other_cluster_warning(survey, it)]


def fence_or_lock_is_left(now: Situation) -> Action | None:
    if not now.verdict.has_quorum:
        return None
    for item in now.leftovers:
        # Any other command returns a fenced member to the cluster, which is for the next rule.
        if item.command and item.command.args[:1] in (("fence",), ("startup",)):
            note = f"{item.text[0].upper()}{item.text[1:]}."
            if action := offer_once(now, item.command, f"Remove the {item.kind}?", note):
                return action
    return None


def restart_would_split_the_cluster(now: Situation) -> Action | None:
    """Have a leftover force-new-cluster turned off before members return. The next restart would drop them again."""
    forced = [it for it in problems(now, "hazardous-setting") if it.name == "force-new-cluster"]
    if not (forced and now.verdict.has_quorum) or now.answers.has("declined", "force-new-cluster"):
        return None
    skip = Way(word="skip", effect="leave the setting for now", answers=now.answers.settle("declined", forced[0].name))
    return replace(fix_by_hand(now, findings=forced), ways=(skip,))


def member_keeps_restarting(now: Situation) -> Action | None:
    """Have a limit or a probe corrected that keeps stopping etcd. A look may catch every member between two exits."""
    if not now.verdict.has_quorum or now.answers.has("start"):
        return None
    looping = [member.name for member in now.survey.members if member.ending and member.ending.looping]
    failing = obstacles.failing_starts(now.survey, now.verdict, looping, now.answers.explained)
    return fix_or_skip(now, [it for it in failing if it.code not in obstacles.UNEXPLAINED_EXITS], "restart loop")


def serving_member_is_damaged(now: Situation) -> Action | None:
    """Replace a member that serves but is corrupt, or that could not restart. The plan accepts no other that serves."""
    if not (now.verdict.all_serving and (now.verdict.hazards or model.hazards_among(now.findings))):
        return None
    for member in now.survey.members:
        if is_serving_voter(member) and replacement_refusal(now, member.name) is None:
            offer = offer_replacement(now, member.name, f"{member.name} serves, but its files are damaged.")
            return offer_once(now, offer.command, offer.question, offer.note)
    return None


def cluster_is_empty_or_drops_writes(now: Situation) -> Action | None:
    """Stop a cluster whose members all have a leader, but that has lost its data or drops new writes."""
    if not now.verdict.all_serving or not problems(now, "cluster-empty", "db-ahead-of-wal"):
        return None
    fence = _offer_fence(now)
    return offer_once(now, fence.command, fence.question, fence.note)


def db_is_full(now: Situation) -> Action | None:
    alarms = {alarm for member in now.survey.members if member.readable_db for alarm in member.readable_db.alarms}
    if not now.verdict.all_serving or "CORRUPT" in alarms:  # `maintain` refuses a corrupt cluster
        return None
    if not (any(map(is_at_quota, now.survey.members)) or problems(now, "alarm-active")):
        return None
    note = "A db has reached its quota, so etcd rejects writes."
    return offer_once(now, suggest("maintain"), "Compact and defragment the dbs? A snapshot is saved first.", note)


def disk_is_full(now: Situation) -> Action | None:
    """Have space freed under a serving member. It exits once its db grows, and may not get past its next start."""
    full = {it.name for it in now.survey.members if start.has_full_disk(it) and state_of(it).state == "serving"}
    found = [finding for finding in problems(now, "disk-full", "no-inodes") if finding.subject in full]
    return fix_or_skip(now, found, "space") if now.verdict.has_quorum else None


def kubernetes_needs_a_fix(now: Situation) -> Action | None:
    """Have a file or setting corrected that keeps Kubernetes down. A symptom has no fix, so it is only reported."""
    causes = [code for code in node.CHAIN if code not in (*node.SYMPTOMS, *node.REPAIRED, *node.WRITTEN_AGAIN)]
    fix = fix_or_skip(now, problems(now, *causes), "kubernetes") if now.verdict.has_quorum else None
    return fix and replace(fix, done=fix.done.settle("restart"))


def kubelet_is_restarting_etcd(now: Situation) -> Action | None:
    """Wait after a fix for which kubelet was restarted. Under another node name, it replaces every static pod."""
    starting = {host.name for host in now.survey.hosts if host.node and host.node.starting}
    down = [it.name for it in now.survey.members if it.host in starting and state_of(it).state != "serving"]
    if not down or not now.answers.has("restart") or now.answers.has("waited", "restart"):
        return None
    if now.verdict.kind == model.REBUILD:
        return None  # no start can succeed
    return Wait(
        command=suggest("check", *powered_off_args(now), purpose="after a few seconds", needs="repair"),
        reason=f"kubelet is starting etcd again on {join_names(down)}",
        done=now.answers.settle("waited", "restart"),
        soon=True,
    )


def cluster_serves(now: Situation) -> Action | None:
    if not now.verdict.has_quorum:
        return None
    if now.leftovers:
        return Done(command=suggest("status"))
    if stores.unread(now.survey) and now.verdict.kind == model.HEALTHY:
        return Done(command=fix_stores(now).command)  # only the newest backup shows whether it came back empty
    return Done(command=check_again(now))
