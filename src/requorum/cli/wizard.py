"""The interactive flow of ``requorum on-call``. It changes hosts only by running the commands that it shows."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import click

from requorum import errors
from requorum.cli import confirm, options
from requorum.cli.render.verdict import print_verdict, without_repeats
from requorum.cli.terminal import console
from requorum.deployments.run_names import is_power_run
from requorum.errors import NoSource, Refused, RequorumError, UsageError
from requorum.evidence.model import Survey
from requorum.inventory import find
from requorum.messages.hint import Hint, join_hints
from requorum.messages.suggestion import suggest
from requorum.operations import hosts, plan, runs
from requorum.operations import replace as replacement
from requorum.operations import survey as surveys
from requorum.operations.hosts import HostSelection
from requorum.operations.support import unused_snapshots
from requorum.procedures import gates, names, repairs
from requorum.procedures.choices import NO_CHOICES, Choices
from requorum.proof import access, advice, next_step
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.engine import precheck
from requorum.run.state import journal
from requorum.shell import shellwords
from requorum.verdict import model
from requorum.verdict.checks import found_data, hidden_data
from requorum.verdict.cluster.addresses import suggest_addresses
from requorum.verdict.explain.summary import summarize

_DECISION_ROWS = 6
"""The usual rows between the verdict and the question: a heading, the offer of a backup, the summary and the loss."""


@dataclass(slots=True)
class _Answers:
    where: HostSelection
    powered_off: list[str] = field(default_factory=list)
    snapshots: list[str] = field(default_factory=list)
    off_hosts: list[str] = field(default_factory=list)
    """The powered-off hosts, identified by host name because a rebuild can invalidate member names and IDs."""
    login_offered: bool = False
    repairs: Choices = NO_CHOICES
    surveyed: SurveyAndVerdict | None = None
    """The latest survey, as it is before the ``repairs``."""

    @property
    def host_args(self) -> list[str]:
        return options.selection_args(self.where, self.powered_off)

    @property
    def recovery_args(self) -> list[str]:
        where = self.where
        more = options.source_args(snapshots=self.snapshots, stores=where.stores, ignored_checks=where.ignored_checks)
        return [*self.host_args, *more]


def run_wizard(where: HostSelection) -> int:
    """Guide the operator through survey, decision, action and final check, and return the exit code."""
    _print("Nothing is changed until you confirm. Press Enter for the safe default.")
    answers = _Answers(_ask_for_hosts(where))
    with without_repeats():
        try:
            args, code = _act(answers, _ask_about_unfinished_runs(answers))
        except gates.NothingToRecover:  # once its host is fixed, a member's supervisor may start it at any moment
            _print("The cluster has begun to serve since the survey, so nothing was changed. Starting over.")
            args, code = _act(answers, [])
    restart_command = shellwords.requorum("on-call", *options.selection_args(answers.where))
    if args[:1] == ["rollback"]:
        _print(f"Run `{restart_command}` to start over.")
        return code
    _heading("4/4 Check the result")
    check = ["check", *options.selection_args(answers.where, answers.off_hosts)]
    try:
        check_code = _run(check)
    except (RequorumError, click.Abort, KeyboardInterrupt) as err:
        if not args:
            raise
        _print("", f"The command finished, but the final check failed: {str(err) or 'interrupted'}")
        _print(f"Run `{shellwords.requorum(*check)}` to check again.")
        return errors.DONE_WITH_WARNINGS
    if check_code == RequorumError.exit_code:
        _print(
            "",
            f"A critical problem remains. Follow its advice above. If a member is down, run `{restart_command}`."
            if args
            else "Nothing was changed. A critical problem remains.",
        )
    else:
        outcome = "Done. The cluster is serving." if args else "Nothing was changed. The cluster is serving."
        _print("", f"{outcome} Read the warnings above." if code or check_code else outcome)
    if not args:
        return check_code
    return errors.DONE_WITH_WARNINGS if code or check_code else errors.DONE  # 1 would mean that nothing was changed


def _act(answers: _Answers, args: list[str]) -> tuple[list[str], int]:
    """Run the command ``args``, or else one that is chosen after a survey. Return its arguments and exit code."""
    if not args:
        _heading("1/4 Survey the disks")
        judged = _survey(answers)
        _heading("2/4 Decide")
        args = _choose_action(answers, judged)
    if not args:
        return args, errors.DONE
    _heading("3/4 Act")
    return args, _run(args)


def _ask_for_hosts(where: HostSelection) -> HostSelection:
    if where.given or any(Path(name).is_file() for name in find.DEFAULT_FILES):
        return where
    for _ in range(confirm.MAX_ATTEMPTS):
        _print(
            "",
            "Where does etcd run? Enter the path to an inventory (Kubespray or requorum), or a list of hosts such "
            "as cp1,cp2,cp3.",
        )
        answer = _ask("Inventory or hosts")
        if not answer:
            break
        path = Path(os.path.expanduser(answer))
        is_path = "/" in answer or path.exists() or path.suffix in (".yaml", ".yml", ".ini")
        selection = (
            replace(where, inventory_path=path, typed=True)
            if is_path
            else replace(where, hosts=",".join(answer.replace(",", " ").split()))
        )
        try:
            selection.inventory()
        except UsageError as err:
            _print(err.message)
        else:
            return selection
    raise UsageError(
        "no inventory or hosts were specified",
        hint="pass `-i FILE`, `--hosts A,B,C`, `--statefulset NAMESPACE/NAME` or `--compose FILE`",
    )


def _survey(answers: _Answers) -> SurveyAndVerdict:
    _print_command(["survey", "--verify", *answers.recovery_args])
    with hosts.open_cluster(answers.where, answers.powered_off) as cluster:
        judged = surveys.assess(surveys.survey_hosts(cluster, answers.snapshots, answers.powered_off, in_full=True))
        _offer_login(answers, cluster, judged.survey)
    answers.off_hosts = [host.name for host in judged.survey.powered_off]
    print_verdict(
        judged.survey,
        judged.verdict,
        explain=False,
        needs=plan.recovery_obstacle(cluster, judged, answers.powered_off),
        one_screen=True,
        question_rows=_DECISION_ROWS,
    )
    source = unused_snapshots.recommended_source(judged.verdict)
    for note in unused_snapshots.notes(answers.snapshots, judged.survey, judged.verdict, source):
        _print(note)
    answers.surveyed = judged
    return _after_repairs(answers, judged)


def _after_repairs(answers: _Answers, judged: SurveyAndVerdict) -> SurveyAndVerdict:
    """Return the cluster as it will be after the chosen repairs. Raises Refused if one cannot be made."""
    if answers.repairs == NO_CHOICES:
        return judged
    with hosts.open_cluster(answers.where, answers.powered_off) as cluster:
        return plan.with_repairs(cluster, judged, answers.repairs)[0]


def _has_expired(answers: _Answers, judged: SurveyAndVerdict) -> bool:
    """Return whether certificates have expired on kubeadm hosts. A survey skips Kubernetes' while all members serve."""
    if not any(member.start.kubeadm for member in judged.survey.members):
        return False
    if not judged.verdict.all_serving:
        return repairs.reports_expiry(judged.verdict)
    try:
        with hosts.open_cluster(answers.where, answers.powered_off) as cluster:
            return bool(plan.with_repairs(cluster, judged, Choices(renew_certificates=True))[1].repair)
    except RequorumError as err:
        _print(f"{err.message}.", *([f"Hint: {err.hint}"] if err.hint else []))
        return False


