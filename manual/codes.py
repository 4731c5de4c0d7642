"""docs/codes.md: every stable code with its meaning, from the tables in the source."""

from collections.abc import Mapping
from typing import Any

from manual.pages import NOTICE
from requorum import error_codes, warning_codes
from requorum.evidence import codes as survey
from requorum.verdict import codes as verdict
from requorum.verdict.rules import RULES

_INTRODUCTION = """# Codes

Every error, warning, finding and unknown has a stable code. Scripts should read the code: the text beside it may be \
reworded in any release. A released code keeps its meaning, and new codes may be added.

Files saved by requorum 0.1.0 and 0.2.0 have no codes. They get them when they are loaded. An old warning that is not \
recognized does not count as confirmed, and an old unknown that is not recognized counts as not read.
"""

_RULES = {rule.code: f"{rule.outcome.capitalize()}: {rule.why}." for rule in RULES}

SECTIONS: tuple[tuple[str, str, Mapping[Any, str]], ...] = (
    (
        "Errors",
        "`code` in the `error` event of `--log-json`, in a journal's `failed` lines, and on `RequorumError`.",
        error_codes.ERRORS,
    ),
    ("Warnings", "`warning_reasons[].code`, beside every `warnings` list.", warning_codes.WARNINGS),
    (
        "Findings",
        "`findings[].code` in a verdict, a check and a readiness report; `danger_findings[].code` in a plan.",
        verdict.FINDINGS,
    ),
    ("Refusals of a verdict", "`refusal_code` and `rebuild_refusal_code` in a verdict.", verdict.REFUSALS),
    ("Rules", "`rule_code` in a verdict: the row of the [rule table](decisions.md) that decided.", _RULES),
    ("Reasons not to start as is", "`no_start_code` in a verdict.", verdict.NO_START),
    ("Members left behind", "`start.left_behind[].code` in a verdict.", verdict.LEFT_BEHIND),
    ("WALs that do not count", "`excluded_code` in a verdict's `basis.witnesses`.", verdict.EXCLUSIONS),
    (
        "Doubts about a loss",
        "`unproven_code` and `unknown_code` in a source's `loss`; `unproven_code` and `apart_code` in a verdict's `basis`.",
        verdict.DOUBTS,
    ),
    ("Unknowns", "`code` beside every `unknown` in a survey.", survey.UNKNOWN),
    ("Reasons not to start from a WAL", "`members[].log.refusal_codes` in a survey.", survey.LOG_REFUSAL),
    (
        "Comparisons",
        "`kind` in a survey's `compared` and `untied`, and in a verdict's `differences`.",
        survey.COMPARISON,
    ),
)


def page() -> tuple[str, str]:
    """Return the page's path below ``docs`` and its text."""
    parts = [NOTICE + _INTRODUCTION]
    for title, where, table in SECTIONS:
        rows = "".join(f"| `{code}` | {meaning} |\n" for code, meaning in sorted(table.items()))
        parts.append(f"## {title}\n\n{where}\n\n| Code | Meaning |\n|---|---|\n{rows}")
    return "codes.md", "\n".join(parts)
