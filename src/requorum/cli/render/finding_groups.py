"""Print findings, and shorten their text so that a problem shared by several members is printed once."""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import replace

from requorum.cli.terminal import console
from requorum.survey.evidence.model import Survey, Unknown
from requorum.verdict.codes import FINDINGS, FindingCode
from requorum.verdict.model import Finding

LEVEL_STYLES = {"danger": "bold red", "warning": "yellow", "info": ""}
"""The text style of each finding level, most severe first."""
_MISSING_FILE_CODES = ("wal-missing", "wal-not-read", "db-missing", "db-not-read")
_DAMAGE_CODES = ("wal-damaged", "wal-truncated", "db-damaged")
_DAMAGE_DISASTERS = ("db-missing", "torn-db", "corrupt-wal", "one-member-broken")
ROUTINE_CODES = ("known-etcd-bugs", "would-bootstrap", "run-keeps-data")
"""Findings whose specifics do not bear on whether to recover."""
_BROAD_CODES = ("hazardous-setting", "wal-recreated", "snapshot-unreadable")
"""Finding codes with several possible causes. Their generic description is too vague to replace a finding's text."""
_ECHOES: dict[FindingCode, tuple[FindingCode, ...]] = {
    "db-damaged": ("db-damaged",),
    "must-not-start": ("db-damaged",),
    "restart-loop": ("etcd-failed",),
}
"""The findings that make another one redundant."""
_SEARCH_CODES = ("places-searched", "backup-job-skipped")
_DATA_AT_RISK_CODES = (
    "data-not-compared",
    "db-revision-untrusted",
    "snapshot-ahead",
    "writes-not-confirmed",
    "writes-rolled-back",
)


def is_essential(finding: Finding) -> bool:
    """Return whether a finding must be printed in full: its level is "danger", or it explains how to preserve data."""
    truncated_wal = finding.code == "leftover-wal" and finding.level != "info"
    return finding.level == "danger" or truncated_wal or finding.code in (*_DATA_AT_RISK_CODES, *_SEARCH_CODES)


def print_findings(screen: console.Screen, findings: Iterable[Finding], printed: str = "") -> None:
    """Print findings. Those with the same level and text share one line that names all of their subjects.

    Each fix is printed once, and not at all if it is in the text that was ``printed`` before.
    """
    for group in _group_by(findings, lambda finding: (finding.level, finding.text)):
        level, subjects = group[0].level, ", ".join(dict.fromkeys(finding.subject for finding in group))
        screen.print(console.styled((f"{level}: ", LEVEL_STYLES[level]), f"{subjects}: {group[0].text}"))
        for fix in dict.fromkeys(finding.fix for finding in group if finding.fix not in printed):
            screen.print(f"  fix: {fix}")
            printed += fix


def without_echoes(findings: Sequence[Finding]) -> list[Finding]:
    """Leave out the warnings that only repeat another about the same member, and all but the first on a damaged db."""
    present = {(finding.subject, finding.code): finding for finding in reversed(findings)}
    return [
        finding
        for finding in findings
        if is_essential(finding)
        or all(present.get((finding.subject, code), finding) is finding for code in _ECHOES.get(finding.code, ()))
    ]


def generalize_paths(survey: Survey, findings: Sequence[Finding]) -> list[Finding]:
    """Replace data dir paths with ``<data dir>``, so that findings about the same missing file can share a line."""
    data_dirs = {member.name: member.data_dir for member in survey.members if member.data_dir}

    def generic_text(finding: Finding) -> str:
        if finding.code in _MISSING_FILE_CODES and finding.subject in data_dirs:
            return finding.text.replace(f" {data_dirs[finding.subject]}/", " <data dir>/")
        return finding.text

    return [
        replace(finding, text=generic_text(finding), fix=finding.advice)
        if len({other.text for other in group}) > 1
        else finding
        for group in _group_by(findings, generic_text)
        for finding in group
    ]


def file_damage(survey: Survey, findings: Iterable[Finding], *, with_missing: bool) -> list[Finding]:
    """Return the findings that only say where a member's files are damaged or, with ``with_missing``, are gone."""
    wanted: set[tuple[str, str]] = set()
    for member in survey.members:
        wanted.update((member.name, code) for code in _DAMAGE_CODES)
        for code, file in (("wal-missing", member.log), ("db-missing", member.db)):
            # A file that could not be read may hold the newest data, so the operator needs the reason.
            if with_missing and isinstance(file, Unknown) and file.code in ("absent", "empty", "invalid"):
                wanted.add((member.name, code))
    return [it for it in findings if (it.subject, it.code) in wanted and not it.fix and not is_essential(it)]


def exits_from_damage(survey: Survey, findings: Sequence[Finding]) -> list[Finding]:
    """Return the findings on the last exit of a damaged member, unless that exit points to another fault."""
    damaged = {finding.subject for finding in file_damage(survey, findings, with_missing=True)}
    explained = {
        member.name
        for member in survey.members
        if member.name in damaged
        and member.ending
        and member.ending.result == "failed"
        and member.ending.disaster in ("", *_DAMAGE_DISASTERS)
    }
    return [finding for finding in findings if finding.code == "etcd-failed" and finding.subject in explained]


def one_per_member(damage: Iterable[Finding], states: Mapping[str, str]) -> list[Finding]:
    """Replace each member's findings with one, whose text is the state of that member's files."""
    merged = []
    for group in _group_by(damage, lambda finding: finding.subject):
        text = states[group[0].subject]
        if any(finding.code == "wal-truncated" for finding in group):
            text += "; the last WAL entries may be missing"
        merged.append(replace(group[0], text=text, fix=group[0].advice))
    return merged


def shorten(findings: Sequence[Finding], *, only_routine: bool = False) -> list[Finding]:
    """Replace the text of each non-essential finding with a generic description, if that saves space.

    With ``only_routine``, keep every text that could change the operator's answer to a question.
    """
    shortened: list[Finding] = []
    for group in _group_by(findings, lambda finding: (finding.level, finding.code)):
        first, texts = group[0], {finding.text for finding in group}
        description = "" if first.code in _BROAD_CODES else FINDINGS.get(first.code, "").removesuffix(".")
        eligible = not is_essential(first) and (not only_routine or first.code in ROUTINE_CODES)
        if eligible and 0 < len(description) < sum(map(len, texts)):
            shortened += [
                replace(finding, text=description[0].lower() + description[1:], fix=finding.advice) for finding in group
            ]
        else:
            shortened += group
    return shortened


def _group_by(findings: Iterable[Finding], key: Callable[[Finding], Hashable]) -> Iterable[list[Finding]]:
    groups: dict[Hashable, list[Finding]] = {}
    for finding in findings:
        groups.setdefault(key(finding), []).append(finding)
    return groups.values()