def _offer_repairs(answers: _Answers, judged: SurveyAndVerdict) -> None:
    """Offer each repair of a kubeadm host that the findings call for, and record the operator's choices."""
    moved, expired = suggest_addresses(judged.survey), _has_expired(answers, judged)
    if (moved or expired) and not gates.is_down(judged.survey):
        _print(
            "etcd may still be serving. A repair stops it and the control plane on every host, and starts them again."
        )
    addresses = []
    for host, (old, (new, *others)) in moved.items():
        _print(f"{host} no longer has the address {old}. If it can get that address back, do that instead.")
        if _ask_yes_no(f"Change the address of {host} to {new} in etcd and Kubernetes?"):
            addresses.append(f"{host}={new}")
        elif others and (typed := _ask(f"Another address of {host}, such as {others[0]} (Enter to skip)")):
            addresses.append(f"{host}={typed}")
    renew = expired and _ask_yes_no("Certificates have expired. Renew them with kubeadm? The old files are kept.")
    answers.repairs = Choices(renew_certificates=renew, change_address=tuple(addresses))


def _offer_login(answers: _Answers, cluster: hosts.ClusterAccess, survey: Survey) -> None:
    """Offer to prompt for the etcd password if credentials are needed but missing. The offer is made only once."""
    if answers.login_offered or not (problem := access.check_on_disk(survey, cluster.connections)):
        return
    answers.login_offered = True
    if problem.kind == "missing" and _ask_yes_no(
        "etcd authentication is enabled. Do you have the root user's password?"
    ):
        answers.where = replace(answers.where, etcd_auth=replace(answers.where.etcd_auth, ask=True))


