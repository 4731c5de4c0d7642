"""Tell whose clock is wrong. Pure."""

from requorum.evidence.model import Survey
from requorum.verdict.explain.summary import duration
from requorum.verdict.model import Finding

APART_SECONDS = 2.0
"""Hosts whose clocks differ by more are reported."""


def skews(survey: Survey) -> dict[str, float]:
    """Return the hosts whose clocks are wrong, each with the seconds that it is ahead (negative: behind).

    The right time is the one that most clocks show, the operator's included. The operator's clock decides a tie.
    """
    ahead = {host.name: host.clock_ahead for host in survey.hosts if not host.unreachable}
    if not ahead or max(ahead.values()) - min(ahead.values()) <= APART_SECONDS:
        return {}
    clocks = [0.0, *ahead.values()]
    right = min(clocks, key=lambda clock: (-sum(abs(clock - other) <= APART_SECONDS for other in clocks), abs(clock)))
    off = {name: clock - right for name, clock in ahead.items()}
    worst = max(off, key=lambda name: abs(off[name]))
    return {name: skew for name, skew in off.items() if abs(skew) > APART_SECONDS or name == worst}


def suspected_error(survey: Survey, host: str) -> float:
    """Return the seconds that a host's clock may be ahead: of the other clocks, or of the operator's if all hosts agree."""
    if wrong := skews(survey):
        return wrong.get(host, 0.0)
    return next((other.clock_ahead for other in survey.hosts if other.name == host), 0.0)


def in_words(skew: float) -> str:
    """Return, for example, ``3 days behind``."""
    return f"{duration(abs(skew))} {'ahead of' if skew > 0 else 'behind'}"


def findings(survey: Survey) -> list[Finding]:
    """Return a warning for each host whose clock is wrong."""
    wrong = skews(survey)
    right = [host.name for host in survey.hosts if not host.unreachable and host.name not in wrong]
    return [
        Finding(
            code="clock-skew",
            level="warning",
            subject=name,
            text=f"its clock is {in_words(skew)} {', '.join(right) or 'this machine'}: leases and certificates depend on it",
            name="clocks",
        )
        for name, skew in wrong.items()
    ]
