"""What a member's history says: days to its quota, and that its host has slept. Pure."""

import contextlib
import datetime
import itertools
import json
import re
from collections.abc import Iterator, Sequence

from requorum.etcd import output
from requorum.proof.samples import HOUR, History, Sample
from requorum.verdict.explain.summary import duration
from requorum.verdict.model import Finding

DAY = 86400
SOON_DAYS = 14
PAUSE_SECONDS = 10.0
"""Less is a slow disk, or a time service at work."""
MEANS = (
    "Members that wake at different times elect anew, leases run out so that controllers restart, and a machine that never wakes "
    "has had a power cut. Next time type requorum shutdown --suspend first"
)
_UNITS = {"h": 3600, "m": 60, "s": 1}
_PLAIN = re.compile(r"^(\S+ \S+) W \| .*(?:heartbeat on time \(exceeded the \S+ timeout for ([\w.]+))")


def growth(member: str, samples: Sequence[Sample], quota: int) -> Iterator[Finding]:
    """From the low point of the first half of the time to that of the second: between compactions every db grows."""
    sized = [one for one in samples if one.db_in_use]
    if quota <= 0 or not sized or (span := sized[-1].at - sized[0].at) < HOUR:
        return
    middle = sized[0].at + span / 2
    then, now = (
        min((one for one in sized if (one.at > middle) == late), key=lambda one: one.db_in_use)
        for late in (False, True)
    )
    daily = (now.db_in_use - then.db_in_use) / max(now.at - then.at, span / 2) * DAY
    if daily > 0 and (days := max(quota - sized[-1].db_in_use, 0) / daily) < 365:
        text = (
            f"its db grows by {daily / (1 << 20):.0f} MiB a day (over the last {duration(span)}), and reaches its quota in about "
            f"{days:.0f} days: requorum maintain --dry-run shows what fills it"
        )
        yield Finding(
            code="db-growth", level="warning" if days < SOON_DAYS else "info", subject=member, text=text, name="growth"
        )


def sleep(member: str, history: History) -> Iterator[Finding]:
    """A warning for a day after it happened under a running etcd; where nobody knows when, a note."""
    if not history.samples:
        return
    now = history.samples[-1]
    signs = [
        sign
        for before, after in itertools.pairwise(history.samples)
        if now.at - after.at < DAY and (before.boot, before.pids) == (after.boot, after.pids)
        if (sign := _between(before, after))
    ][-1:]
    if (pause := longest_pause(history.log, (now.wall or now.at) - DAY)) >= PAUSE_SECONDS:
        signs.append(
            f"its etcd logged that it stood still for {duration(pause)}: a paused machine, or a disk that hung"
        )
    if signs:
        yield Finding(
            code="host-suspended",
            level="warning",
            subject=member,
            text=f"{'; '.join(signs)}. {MEANS}",
            name="suspended",
        )
    elif now.asleep >= PAUSE_SECONDS:
        text = f"its host has been suspended for {duration(now.asleep)} since it booted. {MEANS}"
        yield Finding(code="host-suspended", level="info", subject=member, text=text, name="suspended")


def _between(before: Sample, after: Sample) -> str:
    """A kernel counts the time that it was suspended; one that its hypervisor pauses only finds the wall clock moved."""
    if (slept := after.asleep - before.asleep) >= PAUSE_SECONDS:
        return f"its host was suspended for {duration(slept)} while etcd ran"
    jump = (after.wall - before.wall) - (after.awake - before.awake)
    if abs(jump) < PAUSE_SECONDS:
        return ""
    way = "forward" if jump > 0 else "back"
    return (
        f"its clock jumped {duration(abs(jump))} {way} while etcd ran, without a boot: the machine was "
        f"paused, or its clock set"
    )


def longest_pause(log: str, since: float) -> float:
    """By how many seconds a leader's heartbeat was late at most, since a time; etcd 3.4's plain lines are taken to be in UTC."""
    longest = 0.0
    for line in (line for line in log.splitlines() if output.LATE_HEARTBEAT in line):
        with contextlib.suppress(ValueError, LookupError, TypeError, OverflowError, RecursionError):
            plain = _PLAIN.match(line)
            said = (
                {"ts": f"{plain[1]}Z", "exceeded-duration": plain[2]} if plain else json.loads(line[line.index("{") :])
            )
            if datetime.datetime.fromisoformat(said["ts"]).timestamp() >= since:
                parts = re.findall(r"([\d.]{1,20})([^\d.]+)", said["exceeded-duration"])
                longest = max(longest, sum(float(number) * _UNITS.get(unit, 0) for number, unit in parts))
    return longest
