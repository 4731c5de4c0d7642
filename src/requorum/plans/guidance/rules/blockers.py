"""The rules for whatever must be settled first, whether or not members serve."""

from dataclasses import replace

from requorum.base.errors import StoppedMidway
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.base.shell import shellwords
from requorum.deployments.run_names import is_power_run
from requorum.plans import gates, repairs
from requorum.plans.guidance import member_commands
from requorum.plans.guidance.actions import ENTER, YES, Action, Ask, Run, Situation, Wait, Way
from requorum.plans.guidance.rules import missing
from requorum.plans.guidance.rules.proposals import (
    after_fix,
    ask_or_skip,
    fix_by_hand,
    fix_refusal,
    offer_once,
    problems,
    survey_again,
)
from requorum.survey.evidence.model import Survey
from requorum.verdict.checks import hidden_data, leftovers, node
from requorum.verdict.cluster.addresses import suggest_addresses


def run_has_failed(now: Situation) -> Action | None:
    """Stop for the cause of a failed step. A resume would only fail in the same way."""
    failure = now.answers.failure
    if not isinstance(failure, StoppedMidway):
        return None
    command = next(iter(failure.next), suggest("status"))
    return fix_refusal(now, failure, command.blocked())


def password_is_missing(now: Situation) -> Action | None:
    if not now.needs_password or now.answers.has("password"):
        return None
    question = "etcd authentication is enabled. Do you have the root user's password?"
    return ask_or_skip(now, "password", question, yes=replace(now.answers, ask_password=True))


def run_is_unfinished(now: Situation) -> Action | None:
    """Finish or roll back a run first, because every other command would be refused."""
    for item in reversed([item for item in now.leftovers if item.kind == "unfinished-run"]):
        if item.command is None:
            command = suggest("status", purpose="after the run has ended", needs="repair")
            return Wait(command=command, reason=item.text, done=now.answers)
        note = f"{item.text}. Check whether a colleague is still working on it."
        if action := _finish_run(now, item.run, item.command, note[0].upper() + note[1:]):
            return action
    return None


def _finish_run(now: Situation, run: str, command: Suggestion, note: str) -> Action | None:
    name, serving = command.args[0], bool(gates.members_with_leader(now.survey))
    if is_power_run(run):
        return offer_once(now, command, "A shutdown or startup did not finish. Finish it now?", note)
    if name == "member":
        return offer_once(now, command, "Replace the member?", note)
    if name == "resume" and now.answers.failure and now.answers.failure.code == "cluster-live":
        # A run refuses in this way only before it has moved data, and would refuse every resume too.
        note = "etcd has a leader again, so the run cannot go on. A rollback starts what the run has stopped."
        return Run(command=suggest("rollback", run), question="Undo the run's first steps?", note=note)
    if name == "resume" and not now.answers.has("declined", command.command):
        silent = [host.name for host in now.survey.hosts if host.unreachable]
        if silent:
            ask = missing.ask_if_powered_off(now, silent[0], command)
            return replace(ask, note=note) if isinstance(ask, Ask) else ask
        without = shellwords.repeated("--without", (host.name for host in now.survey.powered_off))
        declined = now.answers.settle("declined", command.command)
        return Run(command=command.with_options(*without), question="Resume the run?", note=note, declined=declined)
    rollback = command if name == "rollback" else suggest("rollback", run)
    if not serving:
        return Run(command=rollback, question="Roll back the run?", note=note)
    note = (
        "The cluster is serving. Rolling back a recovery STOPS the cluster and sets aside all writes accepted since "
        "that recovery."
    )
    return offer_once(now, rollback, "Roll back the run?", note)


def data_is_misplaced(now: Situation) -> Action | None:
    """Get the real files in place first. Anything else would act on, back up or overwrite the wrong data."""
    names = {member.name for member in hidden_data.affected(now.survey)} - {*now.choices.without}
    if names:
        mounts = [it for it in hidden_data.findings(now.survey, with_replacement=False) if it.subject in names]
        fix = fix_by_hand(now, findings=mounts, command=survey_again(now, "repair", "after you have fixed the mount"))
        for member in now.survey.members:
            if member.name in names and hidden_data.has_rejoined(now.survey, member):
                fix = replace(fix, done=fix.done.settle("outlier", member.name))  # it must be replaced, not started
        return fix
    if displaced := problems(now, "open-files-displaced"):
        return fix_by_hand(now, findings=displaced, remedy=_stop_once_saved(now.survey))
    other_unit = problems(now, "other-unit-has-data")
    return fix_by_hand(now, findings=other_unit) if other_unit else None


