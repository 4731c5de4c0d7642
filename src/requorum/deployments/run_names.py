"""Interpret the run name recorded in a fence or lock.

Shutdowns and startups move no data, so any later run may take over their locks and fences.
"""

SHUTDOWN, STARTUP = "-off", "-on"
HELD = "-held"


def is_power_run(run: str) -> bool:
    """Return whether ``run`` is the name of a shutdown or a startup."""
    return run.endswith((SHUTDOWN, STARTUP))


def held_by(fence: str) -> str:
    """Return the run whose partial rollback left this fence, or an empty string for any other fence.

    A rollback that skips a host can leave other members fenced. Otherwise, the skipped member could rejoin them with
    its newer data, and the members would silently diverge. See :mod:`requorum.run.engine.strays`.
    """
    return fence.removesuffix(HELD) if fence.endswith(HELD) else ""
