"""The questions of ``requorum on-call``. It decides nothing: whatever changes a host is the very command that it shows."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import click

from requorum import errors
from requorum.cli import consent, following, options, render, screen
from requorum.deployments.runnames import is_power_run
from requorum.errors import NoSource, Refused, RequorumError, UsageError
from requorum.inventory import find
from requorum.operations import hosts, plan, runs
from requorum.operations import survey as surveys
from requorum.operations.hosts import Where
from requorum.procedures import gates
from requorum.proof import advice
from requorum.reports.survey import SurveyAndVerdict
from requorum.run import journal
from requorum.verdict import values


@dataclass(slots=True)
class _Answers:
    where: Where
    powered_off: list[str] = field(default_factory=list)
    snapshots: list[str] = field(default_factory=list)

    @property
    def hosts(self) -> list[str]:
        return options.again(self.where, self.powered_off)

    @property
    def words(self) -> list[str]:
        return [*self.hosts, *options.sources_again(snapshots=self.snapshots)]


def walk(where: Where) -> int:
    """From the first question to the proof; returns the exit code of what was done."""
    _say("Nothing is changed before you say so. Enter alone is always the careful answer.")
    said = _Answers(_hosts(where))
    _heading("1/4 Look at every disk")
    judged = _survey(said)
    _heading("2/4 Decide")
    words = _unfinished(said, judged) or _decision(said, judged)
    code = errors.DONE
    if words:
        _heading("3/4 Act")
        code = _run(words)
    if words[:1] == ["rollback"]:
        _say(f"To begin anew: {following.typed('on-call', *options.again(said.where))}")
        return code
    _heading("4/4 Check the result")
    try:
        checked = _run(["check", *said.hosts])
    except (RequorumError, click.Abort, KeyboardInterrupt) as err:
        if not words:
            raise
        _say(f"It is done, but could not be checked once more: {str(err) or 'interrupted'}")
        checked = errors.DONE_WITH_WARNINGS
    if words and checked == RequorumError.exit_code:
        _say(f"Something is left to do. For that: {following.typed('on-call', *options.again(said.where))}")
    if not words:
        return checked
    return errors.DONE_WITH_WARNINGS if code or checked else errors.DONE  # 1 would say that nothing was changed


def _hosts(where: Where) -> Where:
    if where.given or any(Path(name).is_file() for name in find.DEFAULTS):
        return where
    for _ in range(consent.TRIES):
        _say("", "Where does etcd run? Type the path of an inventory (Kubespray's will do), or the hosts: cp1,cp2,cp3")
        answer = _ask("Inventory or hosts")
        if not answer:
            break
        path = Path(os.path.expanduser(answer))
        is_path = "/" in answer or path.exists() or path.suffix in (".yaml", ".yml", ".ini")
        named = (
            replace(where, inventory_path=path, typed=True)
            if is_path
            else replace(where, hosts=",".join(answer.replace(",", " ").split()))
        )
        try:
            named.inventory()
        except UsageError as err:
            _say(err.message)
        else:
            return named
    raise UsageError("no inventory was named", hint="name one with -i FILE, or hosts with --hosts A,B,C")


def _survey(said: _Answers) -> SurveyAndVerdict:
    _show(["survey", "--verify", *said.words])
    with hosts.opened(said.where, said.powered_off) as world:
        judged = surveys.judged(surveys.survey_hosts(world, said.snapshots, said.powered_off, in_full=True))
    render.survey_and_verdict(
        judged.survey, judged.verdict, explain=False, needs=plan.obstacle(world, judged, said.powered_off)
    )
    return judged


def _unfinished(said: _Answers, judged: SurveyAndVerdict) -> list[str]:
    """The command for a run that these hosts know and that has not ended; none where there is no such run."""
    where = (
        said.where if said.where.hosts else replace(said.where, inventory_path=said.where.inventory().path, typed=True)
    )
    for run in reversed(runs.known(where).on_hosts):
        if run.state in (journal.FINISHED, journal.ROLLED_BACK):
            continue
        _say(f"Run {run.run} has not come to its end. Ask whether a colleague is still at it.")
        if is_power_run(run.run):
            if _yes("It was switching the cluster off or on. Switch everything on?"):
                return ["startup", *options.again(where)]
            continue
        if not run.state and _yes("Go on with it?"):
            silent = [host.name for host in judged.survey.hosts if host.unreachable]
            gone = options.sources_again(without=_certainly_off(said, silent))
            return ["resume", run.run, *options.again(where), *gone]
        if gates.living(judged.survey):
            _say(
                "The cluster serves now. Taking a recovery back STOPS it, and takes the writes since then out of service."
            )
        if _yes("Put everything back as it was before it?"):
            return ["rollback", run.run, *options.again(where)]
        if not gates.living(judged.survey):
            raise _stopped("runs", *options.again(where))
    return []


def _decision(said: _Answers, judged: SurveyAndVerdict) -> list[str]:
    """The command that the operator chooses; none where the cluster runs, and nothing is to be done."""
    if judged.verdict.kind in (values.HEALTHY, values.REPLACE_MEMBERS):
        _say("The cluster runs: it must not be restored.")
        _say(*(f"To start it: {line}" for line in following.starts(judged.survey, judged.verdict)))
        for name in advice.to_replace(judged.survey, judged.verdict):
            if _yes(f"{name} cannot start on its disk. Replace it? Its old data is kept."):
                return ["member", "replace", name, *said.hosts]
        return []
    if following.is_shut_down(judged.survey, judged.verdict) and _yes("It was shut down on purpose. Start it?"):
        return ["startup", *said.hosts]
    if not gates.living(judged.survey):
        judged = _with_backup(said, _without_silent(said, judged))
    verdict, words = judged.verdict, ["recover", *said.words]
    if following.can_choose(judged.survey, verdict):
        _say("The disks do not tell which is right. What only the others hold is given up. If in doubt, stop and ask.")
        sources = {str(number): source.id for number, source in enumerate(verdict.sources, 1)}
        if chosen := sources.get(_ask("The number of the source to keep (Enter: stop)")):
            return [*words, "--source", chosen]
        raise _stopped("survey", "--explain", *said.words)
    if verdict.kind == values.UNDECIDED:
        gates.pass_all(judged.survey, verdict, said.powered_off)
    if not _yes("Recover the cluster as the verdict says? It can be rolled back."):
        raise _stopped(*words)
    return words


def _without_silent(said: _Answers, judged: SurveyAndVerdict) -> SurveyAndVerdict:
    """First the hosts that do not answer, then the voters that the inventory has no host for."""
    while True:
        named = [*said.powered_off]
        if named:
            with hosts.opened(said.where, named) as world:
                named += plan.with_members(world, judged.survey, named)
        silent = [member.host for member in judged.survey.members if not member.reachable]
        left = [name for name in silent or judged.verdict.unsurveyed if name not in named]
        if not left:
            return judged
        said.powered_off += _certainly_off(said, left)
        judged = _survey(said)


def _certainly_off(said: _Answers, names: list[str]) -> list[str]:
    """The same names; raises Refused unless the operator vouches for each."""
    for name in names:
        _say(f"{name} was not reached. It is best to bring it back: its disk may hold the newest writes.")
        if not _yes(f"Is {name} certainly powered off, and will it stay off?"):
            raise _stopped("on-call", "--wait", "10m", *options.again(said.where))
    return names


def _with_backup(said: _Answers, judged: SurveyAndVerdict) -> SurveyAndVerdict:
    """Ask for one where the disks are not proven to hold everything."""
    while judged.verdict.start is None and not (
        judged.verdict.source and (said.snapshots or judged.verdict.source.loss.proven_none)
    ):
        answer = _ask("The path of your newest backup, here or as HOST:/path (Enter: none)")
        if not answer and judged.verdict.kind == values.NOTHING:
            raise NoSource(judged.verdict.summary, changed="nothing was changed")
        if not answer:
            break
        said.snapshots = [os.path.expanduser(answer)]
        try:
            judged = _survey(said)
        except UsageError as err:
            said.snapshots = []
            _say(err.message)
    return judged


def _stopped(*words: str) -> Refused:
    return Refused(
        "stopped, as you said",
        code="not-confirmed",
        changed="nothing was changed",
        hint=f"later: {following.typed(*words)}",
    )


def _run(words: Sequence[str]) -> int:
    _show(words)
    program = click.get_current_context().find_root().command
    return int(program.main(list(words), prog_name="requorum", standalone_mode=False) or 0)


def _show(words: Sequence[str]) -> None:
    screen.console(err=True).print(screen.styled((f"$ {following.typed(*words)}", "cyan")), soft_wrap=True)


def _heading(text: str) -> None:
    screen.console(err=True).print("", screen.styled((text, "bold")), sep="\n")


def _say(*lines: str) -> None:
    screen.console(err=True).print(*lines, sep="\n")


def _ask(question: str) -> str:
    return str(click.prompt(question, err=True, default="", show_default=False)).strip()


def _yes(question: str) -> bool:
    return click.confirm(screen.printable(question), err=True)
