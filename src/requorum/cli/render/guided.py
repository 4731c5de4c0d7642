"""Print the guide's screens, which leave out whatever the operator has already seen.

Invariant: every danger and every warning that bears on the recovery is printed. If the screen would overflow, their
texts are shortened to one row each.
"""

import enum
import re
import textwrap
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

from requorum.base.messages.long_lists import grouped_fixes, merge_certificates
from requorum.cli.render import finding_groups
from requorum.cli.render.verdict import MAX_ROWS, file_state, member_table, print_cause, verdict_line
from requorum.cli.terminal import console, shown
from requorum.survey.evidence.model import Survey
from requorum.verdict import model
from requorum.verdict.cause import FILE_DAMAGE, states
from requorum.verdict.codes import FINDINGS
from requorum.verdict.explain.summary import summarize
from requorum.verdict.model import Finding, Source, Verdict

_OWN_DOING = ("fenced", "run-unfinished")
"""The codes that only describe what the guide has done, or is about to offer."""
_LEFT_TO_THE_SURVEY = ("places-searched", "process-holds-files")
"""The codes that say how the survey went. The guide asks for a backup itself, and a run surveys again after its fence."""
_QUANTITY = re.compile(r"(?<![^\s(])\d[\d,]*(\.\d+)?%?(?=[,;:.)]*(\s|$))")
"""A number that is a word of its own."""
_LONG_SCREEN = 16
"""The rows beyond which ordinary warnings are shortened, so that a whole outage takes about two screens."""
_MIN_COLUMNS = 25
"""The length below which the beginning of a text says too little."""


class _Cut(enum.IntEnum):
    """How much is left out to fit the screen. Each value includes those before it."""

    NOTHING = enum.auto()
    WARNING_TEXT = enum.auto()
    MEMBER_TABLE = enum.auto()
    EVIDENCE = enum.auto()
    VERDICT_BEFORE_A_FIX = enum.auto()
    ESSENTIAL_TEXT = enum.auto()
    DANGER_TEXT = enum.auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Overview:
    """What to say about a cluster before the next action.

    - ``named``: the source of the proposed rebuild, if the verdict does not recommend it by itself.
    - ``kept``: a description of the data that the proposed recovery keeps.
    - ``to_fix``: the findings that the action prints itself, with their fixes.
    - ``with_fix``: whether to print the cause's fix. It is left out if the action offers a repair instead.
    - ``with_state``: whether to print a verdict that is no recovery. The next answer may be about to change it.
    """

    survey: Survey
    verdict: Verdict
    named: Source | None = None
    kept: str = ""
    to_fix: Sequence[Finding] = ()
    with_fix: bool = False
    with_state: bool = True


def print_overview(
    screen: console.Screen, overview: Overview, below: Callable[[], object] = str, used: int = 0
) -> None:
    """Print the cause, the members, the findings and the verdict, then call ``below``.

    ``used`` is the number of rows that the screen already has. One row stays free for a prompt.
    """

    def print_all(cut: _Cut) -> None:
        _print_cause(screen, overview, cut)
        with_table = cut < _Cut.MEMBER_TABLE and len(overview.survey.members) > 1 and not shown.has("overview")
        shown.is_new("overview")
        if with_table:
            screen.print(member_table(overview.survey, wide=False))
        _print_findings(screen, _new_findings(overview, with_table=with_table), cut)
        if cut < _Cut.VERDICT_BEFORE_A_FIX or not overview.to_fix:  # it comes with the next offer instead
            _print_verdict(screen, overview)
        below()

    def fits(cut: _Cut) -> bool:
        with shown.remembering():
            return used + screen.count_rows(lambda: print_all(cut)) <= (
                MAX_ROWS if cut > _Cut.NOTHING else _LONG_SCREEN
            )

    print_all(next(filter(fits, _Cut), _Cut.DANGER_TEXT))


def cause_for_command(cause: model.Cause | None) -> model.Cause | None:
    """Return the cause to show with a command. After a fix, etcd's last exit stays on record as an unknown cause."""
    return None if cause and cause.code == "unknown" and shown.has("overview") else cause


def print_dangers(screen: console.Screen, findings: Iterable[Finding]) -> None:
    """Print the dangers that are new."""
    dangers = _take_new(it for it in findings if it.level == "danger" and it.code not in _OWN_DOING)
    _print_findings(screen, dangers, _Cut.NOTHING)