def _stop_once_saved(survey: Survey) -> str | Hint:
    """Return how to go on after the open files of etcd are saved. No command stops it while that would lose them."""
    holders = [member for member in survey.members if member.known_around and member.known_around.held]
    stops = [member_commands.stop(survey, member) for member in holders if leftovers.is_rescued(member)]
    if len(stops) < len(holders) or not all(stops):
        return "follow the instructions above first, and only then stop etcd"
    steps = join_hints(Hint(f"on {stop.host}, run ", stop) for stop in stops if stop)
    return Hint("a copy of the open files was found, so stop etcd: ", steps)


def kubeadm_host_needs_repair(now: Situation) -> Action | None:
    """Offer to change an address and to renew certificates. Both become options of the recovery."""
    answers, command = now.answers, survey_again(now, "repair")
    note = _outage_note(now)
    for host, (old, (new, *others)) in suggest_addresses(now.survey).items():
        if answers.has("address", host) or any(it.startswith(f"{host}=") for it in now.choices.change_address):
            continue
        settled = answers.settle("address", host)
        if answers.has("declined", host):
            question = f"Another address of {host}, such as {others[0]} (Enter to skip)"
            return Ask(command=command, topic="address", subject=host, question=question, replies={ENTER: settled})
        return Ask(
            command=command,
            topic="address",
            subject=host,
            note=f"{host} no longer has the address {old}. If it can get that address back, do that instead. {note}",
            question=f"Change the address of {host} to {new} in etcd and Kubernetes?",
            replies={
                YES: settled.choose(change_address=(*now.choices.change_address, f"{host}={new}")),
                ENTER: answers.settle("declined", host) if others else settled,
            },
        )
    on_kubeadm = any(member.start.kubeadm for member in now.survey.members)
    expired = now.expired or (on_kubeadm and repairs.reports_expiry(now.verdict))
    if not expired or answers.has("renewal") or now.choices.renew_certificates:
        return None
    settled = answers.settle("renewal")
    state = "are damaged" if problems(now, "kubelet-certificate-damaged") else "have expired"
    return Ask(
        command=command,
        topic="renewal",
        note=note,
        question=f"Certificates {state}. Renew them with kubeadm? The old files are kept.",
        replies={YES: settled.choose(renew_certificates=True), ENTER: settled},
    )


def files_can_be_rebuilt(now: Situation) -> Action | None:
    """Offer to rebuild the damaged files of kubelet and containerd. That becomes an option of the recovery."""
    excluded = {*now.choices.without}
    damaged = [finding for finding in problems(now, *node.REPAIRED) if finding.subject not in excluded]
    if not damaged or now.answers.has("files") or now.choices.repair_files:
        return None
    settled = now.answers.settle("files")
    return Ask(
        command=suggest("recover", *replace(now.choices, repair_files=True).args).blocked(),
        topic="files",
        note=_outage_note(now),
        question=f"Rebuild the damaged files on {join_names(dict.fromkeys(it.subject for it in damaged))}? "
        "The old ones are kept.",
        replies={YES: settled.choose(repair_files=True), ENTER: settled},
    )


def _outage_note(now: Situation) -> str:
    outage = "A repair stops etcd and the control plane on every host, and starts them again."
    return "" if gates.is_down(now.survey) else f"etcd may still be serving. {outage}"


def files_can_be_regenerated(now: Situation) -> Action | None:
    """Offer to write settings and certificates again. Without its manifest, a host would seem to have no etcd."""
    hosts = node.damaged_files(now.survey)
    if not hosts or now.choices.without or now.answers.has("declined", "regenerate"):
        return None
    if not now.verdict.has_quorum and not node.files_stop_etcd(now.survey):
        return None  # etcd comes first, and a file whose content is lost must not stand in its way
    command, skipped = suggest("regenerate"), now.answers.settle("declined", "regenerate")
    done = after_fix(now).settle("restart")
    if now.answers.last != command.args:
        question = f"Write the damaged files on {join_names(hosts)} again?"
        return Run(command=command, question=question, declined=skipped, done=done)
    if failure := now.answers.failure:
        fix = fix_refusal(now, failure, command.blocked())
    else:
        fix = fix_by_hand(now, problem="some files are still damaged", remedy="put them back as the warnings say")
    return replace(fix, done=done, ways=(Way(word="skip", effect="leave it for now", answers=skipped),))
