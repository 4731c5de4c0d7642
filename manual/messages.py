"""Generate docs/reference/messages.md from the tables of reason codes and step kinds."""

from collections.abc import Mapping
from typing import Any, get_args

from manual import errors, pages, templates
from requorum.base.messages import error_codes, warning_codes
from requorum.plans.model import StepKind
from requorum.runs.engine import registry
from requorum.survey.evidence import codes as survey
from requorum.verdict import codes as verdict
from requorum.verdict.rules import RULES

_INTRODUCTION = """# Reason codes

Every error, warning, finding and unknown value has a stable code in the [JSON output](json.md). Scripts should read \
the code, because the text may change in any release. To look up an error by its text, see [Error messages](errors.md).

A code can have several causes, so follow the hint that your own command prints. In the hints below, an ellipsis (…) \
marks text that is filled in at run time."""

_STEP_KINDS = """## Step kinds

`kind` in each step of a plan, and in the `step` event of `--log-json`. The step IDs in a journal are derived from it."""

_RULES = {rule.code: f"{rule.outcome.capitalize()}: {rule.why}." for rule in RULES}

SECTIONS: tuple[tuple[str, str, Mapping[Any, str]], ...] = (
    (
        "Errors",
        "`code` in the `error` event of `--log-json`, in a journal's `failed` lines, and on `RequorumError`.",
        error_codes.ERRORS,
    ),
    ("Warnings", "`warning_reasons[].code`, next to every `warnings` list.", warning_codes.WARNINGS),
    (
        "Findings",
        "`findings[].code` in a verdict, a check and a readiness report; `danger_findings[].code` in a plan.",
        verdict.FINDINGS,
    ),
    ("Refusals", "`refusal_code` and `rebuild_refusal_code` in a verdict.", verdict.REFUSALS),
    ("Rules", "`rule_code` in a verdict: the matching row of the [rule table](../design/verdict.md).", _RULES),
    ("Reasons not to start as is", "`no_start_code` in a verdict.", verdict.NO_START),
    ("Reasons not to start a member", "`start.left_behind[].code` in a verdict.", verdict.LEFT_BEHIND),
    (
        "Reasons to exclude a WAL from the proof",
        "`excluded_code` in a verdict's `basis.witnesses`.",
        verdict.EXCLUSIONS,
    ),
    (
        "Reasons for an unproven or unknown loss",
        "`unproven_code` and `unknown_code` in a source's `loss`; `unproven_code` and `apart_code` in a verdict's `basis`.",
        verdict.DOUBTS,
    ),
    ("Unknown values", "`code` next to every `unknown` in a survey.", survey.UNKNOWN),
    ("Reasons not to start from a WAL", "`members[].log.refusal_codes` in a survey.", survey.LOG_REFUSAL),
    (
        "Comparisons",
        "`kind` in a survey's `compared` and `untied`, and in a verdict's `differences`.",
        survey.COMPARISON,
    ),
)
"""The sections of the code reference, each as (title, where the codes appear, the meaning of each code)."""

_TEMPLATE_KINDS = {
    "Errors": {error.__name__ for error in errors.ADVICE},
    "Warnings": {"Reason"},
    "Findings": {"Finding"},
    "Refusals": {"Refusal"},
}
"""The kinds of message template that supply the hints for each section of the page.

Hints are looked up per section, because two sections can use the same reason code.
"""


def page() -> pages.Page:
    """Return the page of reason codes and step kinds."""
    blocks = [_INTRODUCTION]
    for title, fields, meanings in SECTIONS:
        rows = [
            (f"`{code}`", "<br>**Hint:** ".join(map(pages.to_markdown, [meaning, *_hints(title, code)])))
            for code, meaning in sorted(meanings.items())
        ]
        blocks += [f"## {title}", fields, pages.table(("Code", "Meaning"), rows)]
    steps = [(f"`{kind}`", pages.to_markdown(registry.TYPES[kind].description)) for kind in sorted(get_args(StepKind))]
    blocks += [_STEP_KINDS, pages.table(("Kind", "What the step does"), steps)]
    return "reference/messages.md", pages.join(*blocks)


def _hints(section: str, code: str) -> list[str]:
    kinds = _TEMPLATE_KINDS.get(section, set())
    hints = {template.hint for template in templates.collect() if template.kind in kinds and template.code == code}
    return sorted(hints - {""})
