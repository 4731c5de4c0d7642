"""The command that leads on from a verdict."""

from collections.abc import Sequence

from requorum import shellwords, state
from requorum.deployments import kinds
from requorum.evidence.model import Survey
from requorum.procedures import ahead, gates
from requorum.proof import advice
from requorum.verdict import model
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.model import Verdict


def typed(*words: str) -> str:
    """A command of requorum's, for a shell."""
    return shellwords.requorum(*words)


def on_hosts(survey: Survey, verdict: Verdict, where: Sequence[str], more: Sequence[str] = ()) -> str:
    """``where`` are the options that name the hosts, ``more`` those that only a recovery takes."""
    if is_shut_down(survey, verdict) and not more:
        return typed("startup", *where)
    if verdict.kind in (model.START_AS_IS, model.REBUILD):
        return typed("recover", *where, *more)
    if verdict.kind == model.NOTHING:
        return f"{typed('recover', *where, *more)} --snapshot FILE   # your newest backup"
    if can_choose(survey, verdict):
        return f"{typed('recover', *where, *more)} --source ID   # once you know which to keep"
    if broken := advice.to_replace(survey, verdict):
        return typed("member", "replace", broken[0], *where)
    if not gates.living(survey):
        return f"{typed('survey', '--verify', *where, *more)}   # once what is named below is put right"
    return next(iter(starts(survey, verdict)), typed("check", *where))


def is_shut_down(survey: Survey, verdict: Verdict) -> bool:
    """Whether the cluster is down because it was shut down, and no disk speaks against that."""
    certificate = shutdown_record.in_force(survey.members) if verdict.kind == model.START_AS_IS else None
    return certificate is not None and not any(
        shutdown_record.contradiction(member, certificate) for member in survey.members
    )


def starts(survey: Survey, verdict: Verdict) -> list[str]:
    """What starts each member that the verdict says is merely stopped."""
    return [
        f"{kinds.by_hand(member.known_deployment).start(member.known_deployment)[-1]}   {shellwords.comment(f'on {member.host}')}"
        for member in survey.members
        if member.name in verdict.startable
        and member.known_deployment
        and not (member.known_deployment.fenced_by or ahead.why(survey, member))
    ]


def can_choose(survey: Survey, verdict: Verdict) -> bool:
    """Whether naming a source settles what is undecided: not while something serves."""
    return verdict.kind == model.UNDECIDED and bool(verdict.sources) and not gates.living(survey)


def remember(survey: Survey, verdict: Verdict) -> None:
    """Let the shell complete what the next command may name."""
    state.remember(
        {
            "hosts": [host.name for host in survey.hosts],
            "members": [member.name for member in survey.members],
            "sources": [source.id for source in verdict.sources],
        }
    )
