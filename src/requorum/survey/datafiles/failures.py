"""The reasons why a backup cannot be unpacked."""

from typing import Literal

from requorum.base.errors import RequorumError
from requorum.survey.evidence.codes import KEY_CODES, UnknownCode

SUPPLY_RESULT = "and supply the result instead"


class CannotUnpack(Exception):
    """A file cannot be unpacked. ``problem`` says why, and ``advice`` says what to do next."""

    def __init__(self, code: UnknownCode, problem: str, advice: str) -> None:
        super().__init__(f"{problem}; {advice}")
        self.code: UnknownCode = code
        self.problem = problem
        self.advice = advice

    @property
    def fatal(self) -> bool:
        """Whether a resource ran out, so that no other entry or repair is worth trying."""
        return self.code in ("unpack-limit", "no-space")


class NotUnpacked(RequorumError):
    """The backup at a path cannot be unpacked, because of ``cause``."""

    def __init__(self, path: str, cause: CannotUnpack) -> None:
        super().__init__(f"{path}: {cause.problem}", hint=cause.advice, code="backup-not-unpacked")
        self.cause = cause
        self.needs = "key" if cause.code in KEY_CODES else ""


class BadCopy(Exception):
    """A stored copy is bad. A later check of the digests alone can clear only a failure of the "digest" method."""

    def __init__(self, method: Literal["restore", "digest"], problem: str) -> None:
        super().__init__(problem)
        self.method = method


class Unrecognized(CannotUnpack):
    """Unpacking stopped early because the content is neither a db nor an archive."""


def truncated(kind: str, command: str) -> CannotUnpack:
    """Return the error for data that ends early. ``command`` unpacks the format manually."""
    return CannotUnpack(
        "archive-truncated",
        f"the {kind} data is truncated",
        f"copy the backup again from its origin, or salvage its start with `{command}`",
    )


def damaged(kind: str, command: str, detail: object) -> CannotUnpack:
    """Return the error for data that its decoder rejects. ``command`` unpacks the format manually."""
    return CannotUnpack(
        "archive-damaged",
        f"the {kind} data cannot be unpacked ({str(detail)[:200]})",
        f"copy the backup again in binary mode, or try `{command}`",
    )


def unsupported(what: str, command: str) -> CannotUnpack:
    """Return the error for a format that only another program can open."""
    return CannotUnpack("unsupported-format", f"requorum cannot unpack {what}", f"run `{command}` {SUPPLY_RESULT}")


def over_limit(problem: str, alternative: str = "", error_type: type[CannotUnpack] = CannotUnpack) -> CannotUnpack:
    """Return the error for a file that exceeds a limit."""
    return error_type(
        "unpack-limit",
        f"unpacking stopped at a limit that guards against decompression bombs: {problem}",
        f"if you trust the file, {alternative}extract the snapshot yourself {SUPPLY_RESULT}",
    )
