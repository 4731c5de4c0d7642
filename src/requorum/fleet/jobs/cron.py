"""Convert a period to a cron schedule."""

from requorum.state import file_key


def schedule(seconds: int, name: str) -> str:
    """Return a schedule that fires at least once per period, and at most once a minute.

    The time comes from a hash of ``name``, which spreads a fleet's Jobs and does not change when clusters are added.
    """
    offset, minute = divmod(int(file_key(name), 16), 60)
    offset, hour = divmod(offset, 24)
    minutes, hours, days = max(seconds // 60, 1), seconds // 3600, seconds // 86400
    if not hours:
        return f"{_steps(minutes, 60, minute)} * * * *"
    if not days:
        return f"{minute} {_steps(hours, 24, hour)} * * *"
    if days < 31:
        return f"{minute} {hour} * * {_steps(days, 7, offset)}"
    return f"{minute} {hour} {offset % 28 + 1} * *"


def _steps(gap: int, cycle: int, offset: int) -> str:
    """Return the fewest evenly spread values that are at most ``gap`` apart, also where the cycle repeats."""
    count = -(-cycle // gap)
    values = sorted((offset + index * cycle // count) % cycle for index in range(count))
    return "*" if count == cycle else ",".join(map(str, values))
