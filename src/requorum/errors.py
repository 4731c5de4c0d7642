"""The errors that the Python API raises."""

from requorum.base.errors import (
    BUG,
    DONE,
    DONE_WITH_WARNINGS,
    INTERRUPTED,
    OTHER_CODES,
    Locked,
    NoSource,
    Refused,
    RequorumError,
    StoppedMidway,
    Unreachable,
    UsageError,
    exit_codes,
)

__all__ = [
    "BUG",
    "DONE",
    "DONE_WITH_WARNINGS",
    "INTERRUPTED",
    "OTHER_CODES",
    "Locked",
    "NoSource",
    "Refused",
    "RequorumError",
    "StoppedMidway",
    "Unreachable",
    "UsageError",
    "exit_codes",
]
