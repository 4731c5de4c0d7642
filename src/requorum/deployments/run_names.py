"""Determine from a run ID which kind of operation holds a fence or lock.

``requorum shutdown`` and ``requorum startup`` move no data, so any later run may take over their locks and fences.
"""

SHUTDOWN, STARTUP = "-off", "-on"
HELD = "-held"
MANUAL_FENCE_PREFIX = "fence-"
"""The ID prefix of a fence that no run owns. The operator lifts such a fence with ``requorum fence --lift``."""


def is_power_run(run: str) -> bool:
    """Return whether a run ID belongs to ``requorum shutdown`` or ``requorum startup``."""
    return run.endswith((SHUTDOWN, STARTUP))


def held_by(fence: str) -> str:
    """Return the ID of the run whose partial rollback left this fence, or an empty string for any other fence.

    If a rollback skips a host, the member on that host keeps its newer data. The rollback may leave the other members
    fenced, because the cluster would silently diverge if that member rejoined them. See
    :mod:`requorum.runs.engine.strays`.
    """
    return fence.removesuffix(HELD) if fence.endswith(HELD) else ""