def _ask_about_unfinished_runs(answers: _Answers) -> list[str]:
    """Ask how to handle unfinished runs on the hosts. Return the chosen command's arguments, or an empty list."""
    where = (
        answers.where
        if answers.where.names_members
        else replace(answers.where, inventory_path=answers.where.inventory().path, typed=True)
    )
    unfinished = [run for run in runs.known(where).on_hosts if run.state not in (journal.FINISHED, journal.ROLLED_BACK)]
    if not unfinished:
        return []
    with hosts.open_cluster(where) as cluster:
        survey = surveys.survey_hosts(cluster, in_full=False)
        _offer_login(answers, cluster, survey)
    where = replace(where, etcd_auth=answers.where.etcd_auth)
    _heading("Unfinished run found")
    for run in reversed(unfinished):
        _print(f"Run {run.run} is unfinished. Check whether a colleague is still working on it.")
        if is_power_run(run.run):
            if _ask_yes_no("A shutdown or startup did not finish. Start the cluster?"):
                return ["startup", *options.selection_args(where)]
            continue
        if not run.state and _ask_yes_no("Resume the run?"):
            answers.off_hosts = _confirm_powered_off(answers, [host.name for host in survey.hosts if host.unreachable])
            without_args = options.source_args(without=_hosts_in_run(run.run, answers.off_hosts))
            return ["resume", run.run, *options.selection_args(where), *without_args]
        if gates.members_with_leader(survey):
            _print(
                "The cluster is serving. Rolling back a recovery STOPS the cluster and sets aside all writes "
                "accepted since that recovery."
            )
        if _ask_yes_no("Roll back the run?"):
            return ["rollback", run.run, *options.selection_args(where)]
        if not gates.members_with_leader(survey):
            raise _canceled_error("runs", *options.selection_args(where))
    return []


def _hosts_in_run(run: str, off: list[str]) -> list[str]:
    """Return the hosts in ``off`` that are part of the run's plan, or all of them if the plan is not on this machine."""
    return [*filter(names.from_plan(journal.load_plan(run)).knows, off)] if journal.exists_locally(run) else off


def _choose_action(answers: _Answers, judged: SurveyAndVerdict) -> list[str]:
    """Ask the operator how to act on the verdict, and return the chosen command's arguments.

    Return an empty list if the cluster is running and no action is chosen.
    """
    _offer_repairs(answers, judged)
    judged = _after_repairs(answers, judged)
    if judged.verdict.has_quorum and _may_serve_other_files(judged):
        _print("etcd is running, but it may not have your data. Follow the fix above first. Do not restore a backup.")
        return []
    if judged.verdict.has_quorum:
        _print("The cluster is running. Do not restore it.")
        _print(
            *(
                f"To start the stopped member, run: {step.line}"
                for step in next_step.start_commands(judged.survey, judged.verdict)
            )
        )
        for name in advice.members_to_replace(judged.survey, judged.verdict):
            if _can_replace(answers, name) and _ask_yes_no(
                f"{name} cannot start from its data. Replace the member? Its old data will be set aside, not deleted."
            ):
                return ["member", "replace", name, *answers.host_args]
        return []
    if (
        answers.repairs == NO_CHOICES
        and next_step.is_shut_down(judged.survey, judged.verdict)
        and _ask_yes_no("The cluster was shut down intentionally. Start it?")
    ):
        return ["startup", *answers.host_args]
    if not gates.members_with_leader(judged.survey):
        judged = _resolve_missing_members(answers, judged)
    if gates.is_down(judged.survey) and not hidden_data.affected(judged.survey):
        judged = _ask_for_backup(answers, _offer_found_data(answers, judged))
    verdict, args = judged.verdict, ["recover", *answers.recovery_args, *answers.repairs.args]
    if next_step.can_choose_source(judged.survey, verdict):
        _print(
            "requorum cannot determine which recovery source is correct. Writes that are missing from the "
            "source you choose will not be recovered. If in doubt, cancel and ask for help."
        )
        sources = {str(number): source.id for number, source in enumerate(verdict.sources, 1)}
        if chosen := sources.get(_ask("Number of the source to rebuild from (press Enter to cancel)")):
            _check_recovery(answers, judged, chosen)
            return [*args, "--source", chosen]
        raise _canceled_error("survey", "--explain", *answers.recovery_args)
    _check_recovery(answers, judged)
    headline = summarize(judged.survey, verdict)
    _print(f"Summary: {headline.description}", f"Loss: {headline.loss}")
    if not _ask_yes_no("Recover the cluster as described above? You can roll back later."):
        raise _canceled_error(*args)
    return args


