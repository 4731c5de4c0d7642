"""Date revisions from the timestamps that Kubernetes writes into its objects, and from the times of backups.

A write cannot be older than a timestamp that it sets, and reaches etcd within ``LATENCY_SECONDS`` of it. Each such
write therefore bounds the times of all revisions before and after it.

Invariant: if at least two nodes renew Leases, every bound from Leases is confirmed by two of them. One wrong clock then
widens a period, but does not falsify it.
"""

import datetime
import math
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import accumulate, chain
from typing import NamedTuple, TypeVar

from requorum.errors import UsageError
from requorum.evidence.revision_bumps import may_include_bump
from requorum.history.model import Version
from requorum.history.objects.catalog import Catalog
from requorum.kubernetes.storage.fields import text
from requorum.messages.phrases import format_count

LATENCY_SECONDS = 3.0
"""This includes the second that a creationTimestamp is rounded down by."""
BACKUP_LATENCY_SECONDS = 30.0
"""The longest time from the start of a backup to its snapshot."""
MAX_LEASE_PERIOD_SECONDS = 120.0
"""If the Leases leave a longer period open, the creation times of objects narrow it."""
_LEASES = ("coordination.k8s.io", "leases")
_MAX_LEASES, _MAX_SAMPLES = 16, 1000
T = TypeVar("T")


class Period(NamedTuple):
    """The Unix times between which a revision was written. An unknown bound is infinite."""

    earliest: float = -math.inf
    latest: float = math.inf


@dataclass(frozen=True)
class Moment:
    """The revision that was chosen for a time, and a sentence on how certain that is."""

    revision: int
    note: str


class _Witness:
    """The bounds that one clock gives. ``samples`` has revisions, each with the timestamp that its write set."""

    def __init__(self, samples: Iterable[tuple[int, float]], latency: float = LATENCY_SECONDS) -> None:
        ordered, self._latency = sorted(samples), latency
        self.revisions, self._times = [revision for revision, _ in ordered], [time for _, time in ordered]

    def period(self, revision: int) -> Period:
        before, after = bisect_right(self.revisions, revision), bisect_left(self.revisions, revision)
        return Period(
            self._times[before - 1] if before else -math.inf,
            self._times[after] + self._latency if after < len(self._times) else math.inf,
        )


class _Backups(_Witness):
    """The bounds that backups give. A backup's own revision can be much older than the backup."""

    def period(self, revision: int) -> Period:
        return Period(super().period(revision - 1).earliest, super().period(revision).latest)


class _Shipments(_Witness):
    """The bounds that the WAL archive gives. Each sample is a revision, with a time before and one after it was current."""

    def __init__(self, samples: Iterable[tuple[int, float, float]]) -> None:
        dated = sorted(sample for sample in samples if sample[1])
        self.revisions = [revision for revision, _, _ in dated]
        self._began = [*accumulate((began for _, began, _ in reversed(dated)), min)][
            ::-1
        ]  # in case a clock was set back
        self._read = [*accumulate((read for _, _, read in dated), max)]

    def period(self, revision: int) -> Period:
        after = bisect_left(self.revisions, revision)
        return Period(
            self._began[after - 1] if after else -math.inf, self._read[after] if after < len(self._read) else math.inf
        )


class Clock:
    """The times of a history's revisions. ``read_at`` is a time by which the newest one had been written.

    ``list_backups`` returns the revision and the start time of the backups of this timeline. It is called only if no
    Lease is renewed, because those give much closer bounds. ``shipped`` has the samples of the WAL archive.
    """

    def __init__(
        self,
        catalog: Catalog,
        read_at: float = math.inf,
        list_backups: Callable[[], Iterable[tuple[int, float]]] = tuple,
        shipped: Iterable[tuple[int, float, float]] = (),
    ) -> None:
        self._shipments = _Shipments(shipped)
        self._newest, self._bump, self._read_at = catalog.history.revision, catalog.history.bump, read_at
        renewals: dict[str, list[tuple[int, float]]] = {}
        for node, revision, time in _renewals(catalog):
            renewals.setdefault(node, []).append((revision, time))
        self._nodes = [_Witness(samples) for samples in renewals.values()]
        self._api_server = _Witness(_in_order([*_creations(catalog)]))
        backups = [] if self._nodes else _in_order(sorted(list_backups()))
        self._backups = _Backups(backups, BACKUP_LATENCY_SECONDS)
        self.period = cache(self._period)

    @property
    def has_times(self) -> bool:
        """Whether the data has any usable timestamp."""
        return bool(self._nodes or self._api_server.revisions or self._backups.revisions or self._shipments.revisions)

    def _period(self, revision: int) -> Period:
        periods = [node.period(revision) for node in self._nodes] or [Period()]
        rank = min(len(periods) - 1, 1)  # the best bound could be the wrong clock's
        earliest = sorted((period.earliest for period in periods), reverse=True)[rank]
        latest = sorted(period.latest for period in periods)[rank]
        for witness in (self._shipments, self._api_server, self._backups):
            other = witness.period(revision)
            is_wanted = witness is self._shipments or latest - earliest > MAX_LEASE_PERIOD_SECONDS
            if is_wanted and other.earliest <= latest and earliest <= other.latest:
                earliest, latest = max(earliest, other.earliest), min(latest, other.latest)
        latest = min(latest, self._read_at)
        return Period(earliest, latest) if earliest <= latest else Period(latest=self._read_at)

    def first_since(self, time: float) -> int:
        """Return the first revision that may have been written after ``time``. Raises UsageError without timestamps."""
        return self._last_by(time) + 1

    def moment(self, time: float) -> Moment:
        """Return the newest revision that was certainly written by ``time``. Raises UsageError if there is none."""
        revision, asked = self._last_by(time), format_time(time)
        if not revision:
            first = min(self.period(at).latest for at in self._dated())
            hint = f"the first dated revision was written by {format_time(first)}; " if first < math.inf else ""
            raise UsageError(
                f"no revision is known to be from before {asked}", hint=f"{hint}use an older source, or a revision"
            )
        last = next((at - 1 for at in self._dated() if at > revision and self.period(at).earliest > time), self._newest)
        note = f"{asked} is taken as revision {revision}, which was written {describe(self.period(revision))}"
        if revision < self._bump <= last + 1 and may_include_bump(self._bump - revision):
            note += (
                "; a restore may have discarded later writes from before that time, which are in the data that it set "
                "aside"
            )
        elif last > revision:
            note += f"; the next {format_count(last - revision, 'revision')} may also be from before that time"
        return Moment(revision, note)

    def _dated(self) -> list[int]:
        """Return the revisions at which a bound changes."""
        witnesses = (*self._nodes, self._api_server, self._backups)
        dated = {revision for witness in witnesses for revision in witness.revisions}
        dated.update(revision + 1 for revision in self._backups.revisions if revision < self._newest)
        dated.update(
            at for revision in self._shipments.revisions for at in (revision, revision + 1) if at < self._newest
        )
        return sorted({self._newest, *dated})

    def _last_by(self, time: float) -> int:
        if not self.has_times:
            raise UsageError(
                "cannot convert the time to a revision: etcd records no times, the data has no Kubernetes timestamps, "
                "and no stored backup is known to be from this data",
                hint="use a revision; `requorum history live --deleted` lists the revision before each deletion",
            )
        chosen = 0
        for revision in self._dated():
            period = self.period(revision)
            if period.earliest > time:
                break  # a later bound that contradicts this one must not win
            if period.latest <= time:
                chosen = revision
        return chosen


