"""Sample each member's db size and clocks at every check, to predict a full quota and to detect a suspended host."""

import contextlib
import datetime
import itertools
import json
import re
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import msgspec

from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import format_duration
from requorum.base.runtime.state import file_key, replace_file, state_directory
from requorum.base.serialization import decoding
from requorum.deployments import kinds
from requorum.etcd import output
from requorum.hosts import machine
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import Task
from requorum.hosts.system import files, net
from requorum.survey.evidence.model import MemberEvidence
from requorum.survey.member import checked_revision
from requorum.verdict.model import Finding

HOUR, RETENTION_SECONDS = 3600, 14 * 86400
SERVER_LOG_LINES = 2000
DAY = 86400
QUOTA_WARNING_DAYS = 14
MIN_PAUSE_SECONDS = 10.0
"""The shortest host pause to report, in seconds. Shorter gaps usually come from a slow disk or a clock adjustment."""
SUSPEND_ADVICE = (
    "Suspending hosts can trigger elections and expire leases, which restarts Kubernetes controllers. If a "
    "host fails to resume, the effect is the same as a power failure. Run `requorum shutdown --suspend` before "
    "you suspend the hosts"
)
_UNITS = {"h": 3600, "m": 60, "s": 1}
_PLAIN_LOG_LINE = re.compile(r"^(\S+ \S+) W \| .*(?:heartbeat on time \(exceeded the \S+ timeout for ([\w.]+))")


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A reading of a member's db size and its host's clocks. The host's times are 0 if it has no Python.

    - ``at``: the Unix time on the operator's machine.
    - ``wall``: the Unix time on the host.
    - ``awake``: the seconds that the host has spent running since it booted.
    - ``asleep``: the seconds that the host has spent suspended since it booted.
    - ``db_in_use``: the used size of the db, in bytes.
    """

    at: float
    boot: str
    pids: tuple[int, ...]
    wall: float
    awake: float
    asleep: float
    db_in_use: int


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """A member's samples, oldest first, and the last lines of its server log."""

    samples: tuple[Sample, ...] = ()
    log: str = ""
    fault: str = ""
    """The reason why no sample could be taken, or an empty string."""


def take_sample(host: Connection, member: MemberEvidence, db_in_use: int) -> History:
    """Measure a running member's db size and clocks, save the sample, and return the member's sample history.

    Errors in reading or writing the history file are ignored.
    """
    if member.known_live is None or member.known_deployment is None:
        return History()
    checked_revision.save(member)
    deployment = member.known_deployment
    clocks = Task(lambda: host.call(net.read_clocks) if host.has_python else (0.0, 0.0, 0.0), daemon=True)
    boot_id = Task(lambda: machine.boot_id(host), daemon=True)
    try:
        server_logs = kinds.driver_for(deployment).read_server_logs(host, deployment, SERVER_LOG_LINES)
        (wall, awake, asleep), boot = clocks.result(), boot_id.result()
    except (RequorumError, OSError) as err:
        return History(fault=str(err))
    pids = member.known_process.pids if member.known_process else ()
    samples = [Sample(at=time.time(), boot=boot, pids=pids, wall=wall, awake=awake, asleep=asleep, db_in_use=db_in_use)]
    with contextlib.suppress(OSError, RuntimeError):
        path = state_directory() / "history" / f"{file_key(f'{member.known_live.cluster_id:x}', member.name)}.json"
        with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
            samples[:0] = _downsample(decoding.from_json(files.read_file(path), list[Sample]))
        files.make_dir(path.parent)
        replace_file(path, msgspec.json.encode(samples))
    return History(samples=tuple(samples), log=server_logs.get("etcd.log", ""))