def _may_serve_other_files(judged: SurveyAndVerdict) -> bool:
    if judged.verdict.cause and judged.verdict.cause.code == "other-unit-has-data":
        return True
    return bool(hidden_data.affected(judged.survey)) and not hidden_data.others_serve(judged.survey)


def _check_recovery(answers: _Answers, judged: SurveyAndVerdict, source: str = "") -> None:
    """Run the checks that ``recover`` makes before it changes anything, and raise the same error if one fails."""
    try:
        with hosts.open_cluster(answers.where, answers.powered_off) as cluster:
            planned = plan.plan_from_verdict(
                cluster,
                answers.surveyed or judged,
                powered_off=answers.powered_off,
                source=source,
                renew_certificates=answers.repairs.renew_certificates,
                change_address=answers.repairs.change_address,
                snapshots=answers.snapshots,
            )
            access.check_for_recovery(planned.plan, judged.survey, cluster.connections)
            precheck.check(planned.plan, cluster.connections, cluster.programs)
    except RequorumError as err:
        _print("The cluster cannot be recovered yet.")
        supply = ["--etcd-dir", "DIR"] if err.code == "binaries-missing" and not answers.where.etcd_dir else []
        chosen = replace(answers.repairs, source=source).args
        retry = suggest("recover", *answers.recovery_args, *chosen, *supply).with_blank("DIR").blocked()
        err.hint = join_hints([err.advice, Hint("run ", retry, " to try again")])
        raise


def _can_replace(answers: _Answers, name: str) -> bool:
    """Return whether the member can be replaced now. If it cannot, print the reason."""
    try:
        with hosts.open_cluster(answers.where, answers.powered_off) as cluster:
            replacement.plan_replacement(cluster, name, powered_off=answers.powered_off)
    except (Refused, UsageError) as err:
        _print(f"{name} cannot start from its data, and cannot be replaced yet: {err.message}")
        _print(*([f"Hint: {err.hint}"] if err.hint else []))
        return False
    return True


def _resolve_missing_members(answers: _Answers, judged: SurveyAndVerdict) -> SurveyAndVerdict:
    """Ask the operator to confirm that each unsurveyed member is powered off, and return the new survey and verdict.

    Ask about hosts that no longer have etcd first, then about unreachable ones, and then about voters that have no host
    in the inventory.
    """
    if reset := gates.reset_hosts(judged.survey):
        answers.powered_off += _confirm_reset(reset)
        judged = _survey(answers)
    while unconfirmed := [name for name in _missing_members(answers, judged) if name not in answers.powered_off]:
        all_reachable = all(member.reachable for member in judged.survey.members)
        answers.powered_off += (
            _confirm_unlisted(unconfirmed, reset) if all_reachable else _confirm_powered_off(answers, unconfirmed)
        )
        judged = _survey(answers)
    return judged


def _missing_members(answers: _Answers, judged: SurveyAndVerdict) -> list[str]:
    unreachable = [member.host for member in judged.survey.members if not member.reachable]
    if unreachable or not judged.verdict.unsurveyed:
        return unreachable
    with hosts.open_cluster(answers.where, answers.powered_off) as cluster:
        confirmed_off = plan.expand_powered_off(cluster, judged.survey, answers.powered_off)
    member_names = names.from_survey(judged.survey)
    return [member_names.label(voter) for voter in judged.verdict.unsurveyed if voter not in confirmed_off]


def _confirm_powered_off(answers: _Answers, unreachable: list[str]) -> list[str]:
    """Return ``unreachable`` once the operator confirms that each host is powered off. Raises Refused otherwise."""
    for name in unreachable:
        _print(
            f"{name} could not be reached. Bring it back online if you can, because its disk may have the newest "
            "writes."
        )
        if not _ask_yes_no(f"Are you sure that {name} is powered off and will stay off?"):
            raise _canceled_error("on-call", "--wait", "10m", *options.selection_args(answers.where))
    return unreachable


