"""The rule that returns members and hosts to a cluster whose quorum serves sound data."""

from dataclasses import replace
from typing import get_args

from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.base.shell import shellwords
from requorum.plans import gates, obstacles, rejoin
from requorum.plans.choices import Choices
from requorum.plans.guidance import member_commands
from requorum.plans.guidance.actions import ENTER, Action, Answers, Ask, Fate, Fix, Run, Situation, Wait, Way
from requorum.plans.guidance.rules import missing
from requorum.plans.guidance.rules.proposals import (
    after_fix,
    check_again,
    fix_by_hand,
    fix_failing_start,
    fix_refusal,
    offer_once,
    offer_replacement,
    powered_off_args,
    problems,
    replacement_refusal,
    survey_again,
)
from requorum.survey.evidence.member_state import describe_not_examined, is_examined
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.verdict import model
from requorum.verdict.checks.members import is_inaccessible
from requorum.verdict.checks.stopped_disk import describe_ignored_db
from requorum.verdict.cluster.wal_checks import is_running
from requorum.verdict.recovery.start_as_is import disk_start_blocker_text


def members_are_missing(now: Situation) -> Action | None:
    """Bring back each member that is down, and each host that is silent or blank."""
    if not now.verdict.has_quorum:
        return None
    absent = _absent_hosts(now.survey)
    down = [member for member in now.survey.members if not _has_leader(member) and member.host not in absent]
    called_off = [it for it in map(now.resolver.label, now.verdict.unsurveyed) if now.answers.has("powered off", it)]
    actions = [
        *(_return_member(now, member) for member in down if now.verdict.kind == model.REPLACE_MEMBERS),
        *(_return_host(now, host) for host in absent),
        *(_settle_off(now, host.name) for host in now.survey.powered_off),
        *(_remove_unlisted_member(now, name) for name in (*called_off, *now.silent_unlisted)),
    ]
    return min((action for action in actions if action), key=_order, default=None)


def _order(action: Action) -> int:
    """Order the actions for several members. etcd and the installers add a member only while every voter serves."""
    if isinstance(action, Ask):
        return 0
    if isinstance(action, Run):
        return 3 if action.adds_member else 1
    return 4 if isinstance(action, Fix) and action.adds_member else 2


def _return_member(now: Situation, member: MemberEvidence) -> Action:
    name, answers = member.name, now.answers
    if not is_examined(member) or is_inaccessible(now.survey, member):
        problem = describe_not_examined(now.survey) if not is_examined(member) else f"{name}'s files were not read"
        return missing.with_known_cause(now, fix_by_hand(now, problem=problem, remedy=gates.NOT_EXAMINED_HINT))
    if found := obstacles.of_members(now.verdict, [name]):
        return fix_by_hand(now, findings=found)
    if _needs_replacement(now, member):
        if refusal := replacement_refusal(now, name):
            return fix_refusal(now, refusal, survey_again(now, "repair"))
        offer = offer_replacement(now, name, f"{name} cannot rejoin with its data.")
        return _remove_other_dead_voter(now, member) or offer
    failing = obstacles.failing_starts(now.survey, now.verdict, [name], answers.explained)
    if not failing and not is_running(member) and (start := member_commands.start(now.survey, member)):
        return fix_by_hand(now, remedy=Hint(f"on {start.host}, run ", start, f" to start {name}"), command=start)
    # An intact member can still be unable to rejoin. A replacement is the last resort, because it hides the cause.
    unexplained = all(finding.code in obstacles.UNEXPLAINED_EXITS for finding in failing)
    if unexplained and answers.has("waited", name) and replacement_refusal(now, name) is None:
        offer = offer_replacement(now, name, f"{name} does not rejoin, although its files look intact.")
        if not answers.has("declined", offer.command.command):
            return replace(offer, declined=answers.settle("declined", offer.command.command))
    if failing:
        return replace(fix_failing_start(now, failing), done=after_fix(now, failing).settle("waited", name), ways=())
    command = suggest("check", *powered_off_args(now), purpose=f"after {name} has had time to rejoin", needs="repair")
    return Wait(command=command, reason=f"{name} has not rejoined yet", done=answers.settle("waited", name), soon=True)


def _remove_other_dead_voter(now: Situation, member: MemberEvidence) -> Action | None:
    """Replace or remove a second dead voter first, because etcd would refuse to add ``member`` back beside it."""
    dead = [it for it in now.survey.members if it.known_config and not _has_leader(it) and _needs_replacement(now, it)]
    voters = [it for it in dead if rejoin.old_member(now.survey, it.host)]
    others = [it for it in voters if it is not member]
    if not others:
        return None
    last = others[-1]
    if replacement_refusal(now, last.name):
        return None
    if len(voters) == 1:
        return offer_replacement(now, last.name, f"{last.name} cannot rejoin with its data.")
    # Without its host, the command only removes the member. Its disk was compared in this survey, and stays as it is.
    off = Choices(powered_off=(*now.choices.powered_off, last.host))
    command = member_commands.replacement(last.name).with_options(*off.args)
    return Run(
        command=replace(command, purpose=f"remove {last.name} for now"),
        note=f"{member.name} and {last.name} cannot rejoin with their data, and etcd adds no member while a voter is down.",
        question=f"Remove {last.name} first? It is added again afterward.",
    )


