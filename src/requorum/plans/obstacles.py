"""Refuse to start members whose hosts fail a start check, and list every obstacle at once."""

from collections.abc import Collection, Sequence

from requorum.base.errors import Refused
from requorum.base.messages.error_codes import ErrorCode
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.long_lists import group_subjects
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import quote
from requorum.survey.evidence.model import Daemon, Ending, MemberEvidence, Survey, traits_of
from requorum.verdict.cause import has_failed
from requorum.verdict.checks.live_cluster import may_be_serving
from requorum.verdict.checks.start import lacks_space_for_kubelet
from requorum.verdict.cluster.wal_checks import is_running, majority
from requorum.verdict.model import REBUILD, Finding, Verdict
from requorum.verdict.start_checks import changed_by_unit, check_of, obstacles_among

_RELEASED_CODES: dict[str, ErrorCode] = {
    "name-resolution": "unresolved-name",
    "certificate-dates": "certificate-invalid",
}
"""The checks that had an error code of their own before there was one table."""
_LASTING_CAUSES = ("oom-killed", "start-timed-out", "probe-killed", "cgroup-driver-mismatch", "settings-not-in-effect")
"""The causes that are in a member's limits, probes or unit. A run changes none of those."""
UNEXPLAINED_EXITS = ("restart-loop", "kubelet-down", "runtime-down")
"""The findings that show that a program fails, but not why."""

Exit = tuple[str, float]
"""A member, and the time at which its etcd, kubelet or container runtime last exited."""


class Obstructed(Refused):
    """A refusal whose reasons and fixes are all among the verdict's findings. The hint is ``fixes``, then ``ways_past``."""

    default_code = "start-blocked"
    fixes: str | Hint = ""
    ways_past = ""


def of_members(verdict: Verdict, names: Collection[str]) -> list[Finding]:
    """Return what keeps the named members from starting, in the order of the start checks."""
    return [finding for finding in obstacles_among(verdict.findings) if finding.subject in names]


def failing_starts(
    survey: Survey, verdict: Verdict, names: Collection[str], explained: Collection[Exit] = ()
) -> list[Finding]:
    """Return why the named members' supervisors have failed to start etcd, for a reason that no run removes.

    These findings are only warnings, because they come from a past start, so no plan refuses on them. A run would
    repeat that start, though, and leave etcd fenced when it fails. The ``explained`` exits do not count.
    """
    found = []
    for member in survey.members:
        if member.name not in names or (member.name, _last_exit(member)) in explained:
            continue
        codes = [*_failing_daemons(member), *_lasting_causes(member, verdict)]
        found += [
            it for it in verdict.findings if it.subject == member.name and it.code in codes and it.level != "info"
        ]
    return found


def _lasting_causes(member: MemberEvidence, verdict: Verdict) -> list[str]:
    """Return the codes of the findings that say why a member's etcd has failed, and would fail again."""
    codes, cause, ending = [], verdict.cause, member.ending or Ending()
    # kubelet often gets past a leftover sandbox by itself. Any other reason why it cannot run a pod outlasts a run.
    if member.hindrance and traits_of(member.known_deployment).needs_kubelet and not ending.leftover_sandbox:
        codes.append("start-blocked")
    if cause is None:
        return codes
    was_left_to_unit = changed_by_unit(member, check_of(cause.code)) and has_failed(member)
    if cause.code in _LASTING_CAUSES or was_left_to_unit:
        codes.append(cause.code)
    # A rebuild replaces the files on which etcd fails, even if the survey found no damage in them.
    elif cause.code == "unknown" and ending.looping and verdict.kind != REBUILD:
        codes.append("restart-loop")
    return codes


def explained_exits(survey: Survey, failing: Sequence[Finding]) -> set[Exit]:
    """Return the past exits that a fix by hand deals with. ``failing`` are the failing starts that it was for.

    A supervisor that keeps trying shows by itself whether a fix has worked. Until then, a fix that names no cause, such
    as "read the log", explains nothing.
    """
    members = {member.name: member for member in survey.members}
    unexplained = {it.subject for it in failing if it.code in UNEXPLAINED_EXITS and _is_retried(members[it.subject])}
    return {(name, _last_exit(member)) for name, member in members.items() if name not in unexplained}


def has_disabled_daemon(member: MemberEvidence) -> bool:
    """Return whether a boot does not start the member's kubelet or container runtime."""
    return any(daemon.disabled for daemon in _daemons(member).values())


