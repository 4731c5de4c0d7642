"""A shutdown and a startup are told by their names. They move no data, so any later run may take their locks and fences over."""

SHUTDOWN, STARTUP = "-off", "-on"


def is_power_run(run: str) -> bool:
    """Whether this is the name of one of the two."""
    return run.endswith((SHUTDOWN, STARTUP))
