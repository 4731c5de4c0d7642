"""Shorten long lists of hosts and warnings for display. JSON output and stored data keep the full lists."""

import re
from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from typing import TypeVar

from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason

K = TypeVar("K", bound=Hashable)
FIRST = 10
LAST = 20
"""The number of names to keep at the end of a shortened list. Host lists end with the control plane and etcd hosts."""
_PER_WORKER = ("certificate-expiring", "host-not-off", "node-not-ready", "nodes-not-drained", "worker-unreachable")
_SAME_STEP = re.compile(r"\bon \S+, (?P<step>.+?)(?:; (?P<then>then )?on \S+, (?P=step)(?=;|$))+", re.DOTALL)
"""One step of a fix, followed by the same step for other hosts."""
_ABOUT_A_CERTIFICATE = re.compile(r"([^`]*? )([^\s`]+\.(?:pem|crt)(?: on [^\s`]+)?)( [^`]*)")
"""A text without a command, split around its first certificate. A cluster's certificates tend to expire together."""


def abridged(names: Sequence[str]) -> str:
    """Join names with commas, and replace the middle of a long list with a count."""
    hidden = len(names) - FIRST - LAST
    return ", ".join([*names[:FIRST], f"({hidden:,} more)", *names[-LAST:]] if hidden > 1 else names)


def group_subjects(findings: Iterable[tuple[str, K]]) -> list[tuple[str, K]]:
    """Merge (subject, finding) pairs that have the same finding, joining their subjects with commas."""
    subjects: dict[K, list[str]] = {}
    for subject, finding in findings:
        subjects.setdefault(finding, []).append(subject)
    return [(", ".join(dict.fromkeys(names)), finding) for finding, names in subjects.items()]


def merge_certificates(texts: Sequence[str]) -> list[str]:
    """Return each text with the certificates of all the texts that differ from it in nothing else."""
    matches = [_ABOUT_A_CERTIFICATE.fullmatch(text) for text in texts]
    names: dict[tuple[str, str], dict[str, None]] = {}
    for match in filter(None, matches):
        names.setdefault((match[1], match[3]), {})[match[2]] = None
    return [
        f"{match[1]}{join_names(names[match[1], match[3]])}{match[3]}" if match else text
        for text, match in zip(texts, matches, strict=True)
    ]


def grouped_fixes(fixes: Iterable[str]) -> list[str]:
    """Return the fixes with each step stated once for all of its hosts. Only neighbors merge, so the order stays."""
    groups: list[str] = []
    for fix in dict.fromkeys(filter(None, merge_certificates([*fixes]))):
        if groups and _SAME_STEP.fullmatch(f"{groups[-1]}; {fix}"):
            groups[-1] += f"; {fix}"
        else:
            groups.append(fix)
    return [_SAME_STEP.sub(_merged_step, group) for group in groups]


def _merged_step(match: re.Match[str]) -> str:
    hosts = re.findall(rf"on (\S+), {re.escape(match['step'])}", match[0])
    return f"on {join_names(hosts)}{' in turn' if match['then'] else ''}, {match['step']}"


def grouped_warnings(reasons: Iterable[Reason]) -> list[str]:
    """Return the text of each warning, merging those that differ only in the name that they start with."""
    groups: dict[Hashable, list[Reason]] = {}
    for position, reason in enumerate(reasons):
        rest = reason.text.removeprefix(reason.subject)
        mergeable = rest != reason.text and rest.startswith((": ", " ", "'s "))
        groups.setdefault((reason.code, rest) if mergeable else position, []).append(reason)
    return [_merged_text(group) for group in groups.values()]


def _merged_text(group: Sequence[Reason]) -> str:
    first, *others = dict.fromkeys(reason.subject for reason in group)
    text = group[0].text
    if not others:
        return text
    if text.startswith(f"{first}: "):
        return ", ".join([first, *others]) + text.removeprefix(first)
    return f"{text} (the same applies to {', '.join(others)})"


def abridged_warnings(reasons: Iterable[Reason]) -> list[str]:
    """Return the warning texts to display, shortened for clusters with many worker nodes.

    If the same kind of warning repeats for many workers, the first few are kept and the rest are counted.
    """
    counts = Counter[str]()
    shown = []
    for reason in reasons:
        counts[reason.code] += reason.code in _PER_WORKER
        if counts[reason.code] <= FIRST:
            shown.append(reason)
    return [
        *grouped_warnings(shown),
        *(f"{count - FIRST:,} more {code} warnings" for code, count in counts.items() if count > FIRST),
    ]