def _daemons(member: MemberEvidence) -> dict[str, Daemon]:
    node = member.kubelet
    daemons = {"runtime-down": node.runtime if node else member.engine, "kubelet-down": node.kubelet if node else None}
    return {code: daemon for code, daemon in daemons.items() if daemon}


def _failing_daemons(member: MemberEvidence) -> list[str]:
    """Return the codes for the daemons that have failed. A run starts one that is merely stopped, except an engine."""
    failed = [code for code, daemon in _daemons(member).items() if daemon.ending.result not in ("unknown", "stopped")]
    return ["runtime-down"] if member.engine and not member.kubelet else failed


def _endings(member: MemberEvidence) -> list[Ending]:
    return [*filter(None, [member.ending]), *(daemon.ending for daemon in _daemons(member).values())]


def _last_exit(member: MemberEvidence) -> float:
    return max((ending.at for ending in _endings(member)), default=0.0)


def _is_retried(member: MemberEvidence) -> bool:
    return any(ending.looping for ending in _endings(member))


def require_none(
    survey: Survey,
    verdict: Verdict,
    names: Collection[str],
    *,
    other: Refused | None = None,
    code: ErrorCode | None = None,
    without: Sequence[str] | None = None,
) -> None:
    """Raise Refused if a named member fails a start check, or if there is an ``other`` refusal.

    ``code`` replaces the first check's error code. ``without`` are the members already excluded, if the command can
    exclude any.
    """
    found = of_members(verdict, names)
    if other is None and all(_is_left_to_the_run(survey, finding) for finding in found):
        return
    if other is not None and not found:
        raise other
    problems = [f"{subjects}: {text}" for subjects, text in group_subjects((it.subject, it.text) for it in found)]
    fixes = [*dict.fromkeys(_fix(survey, finding) for finding in found)]
    checks = [*dict.fromkeys(check_of(finding.code) for finding in found)]
    overrides = " ".join(f"--ignore-check {name}" for name in checks)
    ways_past = [_exclusion(survey, found, without), f"if a check is wrong about these hosts, add `{overrides}`"]
    message = "; ".join([other.message, *problems] if other else problems)
    hint = join_hints([other.advice if other else "", *fixes, *ways_past])
    code = other.code if other else code or _RELEASED_CODES.get(checks[0], "start-blocked")
    if other or any(finding.code == "certificate-unreadable" for finding in found):  # these add to the findings' fixes
        raise Refused(message, code=code, changed="nothing was changed", hint=hint)
    err = Obstructed(message, code=code, changed="nothing was changed", hint=hint)
    err.fixes, err.ways_past = join_hints(fixes), "; ".join(filter(None, ways_past))
    raise err


def _is_left_to_the_run(survey: Survey, finding: Finding) -> bool:
    """Return whether a finding is about space for the data. A run measures that itself, and has an exit code for it."""
    affected = (member for member in survey.members if member.name == finding.subject)
    return finding.code == "disk-full" and not any(map(lacks_space_for_kubelet, affected))


def _fix(survey: Survey, finding: Finding) -> str | Hint:
    if finding.code != "certificate-unreadable":
        return finding.advice
    if may_be_serving(survey):
        return "put the file back first; if a stored backup has it, `requorum backup get latest DIRECTORY` unpacks it"
    hints: list[str | Hint] = [
        "put the file back first; requorum does that if a stored backup has it, and you pass `--identity FILE`"
    ]
    hints += [f"the store {store.subject} cannot be read: {store.text}" for store in survey.stores.failures]
    if running := [member.name for member in survey.members if member.known_process and member.known_process.running]:
        hints.append(Hint(f"etcd is still running on {', '.join(running)}, so run ", suggest("fence"), " first"))
    return join_hints(hints)


def _exclusion(survey: Survey, found: Sequence[Finding], without: Sequence[str] | None) -> str:
    """Offer to recover without the affected members, if they are a stopped minority whose data was read."""
    affected = [member for member in survey.members if any(finding.subject == member.name for finding in found)]
    if without is None or len(without) + len(affected) >= majority(len(survey.members)):
        return ""
    if any(map(is_running, affected)) or any(check_of(finding.code) == "mount" for finding in found):
        return ""
    options = " ".join(f"--without {quote(member.name)}" for member in affected)
    return f"or add `{options}` to recover the other members first"
