"""Suggest the command to run after a verdict."""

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
    """Return a shell-quoted requorum command line with the given arguments."""
    return shellwords.requorum(*words)


def on_hosts(survey: Survey, verdict: Verdict, where: Sequence[str], more: Sequence[str] = ()) -> str:
    """Return the command to run next after a survey of the hosts.

    ``where`` holds the options that select the hosts. ``more`` holds source options, such as ``--snapshot``.
    """
    if is_shut_down(survey, verdict) and not more:
        return typed("startup", *where)
    if verdict.kind in (model.START_AS_IS, model.REBUILD):
        return typed("recover", *where, *more)
    if verdict.kind == model.NOTHING:
        return f"{typed('recover', *where, *more)} --snapshot FILE   # your latest backup"
    if can_choose(survey, verdict):
        return f"{typed('recover', *where, *more)} --source ID   # after you have chosen a source"
    if broken := advice.to_replace(survey, verdict):
        return typed("member", "replace", broken[0], *where)
    if not gates.living(survey):
        return f"{typed('survey', '--verify', *where, *more)}   # after you have fixed the problems below"
    return next(iter(starts(survey, verdict)), typed("check", *where))


def is_shut_down(survey: Survey, verdict: Verdict) -> bool:
    """Return whether the cluster was shut down on purpose and no disk contradicts the shutdown record."""
    record = shutdown_record.in_force(survey.members) if verdict.kind == model.START_AS_IS else None
    return record is not None and not any(shutdown_record.contradiction(member, record) for member in survey.members)


def starts(survey: Survey, verdict: Verdict) -> list[str]:
    """Return the start command for each stopped member that can safely rejoin the cluster."""
    return [
        f"{kinds.by_hand(member.known_deployment).start(member.known_deployment)[-1]}   {shellwords.comment(f'on {member.host}')}"
        for member in survey.members
        if member.name in verdict.startable
        and member.known_deployment
        and not (member.known_deployment.fenced_by or ahead.why(survey, member))
    ]


def can_choose(survey: Survey, verdict: Verdict) -> bool:
    """Return whether ``--source`` can resolve an undecided verdict. It cannot while any member is serving."""
    return verdict.kind == model.UNDECIDED and bool(verdict.sources) and not gates.living(survey)


def remember(survey: Survey, verdict: Verdict) -> None:
    """Save the host names, member names and source IDs for shell completion."""
    state.remember(
        {
            "hosts": [host.name for host in survey.hosts],
            "members": [member.name for member in survey.members],
            "sources": [source.id for source in verdict.sources],
        }
    )
