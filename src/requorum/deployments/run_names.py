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

    Such a fence keeps a rolled-back member stopped, because it could silently diverge from a member that has not been
    rolled back. See :mod:`requorum.run.engine.strays`.
    """
    return fence.removesuffix(HELD) if fence.endswith(HELD) else ""
