"""Date revisions from the timestamps that Kubernetes writes into its objects, and from shipments and backups.

A write cannot be older than a timestamp that it sets, and reaches etcd within ``LATENCY_SECONDS`` of it. Each such
write therefore bounds the times of all revisions before and after it.

Invariant: if at least two nodes renew Leases, every bound from Leases is confirmed by two of them. One wrong clock then
widens a period, but does not falsify it.
"""

import datetime
import math
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import accumulate, chain
from typing import NamedTuple, TypeVar

from requorum.base.errors import UsageError
from requorum.base.messages.phrases import format_count
from requorum.base.serialization.times import format_time
from requorum.etcd.spans import covers
from requorum.features.backups.archive.bounds import Bounds, Sample
from requorum.features.objects.catalog import Catalog
from requorum.features.objects.history.model import Version
from requorum.survey.evidence.revision_bumps import may_include_bump
from requorum.survey.kubernetes.fields import text

LATENCY_SECONDS = 3.0
"""This includes the second that a creationTimestamp is rounded down by."""
MAX_LEASE_PERIOD_SECONDS = 120.0
"""If the Leases leave a longer period open, the creation times of objects narrow it."""
_LEASES = ("coordination.k8s.io", "leases")
_MAX_LEASES, _MAX_SAMPLES = 16, 1000
T = TypeVar("T")


class Period(NamedTuple):
    """The Unix times between which a revision was written. An unknown bound is infinite."""

    earliest: float = -math.inf
    latest: float = math.inf


_UNKNOWN = Period()


@dataclass(frozen=True)
class Moment:
    """The revision that was chosen for a time, and a sentence on how certain that is.

    - ``current``: a period in which it was, at some point, the cluster's newest revision.
    - ``cluster_id``, ``index``: the cluster, and its entry with that revision. Each is 0 if it is unknown.
    - ``enclosed``: whether the data goes on past the time, so that another copy of it could add nothing.
    """

    revision: int
    note: str
    current: Period = _UNKNOWN
    cluster_id: int = 0
    index: int = 0
    enclosed: bool = False

    def is_after(self, other: "Moment") -> bool:
        """Return whether this state is later than ``other``, which may be from another timeline.

        The times decide. If they overlap, both states are taken to be from one timeline, where positions do.
        """
        if self.current.earliest > other.current.latest or self.current.latest < other.current.earliest:
            return self.current.latest > other.current.latest
        if self.cluster_id == other.cluster_id and 0 < self.index <= other.index:
            return False  # the revision in a shipment's header can lag behind its entries
        return self.revision > other.revision


class _Witness:
    """The bounds that one clock gives. ``samples`` has revisions, each with the timestamp that its write set."""

    def __init__(self, samples: Iterable[tuple[int, float]]) -> None:
        ordered = sorted(samples)
        self.revisions, self._times = [revision for revision, _ in ordered], [time for _, time in ordered]

    def period(self, revision: int) -> Period:
        before, after = bisect_right(self.revisions, revision), bisect_left(self.revisions, revision)
        return Period(
            self._times[before - 1] if before else -math.inf,
            self._times[after] + LATENCY_SECONDS if after < len(self._times) else math.inf,
        )

    def is_behind(self, shipments: Bounds) -> bool:
        """Return whether a write is dated before a shipment that lacks it."""
        return any(self.period(revision).latest < shipments.earliest(revision) for revision in self.revisions)


class Clock:
    """The times of a history's revisions. ``read_at`` is a time by which the newest one had been written.

    ``shipped`` and ``backups`` are the samples of this timeline's WAL archive and backups. ``list_backups`` supplies
    the latter if no Lease is renewed, for a caller that would not otherwise ask the stores.

    Invariant: if no clock is wrong, another sample never widens a period.
    """

    def __init__(
        self,
        catalog: Catalog,
        read_at: float = math.inf,
        list_backups: Callable[[], Iterable[Sample]] = tuple,
        shipped: Iterable[Sample] = (),
        backups: Sequence[Sample] = (),
    ) -> None:
        self._history, self._shipments = catalog.history, Bounds(shipped)
        self._newest, self._bump, self._read_at = catalog.history.revision, catalog.history.bump, read_at
        renewals: dict[str, list[tuple[int, float]]] = {}
        for node, revision, time in _renewals(catalog):
            renewals.setdefault(node, []).append((revision, time))
        self._nodes = [_Witness(samples) for samples in renewals.values()]
        self._api_server = _Witness(_in_order([*_creations(catalog)]))
        # A slow clock that no second node corrects would let later writes in.
        if len(self._nodes) == 1 and self._nodes[0].is_behind(self._shipments):
            self._nodes = []
        if self._api_server.is_behind(self._shipments):
            self._api_server = _Witness(())
        self._backups = Bounds(backups if backups or self._nodes else list_backups())
        self.period = cache(self._period)

    @property
    def has_times(self) -> bool:
        """Whether the data has any usable timestamp."""
        return bool(self._nodes or self._api_server.revisions or self._backups.positions or self._shipments.positions)

    def _period(self, revision: int) -> Period:
        periods = [node.period(revision) for node in self._nodes] or [Period()]
        rank = min(len(periods) - 1, 1)  # the best bound could be the wrong clock's
        leases = Period(
            sorted((period.earliest for period in periods), reverse=True)[rank],
            sorted(period.latest for period in periods)[rank],
        )
        is_wide = leases.latest - leases.earliest > MAX_LEASE_PERIOD_SECONDS
        created = self._api_server.period(revision) if is_wide else Period()
        # The best-checked clocks come first. A period that contradicts them is ignored.
        earliest, latest = self._shipments.earliest(revision), self._shipments.latest(revision)
        for other in (leases, created, Period(self._backups.earliest(revision), self._backups.latest(revision))):
            if max(earliest, other.earliest) <= min(latest, other.latest):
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
        history, current = self._history, self.period(revision)
        if (unchanged_until := self.period(revision + 1).earliest) <= time:
            current = Period(max(current.earliest, unchanged_until), max(current.latest, unchanged_until))
        enclosed = last < self._newest and self._bump <= revision and covers(history.known, revision + 1, last + 1)
        return Moment(revision, note, current, history.cluster_id, history.index_of(revision), enclosed)

    def _dated(self) -> list[int]:
        """Return the revisions at which a bound changes."""
        dated = {revision for witness in (*self._nodes, self._api_server) for revision in witness.revisions}
        sampled = (*self._shipments.positions, *self._backups.positions)
        dated.update(at for revision in sampled for at in (revision, revision + 1) if at < self._newest)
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
        previous, versions = None, catalog.history.versions[key]
        puts = array("I", (position for position, item in enumerate(versions) if not item.deleted))
        for version in (versions[position] for position in _sample(puts)):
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
