"""The questions of ``requorum on-call``. It decides nothing: whatever changes a host is the very command that it shows."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import click

from requorum import errors
from requorum.cli import confirm, next_command, options
from requorum.cli.render import common as render
from requorum.cli.render import repeats
from requorum.cli.terminal import console
from requorum.deployments.run_names import is_power_run
from requorum.errors import NoSource, Refused, RequorumError, UsageError
from requorum.evidence.model import Survey
from requorum.inventory import find
from requorum.operations import hosts, plan, runs
from requorum.operations import replace as replacement
from requorum.operations import survey as surveys
from requorum.operations.hosts import HostSelection
from requorum.procedures import gates, names
from requorum.proof import access, advice
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.engine import precheck
from requorum.run.state import journal
from requorum.verdict import model


@dataclass(slots=True)
class _Answers:
    where: HostSelection
    powered_off: list[str] = field(default_factory=list)
    snapshots: list[str] = field(default_factory=list)
    off_hosts: list[str] = field(default_factory=list)
    """The inventory's hosts among ``powered_off``. Other names may mean nothing after a rebuild."""
    login_offered: bool = False

    @property
    def hosts(self) -> list[str]:
        return options.again(self.where, self.powered_off)

    @property
    def words(self) -> list[str]:
        return [*self.hosts, *options.sources_again(snapshots=self.snapshots)]


def walk(where: HostSelection) -> int:
    """From the first question to the proof; returns the exit code of what was done."""
    _say("Nothing is changed before you say so. Enter alone is always the careful answer.")
    said = _Answers(_hosts(where))
    with repeats.suppressed():
        words = _unfinished(said)
        if not words:
            _heading("1/4 Look at every disk")
            judged = _survey(said)
            _heading("2/4 Decide")
            words = _decision(said, judged)
        code = errors.DONE
        if words:
            _heading("3/4 Act")
            code = _run(words)
    again = next_command.typed("on-call", *options.again(said.where))
    if words[:1] == ["rollback"]:
        _say(f"To begin anew: {again}")
        return code
    _heading("4/4 Check the result")
    check = ["check", *options.again(said.where, said.off_hosts)]
    try:
        checked = _run(check)
    except (RequorumError, click.Abort, KeyboardInterrupt) as err:
        if not words:
            raise
        _say("", f"It is done, but the final check failed: {str(err) or 'interrupted'}")
        _say(f"Check again with: {next_command.typed(*check)}")
        return errors.DONE_WITH_WARNINGS
    if checked == RequorumError.exit_code:
        _say(
            "",
            f"Something is left to do. For that: {again}"
            if words
            else "Nothing was changed. A critical problem remains.",
        )
    else:
        outcome = "Done. The cluster is serving." if words else "Nothing was changed. The cluster is serving."
        _say("", f"{outcome} Read the warnings above." if code or checked else outcome)
    if not words:
        return checked
    return errors.DONE_WITH_WARNINGS if code or checked else errors.DONE  # 1 would say that nothing was changed


def _hosts(where: HostSelection) -> HostSelection:
    if where.given or any(Path(name).is_file() for name in find.DEFAULTS):
        return where
    for _ in range(confirm.TRIES):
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
        _offer_login(said, world, judged.survey)
    said.off_hosts = [host.name for host in judged.survey.powered_off]
    render.survey_and_verdict(
        judged.survey, judged.verdict, explain=False, needs=plan.obstacle(world, judged, said.powered_off)
    )
    return judged


def _offer_login(answers: _Answers, world: hosts.ClusterAccess, survey: Survey) -> None:
    """Offer the password prompt, once, if the cluster needs credentials and none were given."""
    if answers.login_offered or not (problem := access.check_on_disk(survey, world.connections)):
        return
    answers.login_offered = True
    if problem.kind == "missing" and _yes(
        "etcd has authentication enabled. Do you have the password of its root user?"
    ):
        answers.where = replace(answers.where, etcd_auth=replace(answers.where.etcd_auth, ask=True))


def _unfinished(said: _Answers) -> list[str]:
    """The command for a run that these hosts know and that has not ended; none where there is no such run."""
    where = (
        said.where if said.where.hosts else replace(said.where, inventory_path=said.where.inventory().path, typed=True)
    )
    left = [run for run in runs.known(where).on_hosts if run.state not in (journal.FINISHED, journal.ROLLED_BACK)]
    if not left:
        return []
    with hosts.opened(where) as world:
        survey = surveys.survey_hosts(world, in_full=False)
        _offer_login(said, world, survey)
    where = replace(where, etcd_auth=said.where.etcd_auth)
    _heading("First: an unfinished run")
    for run in reversed(left):
        _say(f"Run {run.run} has not come to its end. Ask whether a colleague is still at it.")
        if is_power_run(run.run):
            if _yes("It was switching the cluster off or on. Switch everything on?"):
                return ["startup", *options.again(where)]
            continue
        if not run.state and _yes("Go on with it?"):
            said.off_hosts = _certainly_off(said, [host.name for host in survey.hosts if host.unreachable])
            gone = options.sources_again(without=_taking_part(run.run, said.off_hosts))
            return ["resume", run.run, *options.again(where), *gone]
        if gates.living(survey):
            _say(
                "The cluster serves now. Taking a recovery back STOPS it, and takes the writes since then out of service."
            )
        if _yes("Put everything back as it was before it?"):
            return ["rollback", run.run, *options.again(where)]
        if not gates.living(survey):
            raise _stopped("runs", *options.again(where))
    return []


