"""Build the parts of an action, and try a command's plan before it is proposed."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import Need, Suggestion, suggest
from requorum.plans import gates, obstacles
from requorum.plans.choices import Choices
from requorum.plans.guidance import member_commands
from requorum.plans.guidance.actions import ENTER, YES, Action, Answers, Ask, Fix, Run, Situation, Topic, Way
from requorum.plans.recover import make_plan
from requorum.plans.replace import replace_plan
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding
from requorum.verdict.recovery import stores

_TRIAL = "trial"
"""The run ID of a plan that is made only to see whether it is refused."""


def after_futile_command(now: Situation, run: Run) -> Action:
    """Return the action for a command that is still the next one, although it has just run or was refused."""
    failure = now.answers.failure
    if failure is None:
        problem = "the last command has run, but the cluster still needs it"
        return fix_by_hand(
            now, problem=problem, remedy="correct what its output reports", command=run.command.blocked()
        )
    if failure.code == "binaries-missing" and not now.answers.etcd_dir:
        return Ask(
            command=run.command.with_options("--etcd-dir", "DIR").with_blank("DIR"),
            topic="binaries",
            note=failure.with_advice.text,
            question="A directory with these etcd binaries on this machine (Enter to stop)",
            replies={},
            refusal=failure,
        )
    return fix_refusal(now, failure, run.command.blocked())


def offer_once(now: Situation, command: Suggestion, question: str, note: str = "") -> Run | None:
    """Offer a command for which a later rule has an alternative. Return None once the operator has declined it."""
    if now.answers.has("declined", command.command):
        return None
    return Run(command=command, question=question, note=note, declined=now.answers.settle("declined", command.command))


def fix_by_hand(
    now: Situation,
    *,
    findings: Iterable[Finding] = (),
    problem: str = "",
    remedy: str | Hint = "",
    command: Suggestion | None = None,
) -> Fix:
    command = command or survey_again(now, "repair")
    return Fix(command=command, findings=tuple(findings), problem=problem, remedy=remedy, done=after_fix(now))


def fix_or_skip(now: Situation, findings: Sequence[Finding], subject: str) -> Fix | None:
    """Return a fix by hand that the operator may leave for later. Return None without findings, or after a skip."""
    if not findings or now.answers.has("declined", subject):
        return None
    skip = Way(word="skip", effect="leave it for now", answers=now.answers.settle("declined", subject))
    return replace(fix_by_hand(now, findings=findings), ways=(skip,))


def after_fix(now: Situation, failing: Sequence[Finding] = ()) -> Answers:
    """Return the answers after a fix by hand.

    A member's last exit stays on record after its cause is gone, so the fix explains every exit so far. The exception
    is a fix for ``failing`` starts that names no cause: only a start that succeeds shows that it has worked.
    """
    answers = now.answers.after_command(())
    return replace(answers, explained=answers.explained | obstacles.explained_exits(now.survey, failing))


def fix_refusal(now: Situation, refusal: RequorumError, command: Suggestion) -> Fix:
    """Return the fix that a refusal's hint gives. If a minority's disks are the obstacle, it may be left out."""
    fix = replace(fix_by_hand(now, problem=refusal.message, remedy=refusal.advice, command=command), refusal=refusal)
    if refusal.code != "layout-obstacle" or gates.members_with_leader(now.survey):
        return fix
    blocked = {member.name for member in now.survey.members if member.known_place and member.known_place.obstacle}
    return replace(fix, ways=way_without(now, blocked))


def way_without(now: Situation, members: set[str]) -> tuple[Way, ...]:
    """Return the way to recover without some members, if the plan accepts that."""
    answers = now.answers.choose(without=tuple(sorted({*now.choices.without, *members})))
    if recovery_refusal(replace(now, answers=answers)):
        return ()
    return (Way(word="without", effect=f"recover without {join_names(sorted(members))} first", answers=answers),)


def recovery_refusal(now: Situation, source: str = "") -> RequorumError | None:
    try:
        make_plan(
            now.survey,
            now.verdict,
            run=_TRIAL,
            bin_dir=now.bin_dir,
            exclusions=now.exclusions,
            source_id=source,
        )
    except RequorumError as err:
        return err
    return None


def fix_unknown_setup(now: Situation) -> Fix | None:
    """Return the fix for a member whose settings or data dir are unknown, for which any restore would be refused."""
    try:
        gates.check_restore(now.survey, now.verdict, None, now.exclusions)
    except RequorumError as err:
        if err.code in ("config-unknown", "deployment-unknown", "layout-unknown"):
            return fix_refusal(now, err, survey_again(now, "repair"))
    return None


def replacement_refusal(now: Situation, member: str) -> RequorumError | None:
    try:
        replace_plan(now.survey, now.verdict, member, run=_TRIAL, bin_dir=now.bin_dir, exclusions=now.exclusions)
    except RequorumError as err:
        return err
    return None


def problems(now: Situation, *codes: FindingCode) -> list[Finding]:
    found = dict.fromkeys((*now.verdict.findings, *now.findings))
    return [finding for finding in found if finding.code in codes and finding.level != "info"]


def survey_again(now: Situation, needs: Need = "", purpose: str = "") -> Suggestion:
    return suggest("survey", "--verify", *now.choices.for_survey.args, purpose=purpose, needs=needs)


def check_again(now: Situation) -> Suggestion:
    return suggest("check", *powered_off_args(now))


def powered_off_args(now: Situation) -> tuple[str, ...]:
    return Choices(powered_off=now.choices.powered_off).args


def fix_stores(now: Situation) -> Fix:
    command = survey_again(now, "store")
    if now.survey.stores.unsigned and not now.survey.stores.failures:  # waiting for the store would not help
        purpose = "list the objects that have no valid signature"
        command = suggest("backup", "sign", "--all", "--dry-run", purpose=purpose)
    fix = fix_unread(now, f"a backup that was not read may have more writes: {stores.unread(now.survey)[0]}", command)
    return replace(
        fix, remedy=fix.remedy or "make the store readable; if it has moved, correct the inventory or `--store`"
    )


def fix_unread(now: Situation, problem: str, command: Suggestion) -> Fix:
    fix = fix_by_hand(now, problem=problem, remedy="" if command.needs else Hint("run ", command), command=command)
    if gates.members_with_leader(now.survey):
        return fix
    return replace(fix, ways=(Way(word="skip", effect="do without it", answers=now.answers.settle("unread data")),))


def fix_failing_start(now: Situation, failing: Sequence[Finding]) -> Fix:
    return replace(fix_by_hand(now, findings=failing), done=after_fix(now, failing), ways=(way_to_insist(now.answers),))


def way_to_insist(answers: Answers) -> Way:
    return Way(word="start", effect="try the start anyway", answers=answers.settle("start"))


def offer_replacement(now: Situation, member: str, note: str) -> Run:
    """Offer to replace a member. The caller must have tried the plan."""
    command = member_commands.replacement(member).with_options(*powered_off_args(now))
    return Run(
        command=command,
        note=note,
        question="Replace the member? Its old data is set aside, not deleted.",
        adds_member=True,
    )


def ask_or_skip(now: Situation, topic: Topic, question: str, yes: Answers | None = None) -> Ask:
    """Ask a question that the operator may skip."""
    skipped = now.answers.settle(topic)
    replies = {ENTER: skipped, YES: yes.settle(topic)} if yes else {ENTER: skipped}
    return Ask(command=survey_again(now), topic=topic, question=question, replies=replies, optional=True)
