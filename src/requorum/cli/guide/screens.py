"""Show what the guide has found, and what it proposes."""

from collections.abc import Callable, Sequence
from dataclasses import replace

from requorum.base import errors
from requorum.base.errors import StoppedMidway
from requorum.cli.guide import looking
from requorum.cli.guide.looking import Look
from requorum.cli.render import contents as render_contents
from requorum.cli.render import forks as render_forks
from requorum.cli.render import guided
from requorum.cli.render.verdict import print_sources
from requorum.cli.terminal import console, shown
from requorum.features.objects.commands import forks
from requorum.features.objects.reports import Fork
from requorum.operations.hosts import HostSelection
from requorum.operations.support import contents, unused_snapshots
from requorum.plans import gates
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import Action, Answers, Ask, Fix, Run, Wait, Way
from requorum.verdict import model
from requorum.verdict.checks import node
from requorum.verdict.model import Source


def print_proposal(where: HostSelection, look: Look, action: Action, used_rows: Callable[[], int]) -> None:
    """Print what is new about the cluster, and what the operator must know to answer the prompt for ``action``.

    ``used_rows`` returns the rows that the screen already has. Reading a fork can add a note to them.
    """
    screen, now = console.console(), look.now
    fork = _find_fork(where, look, action)

    def print_action() -> None:
        _print_action(screen, look, action, fork)

    # The verdict on the files of an unfinished run would mislead.
    if any(item.kind == "unfinished-run" for item in now.leftovers):
        guided.print_dangers(screen, now.verdict.findings)
        print_action()
        return
    named = _named_source(look, action)
    is_recovery = bool(named or now.verdict.start or now.verdict.kind == model.REBUILD) and isinstance(
        action, Run | Ask
    )
    repairs = now.choices.has_repairs or _topic(action) in ("address", "renewal", "files")
    repairs = repairs or (isinstance(action, Run) and action.done is not None)
    cause = look.judged.verdict.cause
    has_own_fix = _has_own_fix(_after_password(action, look), look)
    # Before a fix, the state only repeats the cause, unless it says which members serve.
    may_change = _topic(action) == "powered off" or (has_own_fix and not gates.members_with_leader(now.survey))
    is_blocker = isinstance(action, Fix) and action.problem == now.verdict.summary
    overview = guided.Overview(
        survey=look.judged.survey,
        verdict=replace(
            now.verdict,
            cause=guided.cause_for_command(cause) if isinstance(action, Run) else cause,
            refusal_hint=now.verdict.advice,
        ),
        named=named,
        kept=_describe_kept(where, look, named) if is_recovery else "",
        to_fix=action.findings if isinstance(action, Fix) else (),
        with_fix=not repairs and not has_own_fix,
        with_state=not (may_change or is_blocker) and action.command.needs != "store",
    )
    guided.print_overview(screen, overview, print_action, used_rows())


def print_other_failure(answers: Answers, action: Action) -> None:
    """Say why the last command failed, unless ``action`` is its fix. The cluster may have changed since the proposal."""
    failure = answers.failure
    if failure is None or (isinstance(action, Ask | Fix) and action.refusal is failure):
        return
    if shown.is_new("failure", failure):
        console.console().print(f"note: the last command did not go ahead: {failure.message}")


def print_stopped_run(answers: Answers) -> None:
    """Say where the last command stopped and what it has changed, when no survey can show that."""
    if isinstance(failure := answers.failure, StoppedMidway):
        console.console().print(f"error: {failure.message}")
        console.console().print(f"changed: {failure.changed}")


def _topic(action: Action) -> str:
    return action.topic if isinstance(action, Ask) else ""


def _after_password(action: Action, look: Look) -> Action:
    """Return the action, or the one that follows it if it only asks for the password."""
    if _topic(action) != "password":
        return action
    return next_step.next_action(replace(look.now, answers=look.now.answers.settle("password")))


