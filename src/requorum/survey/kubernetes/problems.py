"""The reasons why a stored value cannot be shown in full."""

from dataclasses import dataclass
from typing import Literal

ProblemCode = Literal[
    "unknown-kind", "unknown-field", "unknown-encoding", "malformed", "encrypted", "kms-unsupported", "wrong-key"
]


@dataclass(frozen=True)
class Problem:
    """Something that was not decoded. ``text`` does not name the object, and never quotes its data."""

    code: ProblemCode
    text: str


class Undecodable(Exception):
    """No part of a value can be decoded."""

    def __init__(self, code: ProblemCode, text: str) -> None:
        super().__init__(text)
        self.problem = Problem(code, text)