def _confirm_reset(reset: list[str]) -> list[str]:
    """Return ``reset`` once the operator confirms that etcd was removed from each of these hosts. Raises Refused."""
    for name in reset:
        _print(f"{name} answers, but neither etcd nor a data dir was found there, as after `kubeadm reset`.")
        if not _ask_yes_no(f"Was etcd removed from {name}, so that the cluster must do without it?"):
            raise Refused(
                "canceled at your request",
                code="not-confirmed",
                changed="nothing was changed",
                hint=f"install and configure etcd on {name}, or name its unit or container in an inventory; see "
                "`requorum help inventory`",
            )
    return reset


def _confirm_unlisted(voters: list[str], reset: list[str]) -> list[str]:
    """Return ``voters``, which have no listed host, once the operator confirms that each is off. Raises Refused.

    ``reset`` has the hosts from which etcd was removed.
    """
    for name in voters:
        if reset and _ask_yes_no(f"{name} is still a voting member. Did it run on {' or '.join(reset)}?"):
            continue
        _print(f"{name} is a voting member, but is not listed. Add it if you can: its disk may have the newest writes.")
        if not _ask_yes_no(f"Are you sure that {name} is powered off and will stay off?"):
            raise Refused(
                "canceled at your request",
                code="not-confirmed",
                changed="nothing was changed",
                hint=f"add the host of {name} to `--hosts` or the inventory; members that share a host each need an "
                "inventory entry with their own `unit`; see `requorum help inventory`",
            )
    return voters


def _offer_found_data(answers: _Answers, judged: SurveyAndVerdict) -> SurveyAndVerdict:
    """Ask whether data outside the containers' empty volumes is this cluster's. Return the new survey and verdict."""
    for offer in found_data.offers(judged.survey) if judged.verdict.rule_code == "data-moved" else ():
        _print(f"Found etcd data in {offer.places}{f', at revision {offer.revision}' if offer.revision else ''}.")
        if _ask_yes_no("Is that this cluster's data?"):
            answers.snapshots = [*offer.snapshots]
            return _survey(answers)
    return judged


def _ask_for_backup(answers: _Answers, judged: SurveyAndVerdict) -> SurveyAndVerdict:
    """Prompt for a snapshot file if a recovery from the disks may lose writes. Return the new survey and verdict."""
    while judged.verdict.start is None and not (
        judged.verdict.source
        and (
            answers.snapshots
            or judged.verdict.source.db_origin == "stored-backup"
            or judged.verdict.source.loss.proven_none
        )
    ):
        answer = _ask("Your newest backup or its directory, local or HOST:/path (Enter to skip)")
        if not answer and judged.verdict.kind == model.NOTHING:
            retry = suggest("recover", *answers.recovery_args, "--snapshot", "FILE").with_blank("FILE")
            fix = judged.verdict.cause.advice if judged.verdict.cause else ""
            hint = join_hints([fix, Hint("once you have found a backup, run ", retry)])
            raise NoSource(judged.verdict.summary, changed="nothing was changed", hint=hint)
        if not answer:
            break
        answers.snapshots = [os.path.expanduser(answer)]
        try:
            judged = _survey(answers)
        except UsageError as err:
            answers.snapshots = []
            _print(err.message)
    return judged


def _canceled_error(*args: str) -> Refused:
    return Refused(
        "canceled at your request",
        code="not-confirmed",
        changed="nothing was changed",
        hint=Hint("run ", suggest(*args), " when you are ready to continue"),
    )


def _run(args: Sequence[str]) -> int:
    _print_command(args)
    program = click.get_current_context().find_root().command
    return int(program.main(list(args), prog_name="requorum", standalone_mode=False) or 0)


def _print_command(args: Sequence[str]) -> None:
    console.console(err=True).print(console.styled((f"$ {shellwords.requorum(*args)}", "cyan")), soft_wrap=True)


def _heading(text: str) -> None:
    console.console(err=True).print("", console.styled((text, "bold")), sep="\n")


def _print(*lines: str) -> None:
    console.console(err=True).print(*lines, sep="\n")


def _ask(question: str) -> str:
    return str(click.prompt(question, err=True, default="", show_default=False)).strip()


def _ask_yes_no(question: str) -> bool:
    return click.confirm(console.printable(question), err=True)
