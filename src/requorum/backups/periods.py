"""Divide time into the periods of a schedule, each of which gets one backup."""

import datetime

from requorum.inventory.backups import TimeOfDay, time_zone

_EPOCH = datetime.datetime(1970, 1, 1)  # noqa: DTZ001 - a wall-clock time


def start(now: float, every: float, at: TimeOfDay | None) -> float:
    """Return the Unix time at which the period that contains ``now`` began.

    With ``at``, periods follow the clocks of its time zone, so one is longer or shorter when those change.
    """
    if at is None:
        return now - now % every
    zone = time_zone(at.zone)
    wall = (datetime.datetime.fromtimestamp(now, zone).replace(tzinfo=None) - _EPOCH).total_seconds()
    last = round(wall - (wall - at.minutes * 60) % every)
    # Clocks that go back repeat an hour, in which the next period may already have begun.
    starts = (
        (_EPOCH + datetime.timedelta(seconds=last + n * every)).replace(tzinfo=zone).timestamp() for n in (1, 0, -1)
    )
    return max((moment for moment in starts if moment <= now), default=now - every)
