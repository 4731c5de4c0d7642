"""The rules for members that were not reached, not examined or not listed."""

from dataclasses import replace

from requorum.base.errors import Refused
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.plans import gates
from requorum.plans.guidance.actions import ENTER, YES, Action, Ask, Fix, Situation, Wait, Way
from requorum.plans.guidance.rules.proposals import fix_by_hand, problems, recovery_refusal, survey_again
from requorum.plans.names import Node
from requorum.survey.evidence.member_state import describe_not_examined, is_examined, members_without_etcd


def members_are_not_examined(now: Situation) -> Action | None:
    blank = members_without_etcd(now.survey)
    if all(is_examined(it) or not it.reachable or it in blank for it in now.survey.members):
        return None
    command = survey_again(now, "repair", "after the members can be examined")
    fix = fix_by_hand(now, problem=describe_not_examined(now.survey), remedy=gates.NOT_EXAMINED_HINT, command=command)
    return with_known_cause(now, fix)


def with_known_cause(now: Situation, fix: Fix) -> Fix:
    """Return the fix for members that were not examined, or a better one if their URLs or certificates explain that."""
    unexamined = {member.name for member in now.survey.members if not is_examined(member)}
    known = problems(now, "settings-not-in-effect", "certificate-name-mismatch")
    causes = tuple(finding for finding in known if finding.subject in unexamined)
    return replace(fix, findings=causes, problem="", remedy="") if causes else fix


def hosts_are_missing(now: Situation) -> Action | None:
    """Account for every voter. One that cannot be fenced could form a second cluster, and may have the newest writes."""
    return _blank_hosts(now) or silent_hosts(now) or _unlisted_voters(now)


def _blank_hosts(now: Situation) -> Action | None:
    member = next(iter(members_without_etcd(now.survey)), None)
    if member is None:
        return None
    host, best = member.host, now.verdict.source
    answers = now.answers.with_fate(host, "reinstalled").power_off(host)
    for node in now.resolver.nodes:  # the next survey skips the host, and may not match it to its voter
        if node.host == host and host not in node.members:
            for voter in node.voters:
                answers = answers.power_off(voter)
    note = f"{host} answers, but looks as if it was reset or reinstalled."
    left = [f"{host}:{path}" for path in member.found_data_dirs]
    if left and not (best and best.loss.proven_none):
        answers = answers.choose(snapshots=(*now.choices.snapshots, *left))
        note += f" The data in {join_names(left)} is read in any case."
    return Ask(
        command=survey_again(now, "repair") if left else gates.recovery_without_reset_hosts(now.survey, now.verdict),
        topic="powered off",
        subject=host,
        note=note,
        question=f"Was etcd removed from {host}, so that the cluster must do without it?",
        replies={YES: answers},
        refusal=recovery_refusal(now),
    )


def silent_hosts(now: Situation) -> Action | None:
    purpose = "waits for the unreachable hosts; if one stays off, add --powered-off HOST"
    command = suggest("recover", *now.choices.args, "--wait", "10m", purpose=purpose, needs="host")
    if gates.members_with_leader(now.survey):
        command = survey_again(now, "host")
    silent = [member.host for member in now.survey.members if not member.reachable]
    return ask_if_powered_off(now, silent[0], command) if silent else None


def ask_if_powered_off(now: Situation, host: str, command: Suggestion) -> Ask | Wait:
    off = now.answers.power_off(host)
    if now.answers.has("waited", host):
        way = Way(word="off", effect=f"confirm that {host} is powered off and will stay off", answers=off)
        return Wait(command=command, reason=f"{host} cannot be reached yet", done=now.answers, ways=(way,))
    return Ask(
        command=command,
        topic="powered off",
        subject=host,
        note=f"Bring {host} back if you can, because its disk may have the newest writes.",
        question=f"Are you sure that {host} is powered off and will stay off?",
        replies={YES: off, ENTER: now.answers.settle("waited", host)},
    )


def _unlisted_voters(now: Situation) -> Action | None:
    unlisted = [voter for voter in now.verdict.unsurveyed if voter not in now.powered_off]
    if not unlisted:
        return None
    name = now.resolver.label(unlisted[0])
    command = suggest("recover", *now.choices.args).blocked()
    off = {YES: now.answers.power_off(name)}
    node = next((node for node in now.resolver.nodes if unlisted[0] in node.voters), Node())
    voter = f"{name} ({node.peer_urls[0]})" if node.peer_urls else name
    # A host that was not read cannot always be matched to its voter, and the resolver never guesses.
    off_hosts = {host.name for host in now.survey.powered_off}
    unmatched = [node.host for node in now.resolver.nodes if node.host in off_hosts and not node.voters]
    if unmatched and not now.answers.has("declined", name):
        question = f"{voter} is still a voting member. Did it run on {' or '.join(unmatched)}?"
        replies = {**off, ENTER: now.answers.settle("declined", name)}
        return Ask(command=command, topic="powered off", subject=name, question=question, replies=replies)
    advice = (
        f"add the host of {name} to `--hosts` or the inventory; members that share a host each need an inventory "
        "entry with their own `unit`; see `requorum help inventory`"
    )
    note = f"{voter} is a voting member, but is not listed. Add it if you can: its disk may have the newest writes."
    if not node.members:  # a member publishes its name when it first starts
        note = f"{voter} was added as a voter, but no disk shows that it has started. If it has, add its host."
    return Ask(
        command=command,
        topic="powered off",
        subject=name,
        note=note,
        question=f"Are you sure that {name} is powered off and will stay off?",
        replies={YES: off[YES].settle("powered off", name)},
        refusal=Refused(f"{name} was not surveyed", code="not-confirmed", hint=advice),
    )