def _has_own_fix(action: Action, look: Look) -> bool:
    """Return whether the action prints the cause's fix, or one that takes its place."""
    cause = look.judged.verdict.cause
    if not isinstance(action, Fix) or cause is None:
        return False
    # The cause's fix is a command that has just run, without repairing everything.
    was_tried = cause.code in node.WRITTEN_AGAIN and look.now.answers.last == ("regenerate",)
    return bool(action.findings) or cause.fix in str(action.remedy) or was_tried


def _named_source(look: Look, action: Action) -> Source | None:
    source_id = looking.source_of(action) if isinstance(action, Run) else ""
    return next((source for source in look.now.verdict.sources if source.id == source_id), None)


def _describe_kept(where: HostSelection, look: Look, named: Source | None) -> str:
    verdict = look.now.verdict
    with look.connected.reach(where, look.now.choices) as cluster:
        judged = replace(look.judged, verdict=verdict)
        kept = contents.count_kept(cluster, judged, named or (None if verdict.start else verdict.source))
    return render_contents.describe_kept(kept) if kept else ""


def _find_fork(where: HostSelection, look: Look, action: Action) -> Fork | None:
    """Compare the timelines if the operator is about to stop one or to give it up."""
    if _is_fence(action):
        stops = not shown.has("fork points")
    else:
        stops = bool(look.now.verdict.outliers) or (isinstance(action, Run) and shown.has("fork points"))
    if _topic(action) != "source" and (not stops or shown.has("fork") or len(look.now.survey.members) == 1):
        return None
    with look.connected.reach(where, look.now.choices) as cluster:
        return forks.find_fork(cluster, look.judged)


def _is_fence(action: Action) -> bool:
    return isinstance(action, Run) and action.args[0] == "fence"


def _print_action(screen: console.Screen, look: Look, action: Action, fork: Fork | None) -> None:
    now = look.now
    source = _named_source(look, action) or unused_snapshots.recommended_source(now.verdict)
    for note in unused_snapshots.notes(now.choices.snapshots, now.survey, now.verdict, source):
        if shown.is_new(note):
            screen.print(note)
    if _topic(action) == "source":
        print_sources(
            screen, now.survey, now.verdict, now.verdict.options, reasons=fork is None, revisions=fork is None
        )
    if fork and _is_fence(action):  # it gives up neither side, so the differences can wait for the choice
        render_forks.print_fork_points(screen, fork, now.verdict)
    elif fork:
        shown.is_new("fork")
        render_forks.print_fork(screen, fork, now.verdict)
    if isinstance(action, Run | Ask) and action.note and shown.is_new(action.note):
        screen.print(action.note.strip())
    if isinstance(action, Fix):
        _print_fix(screen, look, action)
    if isinstance(action, Wait):
        screen.print(console.styled("waiting: ", (action.reason, "bold")))
    if isinstance(action, Fix | Wait):
        _print_ways(screen, action.ways)


def _print_ways(screen: console.Screen, ways: Sequence[Way]) -> None:
    for way in ways:
        if shown.is_new(way.word, way.effect):
            screen.print(f'Type "{way.word}" to {way.effect}.')


def _print_fix(screen: console.Screen, look: Look, fix: Fix) -> None:
    problems = [(finding.code, finding.subject, finding.fix) for finding in fix.findings]
    if not shown.is_new("fix", (problems, fix.problem, fix.remedy)):
        screen.print("The problem remains.")
        return
    cause = look.judged.verdict.cause
    guided.print_fixes(screen, fix.findings, cause)
    if fix.problem and not (cause and fix.problem.endswith(cause.text)):
        screen.print(console.styled(("blocked: ", "yellow"), fix.problem))
    if fix.refusal and fix.refusal.exit_code == errors.StoppedMidway.exit_code and fix.refusal.changed:
        screen.print(*f"changed: {fix.refusal.changed}".split("\n"), sep="\n")
    guided.print_fix_texts(screen, [str(fix.remedy)])
