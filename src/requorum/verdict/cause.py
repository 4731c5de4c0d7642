"""Choose the reason why members are down from a verdict's findings.

Invariant: a cause is a finding about a member that is not serving, or about data that is hidden. A log line is only
ever evidence, and only the last fatal one.
"""

from collections.abc import Sequence

from requorum.evidence.member_state import state_of
from requorum.evidence.model import MANUAL_FENCE_PREFIX, MemberEvidence, Survey, is_power_run
from requorum.grammar import join_names
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.wal_checks import is_running, majority
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Cause, Finding
from requorum.verdict.recovery.start_as_is import disk_start_blocker
from requorum.verdict.start_checks import START_CHECKS, check_of

_MEASURED: tuple[FindingCode, ...] = (
    *(code for check in START_CHECKS for code in check.codes),
    "layout-obstacle",
    "files-denied",
    "unknown-flag",
    "hazardous-setting",
    "v2-data-rejected",
)
"""Facts about the host and the settings. They come first, because no recovery gets past them."""
_DAMAGE: tuple[FindingCode, ...] = (
    "disk-io-errors",
    "member-dir-renamed",
    "data-moved",
    "db-damaged",
    "wal-damaged",
    "db-missing",
    "wal-missing",
    "member-removed",
    "must-not-start",
    "other-cluster",
    "disk-rolled-back",
    "peer-url-changed",
)
_SUPERVISOR: tuple[FindingCode, ...] = ("runtime-down", "kubelet-down", "cgroup-driver-mismatch", "start-blocked")
"""These explain a member that is down even as warnings, which they are if a run may get past them."""
_ENDINGS: tuple[FindingCode, ...] = ("oom-killed", "start-timed-out", "probe-killed")
"""They come last, because a member that only lacks its peers also times out and fails its probes."""
_FATAL_SETTINGS = ("invalid-value", "shadowed")


def find_cause(survey: Survey, findings: Sequence[Finding]) -> Cause | None:
    """Return why members are down or serve the wrong files. Return None if no member was shown to be down."""
    members = [member for member in survey.members if member.known_deployment or not member.reachable]
    down = [member for member in members if state_of(member).state != "serving"]
    about_down = [finding for finding in findings if finding.subject in _names(down) and finding.level != "info"]
    hidden = [finding for finding in findings if check_of(finding.code) == "mount"]
    dangers = [finding for finding in about_down if _prevents_start(finding, survey)]
    if cause := _first(_MEASURED, [*hidden, *dangers]) or _on_purpose(survey, down):
        return cause
    stopped = [member for member in down if member.reachable and not is_running(member)]
    damage = [finding for finding in about_down if _stops_its_member(finding, down)]
    lost = [finding for finding in findings if finding.code == "host-unreachable" and finding.subject in _hosts(down)]
    broken = {finding.subject for finding in damage if finding.code in _DAMAGE}
    unreachable = [member for member in down if not member.reachable]
    # Members that are lost or damaged explain an outage only if the others are too few, or are not down at all.
    others_down = [member for member in down if member.reachable and member.name not in broken]
    too_few = len(survey.members) - len(broken) - len(unreachable) < majority(
        len(survey.members) + len(survey.powered_off)
    )
    if too_few or not others_down:
        by_damage, by_loss = _first(_DAMAGE, damage), _first(("host-unreachable",), lost)
        if cause := (by_loss or by_damage if len(unreachable) > len(broken) else by_damage or by_loss):
            return _with_fatal_line(cause, down)
    if cause := _first((*_SUPERVISOR, *_ENDINGS), about_down):
        return cause
    return _without_known_fault(survey, [it for it in others_down if state_of(it).state == "down"], stopped, about_down)


def _names(members: Sequence[MemberEvidence]) -> set[str]:
    return {member.name for member in members}


def _hosts(members: Sequence[MemberEvidence]) -> set[str]:
    return {member.host for member in members}


def _prevents_start(finding: Finding, survey: Survey) -> bool:
    if finding.code == "layout-obstacle":  # any other obstacle only keeps requorum from moving the files
        return any(it.name == finding.subject and it.layout and it.layout.read_only for it in survey.members)
    return finding.level == "danger" and (finding.code != "hazardous-setting" or finding.name in _FATAL_SETTINGS)


def _stops_its_member(finding: Finding, down: Sequence[MemberEvidence]) -> bool:
    """Return False for damage that etcd repairs by itself, such as a torn record at the end of the WAL."""
    if finding.code not in ("db-damaged", "wal-damaged", "db-missing", "wal-missing"):
        return True
    return any(member.name == finding.subject and member.reachable and disk_start_blocker(member) for member in down)


def _first(codes: Sequence[FindingCode], findings: Sequence[Finding]) -> Cause | None:
    """Return the finding with the earliest code as a cause, together with the members that have the same one."""
    for code in codes:
        if matching := [finding for finding in findings if finding.code == code]:
            same = [finding for finding in matching if finding.text == matching[0].text]
            return Cause(
                code=code,
                subject=", ".join(dict.fromkeys(finding.subject for finding in same)),
                text=same[0].text,
                evidence=same[0].evidence,
                fix="; ".join(dict.fromkeys(finding.fix for finding in same if finding.fix)),
            )
    return None


def _on_purpose(survey: Survey, down: Sequence[MemberEvidence]) -> Cause | None:
    fenced = {
        it.name: it.known_deployment.fenced_by for it in down if it.known_deployment and it.known_deployment.fenced_by
    }
    run = next(iter(fenced.values()), "")
    if (down and shutdown_record.active_record(survey.members)) or (run and is_power_run(run)):
        return Cause(code="shut-down", subject="cluster", text="etcd was stopped by `requorum shutdown`")
    if not fenced:
        return None
    by = "`requorum fence`" if run.startswith(MANUAL_FENCE_PREFIX) else f"run {run}"
    return Cause(code="fenced", subject=", ".join(fenced), text=f"etcd was stopped and fenced by {by}")


def _fatal_line(members: Sequence[MemberEvidence]) -> str:
    return ""


def _with_fatal_line(cause: Cause, down: Sequence[MemberEvidence]) -> Cause:
    line = _fatal_line([member for member in down if member.name in cause.subject.split(", ")])
    return Cause(
        code=cause.code, subject=cause.subject, text=cause.text, evidence=cause.evidence or line, fix=cause.fix
    )


def _without_known_fault(
    survey: Survey, down: Sequence[MemberEvidence], stopped: Sequence[MemberEvidence], findings: Sequence[Finding]
) -> Cause | None:
    """Return the cause for members that are down, although nothing that was checked keeps them from starting."""
    if failed := _first(("etcd-failed", "restart-loop"), [it for it in findings if it.subject in _names(down)]):
        return Cause(
            code="unknown",
            subject=failed.subject,
            text=f"unknown; {failed.text}",
            evidence=failed.evidence,
            fix=failed.fix,
        )
    if idle := [member.name for member in down if member in stopped]:
        return Cause(code="stopped", subject=", ".join(idle), text="etcd is not running, and no failure is recorded")
    if not down:
        return None
    absent = [host.name for host in survey.powered_off]
    if absent:
        text = f"etcd runs without a leader, and {join_names(absent)} {'is' if len(absent) == 1 else 'are'} powered off"
        return Cause(code="quorum-lost", subject=", ".join(sorted(_names(down))), text=text)
    return Cause(code="unknown", subject=", ".join(sorted(_names(down))), text="unknown; etcd runs, but has no leader")
