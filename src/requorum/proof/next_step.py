"""Choose the command to run after a verdict. Every command, for one cluster or a fleet, takes it from here.

Invariant: no recovery from a lossy source is suggested while a better source may only lack a key, a store, a mount or
a host. The operator is asked for that first.
"""

from collections.abc import Sequence

from requorum.deployments import kinds
from requorum.errors import RequorumError
from requorum.evidence.advice import advice_for
from requorum.evidence.model import Deployment, MemberEvidence, Survey
from requorum.messages.error_codes import ErrorCode
from requorum.messages.suggestion import KEY_NEEDED, Need, Suggestion, on_host, suggest
from requorum.procedures import gates, obstacles
from requorum.procedures.choices import NO_CHOICES, Choices
from requorum.proof import advice
from requorum.shell import shellwords
from requorum.shell.shellwords import join
from requorum.verdict import model
from requorum.verdict.checks import hidden_data, packing
from requorum.verdict.checks.live_cluster import may_be_serving
from requorum.verdict.checks.members import data_dirs_to_survey, is_inaccessible
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.codes import FindingCode
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.model import Finding, Verdict
from requorum.verdict.recovery import stores

_AFTER_MOUNT = "after you have fixed the mount"
_VERDICT_REFUSALS: tuple[ErrorCode, ...] = (
    "backup-not-unpacked",
    "cluster-live",
    "disks-not-read",
    "member-unreachable",
    "members-not-examined",
    "no-source",
    "nothing-to-recover",
    "stopped-disk-ahead",
    "store-not-read",
    "undecided",
)
"""The refusals that follow from the verdict. Any other names its own remedy."""
_REMEDIES: dict[tuple[str, ...], tuple[FindingCode, ...]] = {
    ("status",): ("run-unfinished", "fence-left", "lock-left"),
    ("restore", "latest", "--dry-run"): ("cluster-diverged",),
    ("maintain",): ("alarm-active", "quota-exceeded", "quota-nearly-full"),
    ("backup", "sign", "--all", "--dry-run"): ("objects-unsigned",),
    ("backup", "create"): ("last-backup", "backup-overdue", "backup-store-behind", "backup-unusable"),
    ("backup", "archive"): ("wal-archive-stalled",),
    ("backup", "schedule", "--show"): ("wal-archive-other-key",),
    ("harden",): ("initial-cluster-state-new",),
}
"""The command for each kind of finding that a command can clear, most urgent first."""


def after_verdict(survey: Survey, verdict: Verdict, choices: Choices = NO_CHOICES) -> Suggestion:
    """Return the command that addresses a verdict."""
    if any(member.name not in choices.without for member in hidden_data.affected(survey)):
        return _survey(choices, "repair", _AFTER_MOUNT)
    if gates.members_with_leader(survey):
        return _while_serving(survey, verdict, choices)
    if data_dirs := data_dirs_to_survey(survey):
        return suggest("survey", "--verify", *data_dirs, purpose="read the data dirs that were found")
    if may_be_serving(survey) and all(member.reachable for member in survey.members):
        return _survey(choices, "repair", "after the members can be examined")
    if is_shut_down(survey, verdict) and not (choices.source or choices.snapshots or choices.seen_revision):
        return suggest("startup", *_powered_off(choices), purpose="start the cluster after its shutdown")
    if missing := _missing_input(survey, verdict, choices):
        return missing
    if verdict.refusal or verdict.rule_code == "data-moved" or _is_obstructed(survey, verdict, choices):
        return _survey(choices, "repair")
    if verdict.kind in (model.START_AS_IS, model.REBUILD):
        loss = verdict.sources[0].loss if verdict.kind == model.REBUILD else start_loss(verdict.basis)
        purpose = "start the members as they are" if verdict.start else f"rebuild from {verdict.sources[0].id}"
        lossless = survey.verified and loss.proven_none and not choices.source
        return suggest("recover", *choices.args, purpose=purpose, lossless=lossless)
    if verdict.rule_code == "db-not-salvaged" and not survey.verified:
        return _survey(choices, purpose="read every disk in full")
    if can_choose_source(survey, verdict) and not choices.source:
        return suggest("recover", *choices.args, "--source", "ID", needs="choice")
    if verdict.kind == model.NOTHING:
        return suggest("recover", *choices.args, "--snapshot", "FILE", needs="snapshot")
    if not verdict.sources and len(survey.stores.others) == 1:
        purpose = "if that backup is this cluster's"
        return suggest("restore", stores.other_backup(survey), "--dry-run", purpose=purpose)
    return _survey(choices, "repair")


def _is_obstructed(survey: Survey, verdict: Verdict, choices: Choices) -> bool:
    started = [member.name for member in survey.members if member.name not in choices.without]
    # A recovery with the backups' key may put a missing certificate back.
    return any(finding.code != "certificate-unreadable" for finding in obstacles.of_members(verdict, started))


def on_hosts(survey: Survey, verdict: Verdict, where: Sequence[str] = ()) -> str:
    """Return :func:`after_verdict` as a shell line with the options ``where``, for callers of earlier releases."""
    step = after_verdict(survey, verdict)
    return (step if step.host else step.with_options(*where)).line


def after_refusal(err: RequorumError, survey: Survey, verdict: Verdict, choices: Choices) -> tuple[Suggestion, ...]:
    """Return the command that leads past the refusal of a plan, or nothing if its hint is the only advice."""
    return (after_verdict(survey, verdict, choices),) if err.code in _VERDICT_REFUSALS else ()


