"""Resolve scalar types as go-yaml v2 does, with YAML 1.1 booleans and Go numbers but no dates or base-60 numbers."""

import base64
import math
import re

from requorum.deployments import valuetypes

Scalar = str | bool | int | float | None
TAG = "tag:yaml.org,2002:"
_MEANINGS: tuple[tuple[str, Scalar], ...] = (
    ("y Y yes Yes YES on On ON true True TRUE", True),
    ("n N no No NO off Off OFF false False FALSE", False),
    ("~ null Null NULL", None),
    (".inf .Inf .INF +.inf +.Inf +.INF", math.inf),
    ("-.inf -.Inf -.INF", -math.inf),
    (".nan .NaN .NAN", math.nan),
)
_WORDS: dict[str, Scalar] = {"": None, **{word: value for words, value in _MEANINGS for word in words.split()}}
_FLOAT = re.compile(r"[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
_TYPES: dict[str, tuple[type, ...]] = {"bool": (bool,), "int": (int,), "float": (int, float), "null": (type(None),)}


def parse_unquoted(text: str) -> Scalar:
    """Return the value of an unquoted, untagged scalar. A float such as 1.0 becomes an integer, as in Go's JSON output."""
    if text in _WORDS:
        return _WORDS[text]
    digits = text if text.startswith("_") else text.replace("_", "")
    integer = valuetypes.parse_int(digits)
    if integer is not None and -(1 << 63) <= integer < 1 << 64:
        return integer
    if _FLOAT.fullmatch(digits) and math.isfinite(number := float(digits)):
        return int(number) if number.is_integer() else number
    return text


def parse_tagged(text: str, tag: str) -> Scalar:
    """Return the value of a tagged scalar, or its text if the tag is unknown. Raises ValueError on a type mismatch."""
    name = tag.removeprefix(TAG)
    if name == "binary":
        return base64.b64decode(text.replace("\n", ""), validate=True).decode(errors="replace")
    if name not in _TYPES:
        return text
    value = parse_unquoted(text)
    if type(value) not in _TYPES[name]:
        raise ValueError(f"the value is not valid for the tag !!{name}")
    return value
