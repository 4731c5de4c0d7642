"""``-o jsonpath=TEMPLATE``, as kubectl spells it: ``{.verdict.kind}``, ``{.runs[*].run}``, ``{"\\n"}``, and text between."""

import json
import re
from typing import Any

import jsonpath

from requorum.cli.terminal import console
from requorum.errors import UsageError

Piece = str | jsonpath.JSONPath | jsonpath.CompoundJSONPath
_HINT = "as in -o jsonpath='{.verdict.kind}'; for more, such as range, use -o json with jq"


def parsed(template: str) -> list[Piece]:
    """The texts and paths of a template; raises UsageError."""
    parts = re.split(r"\{([^{}]*)\}", template)
    if len(parts) == 1 or re.search("[{}]", "".join(parts)):
        raise UsageError(f"jsonpath={template}: a path stands in braces", hint=_HINT)
    return [_piece(part.strip()) if number % 2 else part for number, part in enumerate(parts)]


def _piece(text: str) -> Piece:
    try:
        if text.startswith('"'):
            return str(json.loads(text))
        if not text.startswith((".", "$", "[")):
            raise ValueError("a path begins with a dot")
        return jsonpath.compile("$" + text.removeprefix("$").removesuffix("."))
    except (ValueError, re.error, jsonpath.JSONPathError) as err:
        raise UsageError(f"{{{text}}} is no JSONPath: {str(err).splitlines()[0]}", hint=_HINT) from err


def filled(template: str, document: Any) -> str:
    """The template with what each path finds, separated by spaces: strings as they are, all else as JSON."""

    def text(value: object) -> str:
        return console.printable(value) if isinstance(value, str) else json.dumps(value, separators=(",", ":"))

    return "".join(
        piece if isinstance(piece, str) else " ".join(map(text, piece.findall(document))) for piece in parsed(template)
    )