def _needs_replacement(now: Situation, member: MemberEvidence) -> bool:
    fenced = member.known_deployment is not None and bool(member.known_deployment.fenced_by)
    unusable = bool(disk_start_blocker_text(member) or describe_ignored_db(now.survey, member))
    cannot_start = not is_running(member) and member.name not in now.verdict.startable
    # It can never rejoin, however long it runs.
    foreign = any(it.subject == member.name for it in problems(now, "other-cluster", "member-removed", "copied-disk"))
    return fenced or unusable or cannot_start or foreign or now.answers.has("outlier", member.name)


def _return_host(now: Situation, host: str) -> Action:
    fate = now.answers.fates.get(host)
    if fate is None:
        return _ask_for_fate(now, host, suggest("on-call", purpose=f"asks what happened to {host}", needs="host"))
    if fate == "reinstalled":
        return _join_host(now, host)
    return Wait(
        command=survey_again(now, "host"),
        reason=f"{host} is off. Boot it, and the guide returns its member to the cluster",
        done=now.answers,
        ways=(
            Way(word="gone", effect=f"do without {host} permanently", answers=_told(now, host, "gone")),
            Way(word="reinstalled", effect=f"set {host} up again", answers=_told(now, host, "reinstalled")),
        ),
    )


def _settle_off(now: Situation, host: str) -> Action | None:
    """Remove the member of a powered-off host if that is gone. The operator may have said only that it stays off."""
    member, fate = rejoin.rejoin_for(now.survey, host, now.inventory).member, now.answers.fates.get(host)
    if member and fate == "gone":
        return _remove_member(now, member, f"Remove {member} from the cluster? That cannot be undone.")
    if member and fate is None:
        ask = _ask_for_fate(now, host, check_again(now))
        return replace(ask, replies={**ask.replies, ENTER: ask.replies["off"]}, optional=True)
    return None


def _remove_unlisted_member(now: Situation, name: str) -> Action | None:
    """Offer to remove a dead member that has no listed host. While it is in the cluster, etcd may add no other."""
    without = replace(now, answers=now.answers.power_off(name))
    if replacement_refusal(without, name):
        return None
    command = member_commands.replacement(name).with_options(*powered_off_args(without))
    question = f"Is {name} gone, so that it can be removed? That cannot be undone."
    note = f"The member {name} does not answer, and its host is not listed. If that host exists, add it instead."
    return offer_once(now, command.when(f"if {name} is gone, remove it from the cluster", "host"), question, note)


def _ask_for_fate(now: Situation, host: str, command: Suggestion) -> Ask:
    return Ask(
        command=command,
        topic="host",
        subject=host,
        question=f"Is {host} off, gone or reinstalled? (Enter to stop)",
        replies={fate: _told(now, host, fate) for fate in get_args(Fate)},
    )


def _told(now: Situation, host: str, fate: Fate) -> Answers:
    answers = now.answers.with_fate(host, fate)
    if fate == "reinstalled":
        return answers.choose(powered_off=tuple(name for name in now.choices.powered_off if name != host))
    return answers.power_off(host) if fate == "gone" else answers


def _remove_member(now: Situation, member: str, question: str) -> Action:
    if refusal := replacement_refusal(now, member):
        return fix_refusal(now, refusal, survey_again(now, "repair"))
    command = member_commands.replacement(member).with_options(*powered_off_args(now))
    return Run(command=replace(command, purpose=f"remove {member} from the cluster"), question=question)


def _join_host(now: Situation, host: str) -> Action:
    if host not in rejoin.blank_hosts(now.survey):
        remedy = member_commands.regain_access(now.survey, host)
        return fix_by_hand(
            now, problem=f"{host} does not accept a login", remedy=remedy, command=survey_again(now, "host")
        )
    way = rejoin.rejoin_for(now.survey, host, now.inventory)
    if way.member and way.remove_first:
        return _remove_member(now, way.member, f"Remove the old member {way.member}, so that {host} can join again?")
    if way.can_join:
        command = suggest("member", "join", *shellwords.operands(host), purpose=f"join {host} with kubeadm")
        return Run(command=command, question=f"Join {host} with kubeadm?", adds_member=True)
    fix = fix_by_hand(now, problem=f"etcd must be installed on {host} again", remedy=way.steps)
    return replace(fix, adds_member=True)


def _absent_hosts(survey: Survey) -> list[str]:
    return [*(member.host for member in survey.members if not member.reachable), *rejoin.blank_hosts(survey)]


def _has_leader(member: MemberEvidence) -> bool:
    return member.known_live is not None and bool(member.known_live.leader)