def after_check(survey: Survey, verdict: Verdict, findings: Sequence[Finding], choices: Choices) -> list[Suggestion]:
    """Return the commands that address a check's findings, most urgent first."""
    if hidden_data.affected(survey):  # no other remedy may touch or back up the wrong data
        return [_survey(choices, "repair", _AFTER_MOUNT)]
    codes = {finding.code for finding in findings if finding.level != "info"}
    steps = [suggest(*args) for args, cleared in _REMEDIES.items() if codes.intersection(cleared)]
    hides_edit = any(finding.name == "old-drop-in" and finding.level != "info" for finding in findings)
    if hides_edit and suggest("harden") not in steps:
        steps.append(suggest("harden"))
    if verdict.all_serving:
        return [_survey(choices, "store"), *steps] if "backup-store-unreadable" in codes else steps
    leftovers = [step for step in steps if step.args == ("status",)]  # resolve these before acting on the verdict
    if "run-unfinished" in codes:
        return leftovers
    step = after_verdict(survey, verdict, choices)
    return [*leftovers, _survey(choices, purpose="show what each disk holds") if step.args[:1] == ("check",) else step]


def _missing_input(survey: Survey, verdict: Verdict, choices: Choices) -> Suggestion | None:
    """Return a command that asks for whatever keeps data from being read, if that data could matter."""
    if not all(member.reachable for member in survey.members):  # only the operator can know that a host is off
        purpose = "waits for the unreachable hosts; if one stays off, add --powered-off HOST"
        return suggest("recover", *choices.args, "--wait", "10m", purpose=purpose, needs="host")
    if stores.may_have_restarted_empty(survey, verdict):
        return _read_stores(survey, choices)
    if verdict.start:
        return None
    lossless = verdict.kind == model.REBUILD and verdict.sources[0].loss.at_most == 0
    if not lossless and packing.lacks_key(survey):
        return suggest("recover", *choices.args, *KEY_NEEDED, needs="key")
    if stores.unread(survey) and not gates.has_every_write(verdict):
        return _read_stores(survey, choices)
    if lossless:
        return None
    if survey.stores.skipped:
        return _survey(choices, purpose="read every disk and backup in full")
    if packing.describe_openable(survey):
        return _survey(choices, "repair", "after every backup can be opened")
    members = [member for member in survey.members if member.name not in choices.without]
    if any(is_inaccessible(survey, member) or (member.layout and member.layout.obstacle) for member in members):
        return _survey(choices, "repair", "after every member's disk is mounted and usable")
    return None


def _read_stores(survey: Survey, choices: Choices) -> Suggestion:
    if survey.stores.unsigned and not survey.stores.failures:  # waiting for the store would not help
        return suggest("backup", "sign", "--all", "--dry-run", purpose="list the objects that have no valid signature")
    return _survey(choices, "store")


def _while_serving(survey: Survey, verdict: Verdict, choices: Choices) -> Suggestion:
    if broken := advice.members_to_replace(survey, verdict):
        return replacement(broken[0]).with_options(*_powered_off(choices))
    if starts := start_commands(survey, verdict):
        return starts[0]
    if stores.unread(survey) and verdict.rule_code in ("healthy", "snapshot-ahead-of-live"):
        return _read_stores(survey, choices)  # only the newest backup shows what a cluster that came back empty lacks
    if survey.stores.missed and (verdict.rule_code == "snapshot-ahead-of-live" or survey.stores.missed.undecided):
        purpose = "preview going back to the backup that the cluster lacks"
        return suggest(
            "restore", survey.stores.missed.restore_name, "--dry-run", *_powered_off(choices), purpose=purpose
        )
    return suggest("check", *_powered_off(choices))


def _survey(choices: Choices, needs: Need = "", purpose: str = "") -> Suggestion:
    return suggest("survey", "--verify", *choices.for_survey.args, purpose=purpose, needs=needs)


def replacement(member: str) -> Suggestion:
    """Return the command that replaces a member."""
    return suggest("member", "replace", *shellwords.operands(member), purpose=f"return {member} to the cluster")


def _powered_off(choices: Choices) -> tuple[str, ...]:
    return Choices(powered_off=choices.powered_off).args


def is_shut_down(survey: Survey, verdict: Verdict) -> bool:
    """Return whether the cluster was stopped by ``requorum shutdown`` and its disks match the state recorded then."""
    record = shutdown_record.active_record(survey.members) if verdict.kind == model.START_AS_IS else None
    return record is not None and not any(
        shutdown_record.describe_mismatch(member, record) for member in survey.members
    )


def start_commands(survey: Survey, verdict: Verdict) -> list[Suggestion]:
    """Return the start command for each stopped member that can safely rejoin the cluster."""
    return [
        _start_command(survey, member, member.known_deployment)
        for member in survey.members
        if member.name in verdict.startable
        and member.known_deployment
        and not (member.known_deployment.fenced_by or reason_to_keep_disk(survey, member))
    ]


def _start_command(survey: Survey, member: MemberEvidence, deployment: Deployment) -> Suggestion:
    host, command = member.host, str(kinds.manual_commands_for(deployment).start(deployment)[-1])
    if restart := advice_for(member, survey).restart:
        address = survey.address_of(host)
        host, command = address.host if address.uses_ssh else "this machine", join(restart)
    return on_host(host, command, purpose=f"start {member.name}", can_lose_data=False)


def can_choose_source(survey: Survey, verdict: Verdict) -> bool:
    """Return whether the operator can resolve an undecided verdict with ``--source``.

    This requires at least one recovery source, and is not possible while the cluster may be serving.
    """
    undecided = verdict.kind == model.UNDECIDED and verdict.rule_code != "volume-not-mounted"  # mounting decides that
    return undecided and bool(verdict.sources) and gates.is_down(survey)
