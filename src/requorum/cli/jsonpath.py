"""Evaluate ``-o jsonpath=TEMPLATE`` with kubectl's syntax.

A template mixes plain text, paths such as ``{.runs[*].run}``, and string literals such as ``{"\\n"}``.
"""

import json
import re
from typing import Any

import jsonpath

from requorum.base.errors import UsageError
from requorum.cli.terminal import console

TemplatePart = str | jsonpath.JSONPath | jsonpath.CompoundJSONPath
_HINT = (
    "use a template such as -o jsonpath='{.verdict.kind}'; for unsupported features such as `range`, use -o json "
    "with jq"
)


def parse(template: str) -> list[TemplatePart]:
    """Split a template into literal text and compiled paths. Raises UsageError if it is invalid."""
    parts = re.split(r"\{([^{}]*)\}", template)
    if len(parts) == 1 or re.search("[{}]", "".join(parts)):
        raise UsageError(f"jsonpath={template}: each path must be enclosed in braces", hint=_HINT)
    return [_parse_expression(part.strip()) if number % 2 else part for number, part in enumerate(parts)]


def _parse_expression(text: str) -> TemplatePart:
    try:
        if text.startswith('"'):
            return str(json.loads(text))
        if not text.startswith((".", "$", "[")):
            raise ValueError("a path must start with a dot")
        return jsonpath.compile("$" + text.removeprefix("$").removesuffix("."))
    except (ValueError, re.error, jsonpath.JSONPathError) as err:
        raise UsageError(f"{{{text}}} is not a valid JSONPath: {str(err).splitlines()[0]}", hint=_HINT) from err


def evaluate(template: str, document: Any) -> str:
    """Replace each path in the template with its matches, separated by spaces. Non-string values appear as JSON."""

    def text(value: object) -> str:
        return console.printable(value) if isinstance(value, str) else json.dumps(value, separators=(",", ":"))

    return "".join(
        piece if isinstance(piece, str) else " ".join(map(text, piece.findall(document))) for piece in parse(template)
    )