def _downsample(samples: Sequence[Sample]) -> list[Sample]:
    """Drop expired samples. Keep the latest sample, and the first sample of each hour for each etcd process."""
    recent = [sample for sample in samples if 0 <= time.time() - sample.at < RETENTION_SECONDS]
    firsts = {(sample.at // HOUR, sample.pids): sample for sample in reversed(recent)}
    return sorted({*firsts.values(), *recent[-1:]}, key=lambda sample: sample.at)


def growth_findings(member: str, samples: Sequence[Sample], quota: int) -> Iterator[Finding]:
    """Yield a finding if the db will reach its quota within a year at its current growth rate.

    A db's size rises and falls with each compaction cycle. To filter out these swings, the growth is measured from the
    smallest size in the first half of the sampled period to the smallest size in the second half.
    """
    sized = [sample for sample in samples if sample.db_in_use]
    if quota <= 0 or not sized or (span := sized[-1].at - sized[0].at) < HOUR:
        return
    middle = sized[0].at + span / 2
    early_low, late_low = (
        min((sample for sample in sized if (sample.at > middle) == late), key=lambda sample: sample.db_in_use)
        for late in (False, True)
    )
    bytes_per_day = (late_low.db_in_use - early_low.db_in_use) / max(late_low.at - early_low.at, span / 2) * DAY
    if bytes_per_day > 0 and (days := max(quota - sized[-1].db_in_use, 0) / bytes_per_day) < 365:
        text = (
            f"the db grew by {bytes_per_day / (1 << 20):.0f} MiB per day over the last {format_duration(span)}, and at that "
            f"rate will reach its quota in about {days:.0f} days; run `requorum maintain --dry-run` to see what "
            "uses the space"
        )
        yield Finding(
            code="db-growth",
            level="warning" if days < QUOTA_WARNING_DAYS else "info",
            subject=member,
            text=text,
            name="growth",
        )


def suspension_findings(member: str, history: History) -> Iterator[Finding]:
    """Yield a finding if the member's host was suspended.

    The finding is a warning if the host was suspended in the last day while etcd was running. Otherwise it is
    informational.
    """
    if not history.samples:
        return
    latest = history.samples[-1]
    signs = [
        sign
        for before, after in itertools.pairwise(history.samples)
        if latest.at - after.at < DAY and (before.boot, before.pids) == (after.boot, after.pids)
        if (sign := _describe_pause(before, after))
    ][-1:]
    if (pause := longest_pause(history.log, (latest.wall or latest.at) - DAY)) >= MIN_PAUSE_SECONDS:
        signs.append(f"etcd logged a stall of {format_duration(pause)}, which suggests a paused machine or a hung disk")
    if signs:
        yield Finding(
            code="host-suspended",
            level="warning",
            subject=member,
            text=f"{'; '.join(signs)}. {SUSPEND_ADVICE}",
            name="suspended",
        )
    elif latest.asleep >= MIN_PAUSE_SECONDS:
        text = f"the host has spent {format_duration(latest.asleep)} suspended since it booted. {SUSPEND_ADVICE}"
        yield Finding(code="host-suspended", level="info", subject=member, text=text, name="suspended")


def _describe_pause(before: Sample, after: Sample) -> str:
    """Describe a suspension or clock jump between two samples, or return an empty string.

    The kernel counts the time that it spends suspended, but a pause by the hypervisor shows only as a clock jump.
    """
    if (slept := after.asleep - before.asleep) >= MIN_PAUSE_SECONDS:
        return f"the host was suspended for {format_duration(slept)} while etcd was running"
    jump = (after.wall - before.wall) - (after.awake - before.awake)
    if abs(jump) < MIN_PAUSE_SECONDS:
        return ""
    direction = "forward" if jump > 0 else "back"
    return (
        f"the host's clock jumped {direction} by {format_duration(abs(jump))} while etcd was running, so either the machine "
        "was paused or the clock was set"
    )


def longest_pause(server_log: str, since: float) -> float:
    """Return the longest leader heartbeat delay, in seconds, that the server log shows after the Unix time ``since``.

    Timestamps in the plain-text format of etcd 3.4 are assumed to be UTC.
    """
    longest = 0.0
    for line in (line for line in server_log.splitlines() if output.LATE_HEARTBEAT in line):
        with contextlib.suppress(ValueError, LookupError, TypeError, OverflowError, RecursionError):
            plain = _PLAIN_LOG_LINE.match(line)
            fields = (
                {"ts": f"{plain[1]}Z", "exceeded-duration": plain[2]} if plain else json.loads(line[line.index("{") :])
            )
            if datetime.datetime.fromisoformat(fields["ts"]).timestamp() >= since:
                parts = re.findall(r"([\d.]{1,20})([^\d.]+)", fields["exceeded-duration"])
                longest = max(longest, sum(float(number) * _UNITS.get(unit, 0) for number, unit in parts))
    return longest
