"""Suggest the command to run after a verdict."""

from collections.abc import Sequence
from itertools import pairwise

from requorum import shellwords, state
from requorum.deployments import kinds
from requorum.evidence.model import Survey
from requorum.procedures import gates
from requorum.proof import advice
from requorum.verdict import model
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.model import Verdict


def format_command(*words: str) -> str:
    """Return a shell-quoted requorum command line with the given arguments."""
    return shellwords.requorum(*words)


def on_hosts(survey: Survey, verdict: Verdict, where: Sequence[str], more: Sequence[str] = ()) -> str:
    """Return the command to run next after a survey of the hosts.

    ``where`` holds the options that select the hosts. ``more`` holds the recovery source options, such as
    ``--snapshot``.
    """
    if is_shut_down(survey, verdict) and not more:
        return format_command("startup", *where)
    if _needs_key(survey, verdict):
        words = [*where, *more]
        kept = [word for before, word in pairwise(["", *words]) if "--identity" not in (before, word)]
        return f"{format_command('survey', '--verify', *kept)} --identity FILE   # the backup's private key"
    if verdict.kind in (model.START_AS_IS, model.REBUILD):
        return format_command("recover", *where, *more)
    if verdict.kind == model.NOTHING:
        return f"{format_command('recover', *where, *more)} --snapshot FILE   # your latest backup"
    if verdict.rule_code == "db-not-salvaged" and not survey.verified:
        return format_command("survey", "--verify", *where, *more)
    if can_choose_source(survey, verdict):
        return f"{format_command('recover', *where, *more)} --source ID   # after you have chosen a source"
    if verdict.rule_code == "snapshot-ahead-of-live" and survey.stores.missed:
        return format_command("restore", survey.stores.missed.path, "--dry-run", *where)
    if broken := advice.members_to_replace(survey, verdict):
        return format_command("member", "replace", broken[0], *where)
    if not gates.members_with_leader(survey):
        return f"{format_command('survey', '--verify', *where, *more)}   # after you have fixed the problems below"
    return next(iter(start_commands(survey, verdict)), format_command("check", *where))


def _needs_key(survey: Survey, verdict: Verdict) -> bool:
    """Return whether a recovery may lose writes because a backup could not be decrypted."""
    lossless = verdict.kind == model.REBUILD and verdict.sources[0].loss.at_most == 0
    return not (verdict.start or lossless or gates.members_with_leader(survey)) and gates.lacks_identity(survey)


def is_shut_down(survey: Survey, verdict: Verdict) -> bool:
    """Return whether the cluster was stopped by ``requorum shutdown`` and its disks match the state recorded then."""
    record = shutdown_record.active_record(survey.members) if verdict.kind == model.START_AS_IS else None
    return record is not None and not any(
        shutdown_record.describe_mismatch(member, record) for member in survey.members
    )


def start_commands(survey: Survey, verdict: Verdict) -> list[str]:
    """Return the start command for each stopped member that can safely rejoin the cluster."""
    return [
        f"{kinds.manual_commands_for(member.known_deployment).start(member.known_deployment)[-1]}  "
        f" {shellwords.comment(f'on {member.host}')}"
        for member in survey.members
        if member.name in verdict.startable
        and member.known_deployment
        and not (member.known_deployment.fenced_by or reason_to_keep_disk(survey, member))
    ]


def can_choose_source(survey: Survey, verdict: Verdict) -> bool:
    """Return whether the operator can resolve an undecided verdict with ``--source``.

    This requires at least one recovery source, and is not possible while a member is serving.
    """
    return verdict.kind == model.UNDECIDED and bool(verdict.sources) and not gates.members_with_leader(survey)


def save_completions(survey: Survey, verdict: Verdict) -> None:
    """Save the host names, member names and source IDs for shell completion."""
    state.cache_names(
        {
            "hosts": [host.name for host in survey.hosts],
            "members": [member.name for member in survey.members],
            "sources": [source.id for source in verdict.sources],
        }
    )
