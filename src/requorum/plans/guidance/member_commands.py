"""The commands that start, stop and replace one member, and that regain access to its host."""

from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import Suggestion, on_host, suggest
from requorum.base.shell import shellwords
from requorum.deployments import kinds
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.verdict.explain.restart import commands_for

_HERE = "this machine"


def replacement(member: str) -> Suggestion:
    """Return the command that replaces a member."""
    return suggest("member", "replace", *shellwords.operands(member), purpose=f"return {member} to the cluster")


def start(survey: Survey, member: MemberEvidence) -> Suggestion | None:
    """Return the command that starts a member, or None if its deployment is unknown."""
    deployment = member.known_deployment
    if deployment is None:
        return None
    host, command = member.host, str(kinds.manual_commands_for(deployment).start(deployment)[-1])
    if restart := advice_for(member, survey).restart:
        host, command = _operators_host(survey, member), shellwords.join(restart)
    return on_host(host, command, purpose=f"start {member.name}", can_lose_data=False)


def stop(survey: Survey, member: MemberEvidence) -> Suggestion | None:
    """Return the command that stops a member, or None if its deployment has none for a single member."""
    lines = commands_for(member).stop
    if not lines or not advice_for(member, survey).has_host:
        return None
    return on_host(member.host, shellwords.chain(*lines), purpose=f"stop {member.name}", can_lose_data=False)


def regain_access(survey: Survey, host: str) -> Hint:
    """Return how to log in to a host again after a reinstall, which replaces its host key and authorized keys."""
    line = shellwords.join(["ssh-keygen", "-R", survey.address_of(host).host])
    forget = on_host(_HERE, line, purpose="forget the old host key", can_lose_data=False)
    return Hint(f"boot {host}, and authorize your ssh key there; if its host key has changed, run ", forget, " here")


def _operators_host(survey: Survey, member: MemberEvidence) -> str:
    """Return where to run the client of a member's engine or cluster."""
    address = survey.address_of(member.host)
    return address.host if address.uses_ssh else _HERE
