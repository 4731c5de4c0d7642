"""Refuse to start members whose hosts fail a start check, and list every obstacle at once."""

from collections.abc import Collection, Sequence

from requorum.errors import Refused
from requorum.evidence.model import Survey
from requorum.messages.error_codes import ErrorCode
from requorum.messages.hint import Hint, join_hints
from requorum.messages.long_lists import group_subjects
from requorum.messages.suggestion import suggest
from requorum.shell.shellwords import quote
from requorum.verdict.checks.live_cluster import may_be_serving
from requorum.verdict.checks.start import lacks_space_for_kubelet
from requorum.verdict.cluster.wal_checks import is_running, majority
from requorum.verdict.model import Finding, Verdict
from requorum.verdict.start_checks import check_of, obstacles_among

_RELEASED_CODES: dict[str, ErrorCode] = {
    "name-resolution": "unresolved-name",
    "certificate-dates": "certificate-invalid",
}
"""The checks that had an error code of their own before there was one table."""


class Obstructed(Refused):
    """A refusal whose reasons and fixes are all among the verdict's findings. The hint is ``fixes``, then ``ways_past``."""

    default_code = "start-blocked"
    fixes = ""
    ways_past = ""


def of_members(verdict: Verdict, names: Collection[str]) -> list[Finding]:
    """Return what keeps the named members from starting, in the order of the start checks."""
    return [finding for finding in obstacles_among(verdict.findings) if finding.subject in names]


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


def _fix(survey: Survey, finding: Finding) -> str:
    if finding.code != "certificate-unreadable":
        return finding.advice
    if may_be_serving(survey):
        return "put the file back first; if a stored backup has it, `requorum backup get latest DIRECTORY` unpacks it"
    hints = ["put the file back first; requorum does that if a stored backup has it, and you pass `--identity FILE`"]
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