def print_fixes(screen: console.Screen, findings: Sequence[Finding], cause: model.Cause | None) -> None:
    """Print findings in full with their fixes, except for what the cause has already said."""
    unsaid = [it for it in findings if not states(cause, it)]
    unsaid = [it for it in unsaid if not (cause and cause.code == "unknown" and it.code == "restart-loop")]
    texts = merge_certificates([finding.text for finding in unsaid])
    finding_groups.print_findings(
        screen, [replace(it, text=text, fix="") for it, text in zip(unsaid, texts, strict=True)]
    )
    _take_new(findings)
    print_fix_texts(screen, [finding.fix for finding in findings])


def print_fix_texts(screen: console.Screen, fixes: Iterable[str]) -> None:
    """Print fixes. A step that is the same on several hosts is printed once."""
    for fix in grouped_fixes(fixes):
        screen.print(f"  fix: {fix}")


def print_reminders(screen: console.Screen, findings: Sequence[Finding]) -> None:
    """Print a check's new dangers in full. Print each other danger and each warning in one row."""
    new = _take_new(finding for finding in findings if finding.level == "danger")
    for level in ("warning", "danger"):
        _print_rows(screen, [finding for finding in findings if finding.level == level and finding not in new])
    finding_groups.print_findings(screen, new)


def _print_cause(screen: console.Screen, overview: Overview, cut: _Cut) -> None:
    cause = overview.verdict.cause
    if cause is None or (cause.code in _OWN_DOING and shown.has("overview")):
        return
    # Once some members are repaired, the same cause comes back with the rest. It is news only if it has a fix for them.
    new_members = [name for name in _hosts_of(overview.survey, cause) if shown.is_new(("cause", name), cause.code)]
    has_changed = shown.is_new("cause", (cause.code, cause.subject))
    if not (has_changed and (new_members or (cause.fix and overview.with_fix))):
        return
    print_cause(screen, cause)
    # The survey has seen damage to a file itself, so etcd's log line adds nothing.
    if cause.evidence and cause.code not in FILE_DAMAGE and cut < _Cut.EVIDENCE and cause.evidence not in cause.text:
        screen.print(f"  evidence: {cause.evidence}")
    if overview.with_fix:
        print_fix_texts(screen, [cause.fix])


def _hosts_of(survey: Survey, cause: model.Cause) -> list[str]:
    """Return the subjects of a cause by host. A blank host's member has a name only once etcd is installed."""
    hosts = {member.name: member.host for member in survey.members}
    return [hosts.get(name, name) for name in cause.subject.split(", ")]


def _new_findings(overview: Overview, *, with_table: bool) -> list[Finding]:
    """Return the findings that bear on the next decision, and that no other part of the screen states."""
    survey, verdict = overview.survey, overview.verdict
    stated = f"{verdict.summary} {verdict.cause.text if verdict.cause else ''}"
    findings = _take_new(it for it in verdict.findings if it not in overview.to_fix and _bears_on_decision(it))
    findings = [it for it in finding_groups.without_echoes(findings) if it.text not in stated]
    cause = verdict.cause
    blamed = cause.subject.split(", ") if cause else []
    findings = [it for it in findings if not (cause and it.subject in blamed and _repeats(it, cause))]
    # Without a source, the path of a missing file may show that the wrong directory was read.
    damage = finding_groups.file_damage(survey, findings, with_missing=bool(verdict.sources))
    exits = finding_groups.exits_from_damage(survey, verdict.findings)
    others = finding_groups.generalize_paths(survey, [it for it in findings if it not in damage and it not in exits])
    states = {member.name: file_state(survey, member) for member in survey.members}
    return others if with_table else [*finding_groups.one_per_member(damage, states), *others]


def _repeats(finding: Finding, cause: model.Cause) -> bool:
    """Return whether a finding only adds a detail to the cause, such as the offset of the damage or a restart count."""
    if cause.code in FILE_DAMAGE and finding.code == "restart-loop":
        return True
    if finding.code == "etcd-failed" and finding.subject == cause.subject and cause.code not in FILE_DAMAGE:
        return bool(cause.evidence)  # which is the log line of that exit
    return (
        finding.code == cause.code and finding.code in (*FILE_DAMAGE, "host-unreachable") and finding.level != "danger"
    )


def _bears_on_decision(finding: Finding) -> bool:
    if finding.code in (*_OWN_DOING, *_LEFT_TO_THE_SURVEY):
        return False
    if finding_groups.is_essential(finding):
        return True
    return finding.level == "warning" and finding.code not in finding_groups.ROUTINE_CODES  # the final check has those


