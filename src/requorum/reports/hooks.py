"""The results of a run's after-recovery hooks."""

from dataclasses import dataclass
from typing import Literal

from requorum.base.messages.reasons import HasWarnings, Reason

__all__ = ["HookResult", "HookState", "Hooks"]

HookState = Literal["succeeded", "succeeded-earlier", "failed", "timed-out", "interrupted", "not-run"]


@dataclass(frozen=True, slots=True, kw_only=True)
class HookResult:
    """The result of one hook.

    - ``host``: the host that the hook ran on, or its ``run_on`` setting if it did not run
    - ``status``: the exit status, or None if the hook did not exit
    - ``output_file``: a file on the operator's machine; the output is kept out of the report because it may contain
      secrets
    """

    name: str
    host: str
    state: HookState
    status: int | None = None
    seconds: float = 0.0
    output_file: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Hooks(HasWarnings):
    """The report of ``requorum hooks``."""

    schema: str = "requorum/Hooks/v1"
    run: str
    cluster: str
    hooks: tuple[HookResult, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
