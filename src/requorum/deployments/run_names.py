"""What the name on a fence or a lock tells.

A shutdown and a startup move no data, so any later run may take their locks and fences over.
"""

SHUTDOWN, STARTUP = "-off", "-on"
HELD = "-held"


def is_power_run(run: str) -> bool:
    """Whether this is the name of a shutdown or a startup."""
    return run.endswith((SHUTDOWN, STARTUP))


def held_by(fence: str) -> str:
    """Return the run whose partial rollback left this fence, or an empty string for any other fence.

    A member under such a fence must not start with its cluster id: see :mod:`requorum.run.engine.strays`.
    """
    return fence.removesuffix(HELD) if fence.endswith(HELD) else ""