def format_time(time: float) -> str:
    """Format a Unix time in UTC."""
    return f"{datetime.datetime.fromtimestamp(time, datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"


def bounds(period: Period) -> tuple[str, str]:
    """Format a period's bounds, rounded outward. An unknown one is empty."""
    earliest = format_time(period.earliest) if math.isfinite(period.earliest) else ""
    return earliest, format_time(math.ceil(period.latest)) if math.isfinite(period.latest) else ""


def describe(period: Period) -> str:
    """Describe a period, as in "between A and B"."""
    return describe_bounds(*bounds(period))


def describe_bounds(earliest: str, latest: str) -> str:
    """Describe the result of :func:`bounds`."""
    if earliest and latest:
        return f"between {earliest} and {latest}"
    return f"after {earliest}" if earliest else f"before {latest}" if latest else "at an unknown time"


def _renewals(catalog: Catalog) -> Iterator[tuple[str, int, float]]:
    """Yield the node, the revision and the time of a sample of Lease renewals."""
    keys = catalog.objects_of(_LEASES).keys() & catalog.history.versions.keys()  # a settled one was not renewed
    for key in sorted(keys, key=lambda key: (-len(catalog.history.versions[key]), key))[:_MAX_LEASES]:
        previous = None
        for version in _sample([item for item in catalog.history.versions[key] if not item.deleted]):
            lease = catalog.document(version) or {}
            time = _parse(text(lease, "spec", "renewTime"))
            # Only a changed time was set by this write. A Lease that was edited or applied keeps its old one.
            if time is not None and previous is not None and time != previous:
                holder = text(lease, "spec", "holderIdentity").partition("_")[0]
                yield text(lease, "metadata", "labels", "kubernetes.io/hostname") or holder, version.revision, time
            previous = time


def _creations(catalog: Catalog) -> Iterator[tuple[int, float]]:
    """Yield the revision and the creationTimestamp of a sample of new objects, including Events."""
    history = catalog.history
    puts = chain(*history.versions.values(), history.settled.load(_sample([*history.settled])))
    created: list[Version] = [item for item in puts if item.version == 1 and catalog.names[item.key]]
    for version in _sample(sorted(created, key=lambda item: item.revision)):
        if (time := _parse(text(catalog.document(version) or {}, "metadata", "creationTimestamp"))) is not None:
            yield version.revision, time


def _in_order(samples: Sequence[tuple[int, float]]) -> list[tuple[int, float]]:
    """Drop both sides of each contradiction, as between API servers whose clocks differ. It is unknown which is right."""
    times = [time for _, time in samples]
    newest_before, oldest_after = accumulate(times, max), [*accumulate(reversed(times), min)][::-1]
    return [
        sample
        for sample, newest, oldest in zip(samples, newest_before, oldest_after, strict=True)
        if newest - LATENCY_SECONDS <= sample[1] <= oldest + LATENCY_SECONDS
    ]


def _sample(items: Sequence[T]) -> list[T]:
    """Return the newest items, and evenly spaced older ones."""
    older, newest = items[: -_MAX_SAMPLES // 2], items[-_MAX_SAMPLES // 2 :]
    return [*older[:: 2 * len(older) // _MAX_SAMPLES + 1], *newest]


def _parse(timestamp: str) -> float | None:
    try:
        moment = datetime.datetime.fromisoformat(timestamp)
    except ValueError:
        return None
    return moment.timestamp() if moment.tzinfo and 2014 <= moment.year <= 9000 else None
