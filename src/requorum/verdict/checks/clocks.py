"""Compare the hosts' clocks."""

from requorum.base.messages.phrases import format_duration
from requorum.survey.evidence.model import Survey
from requorum.verdict.model import Finding

MAX_SKEW_SECONDS = 2.0
"""The largest difference between host clocks that is tolerated without a warning."""
SET_CLOCK = "run `chronyc makestep` to set the clock, or `chronyc tracking` to diagnose it"


def _clock_skews(survey: Survey) -> dict[str, float]:
    """Return the skew in seconds of each host whose clock is wrong. The skew is positive if the clock is fast.

    The time that most clocks agree on is assumed to be correct. This machine's clock is counted too, and breaks ties.
    """
    offsets = {host.name: host.clock_ahead for host in survey.hosts if not host.unreachable}
    if not offsets or max(offsets.values()) - min(offsets.values()) <= MAX_SKEW_SECONDS:
        return {}
    clocks = [0.0, *offsets.values()]
    reference = min(
        clocks, key=lambda clock: (-sum(abs(clock - other) <= MAX_SKEW_SECONDS for other in clocks), abs(clock))
    )
    deviations = {name: clock - reference for name, clock in offsets.items()}
    worst = max(deviations, key=lambda name: abs(deviations[name]))
    return {name: skew for name, skew in deviations.items() if abs(skew) > MAX_SKEW_SECONDS or name == worst}


def suspected_clock_error(survey: Survey, host: str) -> float:
    """Return how many seconds a host's clock appears to be ahead of the correct time.

    If the hosts' clocks disagree, the majority is assumed to be correct. Otherwise, this machine's clock is used.
    """
    if skewed := _clock_skews(survey):
        return skewed.get(host, 0.0)
    return next((other.clock_ahead for other in survey.hosts if other.name == host), 0.0)


def format_skew(skew: float) -> str:
    """Format a skew in seconds as a phrase such as ``3 days behind`` or ``5 min ahead of``."""
    return f"{format_duration(abs(skew))} {'ahead of' if skew > 0 else 'behind'}"


def clock_findings(survey: Survey) -> list[Finding]:
    """Return a warning for each host whose clock is wrong."""
    skewed = _clock_skews(survey)
    correct_hosts = [host.name for host in survey.hosts if not host.unreachable and host.name not in skewed]
    return [
        Finding(
            code="clock-skew",
            level="warning",
            subject=name,
            text=f"the clock is {format_skew(skew)} {', '.join(correct_hosts) or 'this machine'}, which affects leases and "
            "certificates",
            name="clocks",
            fix=f"on {name}, {SET_CLOCK}",
        )
        for name, skew in skewed.items()
    ]
