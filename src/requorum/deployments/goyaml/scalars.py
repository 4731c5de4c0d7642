"""The types that go-yaml v2 gives to scalars: YAML 1.1 booleans, Go's numbers, and no dates or base 60."""

import base64
import math
import re

from requorum.deployments import gosyntax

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


def unquoted(text: str) -> Scalar:
    """Return the value of a scalar without quotes or a tag. A whole float is an integer once it is JSON."""
    if text in _WORDS:
        return _WORDS[text]
    digits = text if text.startswith("_") else text.replace("_", "")
    whole = gosyntax.integer(digits)
    if whole is not None and -(1 << 63) <= whole < 1 << 64:
        return whole
    if _FLOAT.fullmatch(digits) and math.isfinite(number := float(digits)):
        return int(number) if number.is_integer() else number
    return text


def tagged(text: str, tag: str) -> Scalar:
    """Return the value of a tagged scalar; raises ValueError if it does not fit. Unknown tags give a string."""
    name = tag.removeprefix(TAG)
    if name == "binary":
        return base64.b64decode(text.replace("\n", ""), validate=True).decode(errors="replace")
    if name not in _TYPES:
        return text
    value = unquoted(text)
    if type(value) not in _TYPES[name]:
        raise ValueError(f"the value does not fit the tag !!{name}")
    return value
