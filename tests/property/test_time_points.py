"""On one timeline, a time gives no later write, and neither a later time nor more evidence gives older data."""

import json
from bisect import bisect_right
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from requorum.base.errors import UsageError
from requorum.base.serialization.times import format_time
from requorum.features.backups.archive import layout, shipments
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines import points
from requorum.features.objects import times
from requorum.features.objects.catalog import Catalog
from requorum.features.objects.history.model import History
from tests.features.backups import stored

START, SECONDS = 1_700_000_000, 600


def shipment(first, last, began, read):
    anchor = shipments.Anchor(index=last, term=2, request_id="")
    return shipments.Header(
        timeline="",
        etcd_minor="3.5",
        first=first,
        last=last,
        complete_at=began,
        revision=last,
        read_at=read,
        anchor=anchor,
    )


def backup(index, taken, cluster_id="c1"):
    manifest = stored.manifest((stored.NOW - taken) / stored.DAY, index, cluster_id=cluster_id)
    return Backup(manifest=manifest, copies=(stored.in_memory(manifest),), taken=taken // 1, stored=taken + 4)


def objects_of(groups, name="a", cluster_id="c1"):
    """Return the headers by object. Each group of shipments is merged into one."""
    found = {}
    for group in groups:
        piece, end = shipments.piece_of(layout.Series(name, cluster_id, "demo"), group[0]), group[-1]
        found[replace(piece, last=end.last, until=end.complete_at // 1, modified=end.read_at)] = group
    return found


def finder(objects, backups, rolled_back=()):
    """Return a function from a time to an entry, or to 0."""
    periods = []
    for span in layout.spans_of(objects):
        ours = [it for it in backups if it.manifest.cluster_id == span.series.cluster_id]
        if bases := tuple(it for it in ours if span.first - 1 <= it.manifest.index <= span.last):
            periods.append(layout.Period(span, bases))

    def find(time):
        point = points.at_time(periods, backups, time, objects.__getitem__, rolled_back)
        return point.index if point else 0

    return find


def draw(rng):
    """Return when each entry was written, the objects of one to three archivers that stall, and some backups."""
    written = [0, *sorted(START + rng.uniform(0, SECONDS) for _ in range(rng.choice((10, 80))))]
    objects = {}
    for _ in range(rng.randint(1, 3)):
        now, last, groups, end = START, 0, [[]], START + rng.uniform(100, SECONDS)
        while now < end:
            read = now + rng.choice((0.1, 2, 40))
            index = bisect_right(written, rng.uniform(now, read))
            groups += [[]] if groups[-1] and rng.random() < 0.6 else []
            groups[-1].append(shipment(last + 1, index, now, read))
            now, last = read + rng.choice((5, 30, 150)), index
        objects |= objects_of(groups, rng.choice("aab"))
    taken = sorted(START + rng.uniform(0, SECONDS) for _ in range(3))
    return written, objects, [backup(bisect_right(written, time + 2), time) for time in (START, *taken)]


def check(rng, written, with_less, with_more):
    asked = sorted(START + rng.uniform(0, SECONDS + 60) for _ in range(20))
    less, more = [*map(with_less, asked)], [*map(with_more, asked)]
    assert (less, more) == (sorted(less), sorted(more))
    for time, low, high in zip(asked, less, more, strict=True):
        assert low <= high <= bisect_right(written, time)


@pytest.mark.parametrize("seed", range(4))
def test_the_stores_alone(seed):
    rng = Random(seed)
    for _ in range(25):
        written, objects, backups = draw(rng)
        with_holes = {piece: group for piece, group in objects.items() if rng.random() < 0.8}
        check(rng, written, finder(with_holes, [it for it in backups if rng.random() < 0.7]), finder(objects, backups))


def catalog_of(rng, written, nodes, skew=0):
    """Return a history in which each entry renews a Lease or creates an object."""
    versions = {}
    for revision, time in enumerate(written[1:], 2):
        stamp, name = format_time(time + skew), f"n{rng.randrange(nodes or 1)}"
        key, spec = f"/registry/leases/ns/{name}", {"holderIdentity": name, "renewTime": stamp}
        body = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name}, "spec": spec}
        if not nodes or rng.random() < 0.3:
            key, metadata = f"/registry/configmaps/ns/c{revision}", {"name": f"c{revision}", "creationTimestamp": stamp}
            body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}
        puts, value = versions.setdefault(key.encode(), []), json.dumps(body).encode()
        puts.append(
            SimpleNamespace(key=key.encode(), revision=revision, version=len(puts) + 1, deleted=False, value=value)
        )
    whole = ((1, len(written)),)
    return Catalog(History(versions, len(written), 0, whole, whole, {}, frozenset(), 0, 0, ()))


def dater(catalog, marks):
    shipped, backups = ([(it.index, it.began, it.read) for it in marks if it.shipped is kind] for kind in (True, False))
    clock = times.Clock(catalog, shipped=shipped, backups=backups)

    def date(time):
        try:
            return clock.moment(time).revision
        except UsageError:
            return 0

    return date


@pytest.mark.parametrize("nodes", range(4))
def test_timestamps_and_the_stores_together(nodes):
    rng = Random(nodes)
    for _ in range(10):
        written, objects, backups = draw(rng)
        catalog = catalog_of(rng, written, nodes)
        marks = [points.mark_of_shipment(header) for group in objects.values() for header in group]
        marks += map(points.mark_of_backup, backups)
        for less in (dater(catalog, []), dater(catalog, marks[::2]), finder(objects, backups)):
            check(rng, written, less, dater(catalog, marks))


def test_a_slow_clock_does_not_overrule_the_shipments():
    written = [0, *range(START, START + 120)]
    marks = [points.mark_of_shipment(shipment(1, at + 2, START + at, START + at)) for at in (0, 60, 119)]
    assert dater(catalog_of(Random(1), written, 1, skew=-30), marks)(START + 70) == 62


def shipped(*rows):
    return [[shipment(first, last, START + time, START + time + 1)] for first, last, time in rows]


def test_a_clock_that_was_set_back_lets_no_later_write_in():
    find = finder(objects_of(shipped((1, 10, 10), (11, 20, 100), (21, 30, 50), (31, 40, 140))), [backup(5, START)])
    assert [find(START + time) for time in (60, 110, 150)] == [10, 20, 40]


def test_a_time_selects_its_timeline():
    backups = [backup(5, START), backup(2, START + 100, "c2")]
    objects = objects_of(shipped((1, 50, 20))) | objects_of(shipped((1, 8, 120), (9, 9, 150)), "b", "c2")
    asked = [START + time for time in (60, 130, 200, 400)]
    assert [*map(finder(objects, backups), asked)] == [50, 8, 9, 9]
    assert [*map(finder(objects, backups, rolled_back=[0xC2]), asked)] == [50, 8, 50, 50]
    assert [*map(finder(objects | objects_of(shipped((51, 60, 300))), backups), asked)] == [50, 8, 50, 60]