def _take_new(findings: Iterable[Finding]) -> list[Finding]:
    """Return the findings that were not printed yet, and record them as printed.

    A member can have several findings of one kind. Counts and revisions change between surveys, so a danger is printed
    again only if its words change or another one appears. Digits in a name, a path or an address belong to the words.
    """
    groups: dict[tuple[str, ...], list[Finding]] = {}
    for finding in findings:
        groups.setdefault((finding.code, finding.subject, finding.name, finding.level), []).append(finding)
    new = []
    for kind, group in groups.items():
        words = [_QUANTITY.sub("", finding.text) if finding.level == "danger" else "" for finding in group]
        fresh = {text for text in words if shown.is_new((kind, text), words.count(text) if text else 0)}
        new += [finding for finding, text in zip(group, words, strict=True) if text in fresh]
    return new


def _print_findings(screen: console.Screen, findings: Sequence[Finding], cut: _Cut) -> None:
    def is_cut(finding: Finding) -> bool:
        if finding.level == "danger":
            return cut >= _Cut.DANGER_TEXT
        return cut >= (_Cut.ESSENTIAL_TEXT if finding_groups.is_essential(finding) else _Cut.WARNING_TEXT)

    # The dangers come last, nearest to the question.
    for level in reversed(finding_groups.LEVEL_STYLES):
        same = [replace(finding, fix="") for finding in findings if finding.level == level]
        _print_rows(screen, [finding for finding in same if is_cut(finding)])
        finding_groups.print_findings(screen, [finding for finding in same if not is_cut(finding)])


def _print_rows(screen: console.Screen, findings: Sequence[Finding]) -> None:
    """Print one row for each kind of finding."""
    groups: dict[tuple[str, str], list[Finding]] = {}
    for finding in findings:
        groups.setdefault((finding.code, finding.name), []).append(finding)
    for group in groups.values():
        level, subjects = group[0].level, ", ".join(dict.fromkeys(finding.subject for finding in group))
        prefix = "" if subjects == "cluster" else f"{subjects}: "
        text = _shorten(group, screen.width - len(f"{level}: {prefix}"))
        screen.print(console.styled((f"{level}: ", finding_groups.LEVEL_STYLES[level]), prefix + text))


def _shorten(group: Sequence[Finding], columns: int) -> str:
    """Return the most leading clauses that the findings share and that fit, or else the description of their code."""
    text = group[0].text
    ends = [len(text), *reversed([match.start() for match in re.finditer(r"[;:.] ", text)])]
    for clauses in (text[:end] for end in ends):
        # A command gets the current options when it is printed, and would no longer fit.
        fits = min(_MIN_COLUMNS, len(text)) <= len(clauses) <= columns
        if fits and "`" not in clauses and all(finding.text.startswith(clauses) for finding in group):
            return clauses
    description = FINDINGS.get(group[0].code, text).removesuffix(".").replace("`", "")
    return textwrap.shorten(description[0].lower() + description[1:], max(columns, _MIN_COLUMNS), placeholder="...")


def _print_verdict(screen: console.Screen, overview: Overview) -> None:
    verdict = overview.verdict
    if overview.named or verdict.start or verdict.kind == model.REBUILD:
        _print_recovery(screen, overview)
        return
    # A running cluster's summary has revisions, which change with every survey. While a quorum serves, each action
    # says which member is left.
    states = [] if verdict.has_quorum else [(it.member, it.state) for it in verdict.member_states]
    if overview.with_state and verdict.kind != model.HEALTHY and shown.is_new("verdict", (verdict.rule_code, states)):
        screen.print(console.styled("state: ", (verdict.summary, "bold")))


def _print_recovery(screen: console.Screen, overview: Overview) -> None:
    verdict, source = overview.verdict, overview.named or overview.verdict.source
    headline = summarize(overview.survey, verdict, overview.named)
    if verdict.kind == model.UNDECIDED and not shown.has("verdict"):
        screen.print(console.styled("state: ", (verdict.summary, "bold")))
    is_new = shown.is_new("verdict", (headline.description, headline.loss))
    if is_new:
        screen.print(
            verdict_line(
                replace(verdict, kind=model.REBUILD, refusal_hint=verdict.advice) if overview.named else verdict
            )
        )
        screen.print(f"  summary: {headline.description}")
    if overview.kept and (shown.is_new("kept", overview.kept.partition(";")[0]) or is_new):
        screen.print(console.styled("  keeps: ", (overview.kept, "bold")))
    if not is_new:
        return
    screen.print(console.styled("  loss: ", (headline.loss.removesuffix(f": {headline.reason}"), "bold")))
    stated = headline.reason in verdict.summary or any(
        headline.reason.endswith(it.text) for it in verdict.findings if it.level == "danger"
    )
    if headline.confidence == "unproven" and not stated:
        screen.print(f"  unproven: {headline.reason}")
    if source and source.from_snapshot and not verdict.start and headline.brief_age:  # it may show how much is lost
        screen.print(f"  age: {headline.brief_age}")