def _taking_part(run: str, off: list[str]) -> list[str]:
    """Leave out the hosts that were off before the run began, as far as this machine knows its plan."""
    return [*filter(names.of_plan(journal.load_plan(run)).knows, off)] if journal.known_here(run) else off


def _decision(said: _Answers, judged: SurveyAndVerdict) -> list[str]:
    """The command that the operator chooses; none where the cluster runs, and nothing is to be done."""
    if judged.verdict.kind in (model.HEALTHY, model.REPLACE_MEMBERS):
        _say("The cluster runs: it must not be restored.")
        _say(*(f"To start it: {line}" for line in next_command.starts(judged.survey, judged.verdict)))
        for name in advice.to_replace(judged.survey, judged.verdict):
            if _can_replace(said, name) and _yes(f"{name} cannot start on its disk. Replace it? Its old data is kept."):
                return ["member", "replace", name, *said.hosts]
        return []
    if next_command.is_shut_down(judged.survey, judged.verdict) and _yes("It was shut down on purpose. Start it?"):
        return ["startup", *said.hosts]
    if not gates.living(judged.survey):
        judged = _with_backup(said, _without_silent(said, judged))
    verdict, words = judged.verdict, ["recover", *said.words]
    if next_command.can_choose(judged.survey, verdict):
        _say("The disks do not tell which is right. What only the others hold is given up. If in doubt, stop and ask.")
        sources = {str(number): source.id for number, source in enumerate(verdict.sources, 1)}
        if chosen := sources.get(_ask("The number of the source to keep (Enter: stop)")):
            _gate_recovery(said, judged, chosen)
            return [*words, "--source", chosen]
        raise _stopped("survey", "--explain", *said.words)
    _gate_recovery(said, judged)
    if not _yes("Recover the cluster as the verdict says? It can be rolled back."):
        raise _stopped(*words)
    return words


def _gate_recovery(said: _Answers, judged: SurveyAndVerdict, source: str = "") -> None:
    """Raise the error with which ``recover`` would end before it changes anything."""
    try:
        with hosts.opened(said.where, said.powered_off) as world:
            planned = plan.from_verdict(world, judged, powered_off=said.powered_off, source=source)
            access.gate_recovery(planned.plan, judged.survey, world.connections)
            precheck.check(planned.plan, world.connections, world.programs)
    except RequorumError as err:
        _say("The cluster cannot be recovered yet.")
        retry = next_command.typed("recover", *said.words, *options.sources_again(source=source))
        err.hint = "; ".join(filter(None, [err.hint, f"to try again: {retry}"]))
        raise


def _can_replace(said: _Answers, name: str) -> bool:
    """Return whether a replacement would begin; if not, say why."""
    try:
        with hosts.opened(said.where, said.powered_off) as world:
            replacement.plan_replacement(world, name, powered_off=said.powered_off)
    except (Refused, UsageError) as err:
        _say(f"{name} cannot start on its disk, and cannot be replaced yet: {err.message}")
        _say(*([f"What helps: {err.hint}"] if err.hint else []))
        return False
    return True


def _without_silent(said: _Answers, judged: SurveyAndVerdict) -> SurveyAndVerdict:
    """First the hosts that do not answer, then the voters that the inventory has no host for."""
    while left := [name for name in _not_vouched_for(said, judged) if name not in said.powered_off]:
        said.powered_off += _certainly_off(said, left)
        judged = _survey(said)
    return judged


def _not_vouched_for(said: _Answers, judged: SurveyAndVerdict) -> list[str]:
    silent = [member.host for member in judged.survey.members if not member.reachable]
    if silent or not judged.verdict.unsurveyed:
        return silent
    with hosts.opened(said.where, said.powered_off) as world:
        vouched = plan.with_members(world, judged.survey, said.powered_off)
    known = names.of_survey(judged.survey)
    return [known.label(voter) for voter in judged.verdict.unsurveyed if voter not in vouched]


def _certainly_off(said: _Answers, silent: list[str]) -> list[str]:
    """The same names; raises Refused unless the operator vouches for each."""
    for name in silent:
        _say(f"{name} was not reached. It is best to bring it back: its disk may hold the newest writes.")
        if not _yes(f"Is {name} certainly powered off, and will it stay off?"):
            raise _stopped("on-call", "--wait", "10m", *options.again(said.where))
    return silent


def _with_backup(said: _Answers, judged: SurveyAndVerdict) -> SurveyAndVerdict:
    """Ask for one where the disks are not proven to hold everything."""
    while judged.verdict.start is None and not (
        judged.verdict.source and (said.snapshots or judged.verdict.source.loss.proven_none)
    ):
        answer = _ask("The path of your newest backup, here or as HOST:/path (Enter: none)")
        if not answer and judged.verdict.kind == model.NOTHING:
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
        hint=f"later: {next_command.typed(*words)}",
    )


def _run(words: Sequence[str]) -> int:
    _show(words)
    program = click.get_current_context().find_root().command
    return int(program.main(list(words), prog_name="requorum", standalone_mode=False) or 0)


def _show(words: Sequence[str]) -> None:
    console.console(err=True).print(console.styled((f"$ {next_command.typed(*words)}", "cyan")), soft_wrap=True)


def _heading(text: str) -> None:
    console.console(err=True).print("", console.styled((text, "bold")), sep="\n")


def _say(*lines: str) -> None:
    console.console(err=True).print(*lines, sep="\n")


def _ask(question: str) -> str:
    return str(click.prompt(question, err=True, default="", show_default=False)).strip()


def _yes(question: str) -> bool:
    return click.confirm(console.printable(question), err=True)
