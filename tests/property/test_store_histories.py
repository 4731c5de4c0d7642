"""After every step of a long history, each way of reading the stores names the last state of the live timeline.

``REQUORUM_SEED=N`` starts at seed N, and ``REQUORUM_HISTORIES=COUNT`` sets the number of histories.
"""

import hashlib
import itertools
import json
import os
from dataclasses import replace
from random import Random

import pytest

from requorum.backups.timelines.history import read_history

from .stores.world import World, recent

FIRST = int(os.environ.get("REQUORUM_SEED") or 0)
SEEDS = range(FIRST, FIRST + int(os.environ.get("REQUORUM_HISTORIES") or 120))
SHARES, LENGTH = 2, 30
STEPS = {"ship": 8, "back_up": 3, "restore": 3, "roll_back": 2, "wipe": 2, "decide": 2, "prune": 2, "copy": 1}
STEPS |= {"change_key": 1, "move_store": 2, "set_clock": 2}


def latest_state(listings, rolled_back, now):
    """Return the latest backup's ID, the base of the series that continues it, and the last index."""
    history = read_history(listings, rolled_back, now)
    latest, span = history.latest, history.span_after(history.latest)
    return (latest.id, span.series.base, span.last) if span else (latest.id, latest.id, latest.manifest.index)


def check(world, stores, read):
    """``backup list``, ``verify``, ``copy`` and ``prune`` read every manifest. The other commands read only a few."""
    clusters = [cluster for cluster in world.accepted if any(store in cluster.stored for store in stores)]
    if not clusters:
        return
    whole = [store.listing() for store in stores]
    known = set.intersection(*(world.unrecorded[store] for store in stores)), world.clock()
    backup, base, last = state = read(whole, *known)
    few = [*map(recent, whole)]
    if any(len(part.loaded) < len(full.loaded) for part, full in zip(few, whole, strict=True)):
        assert read(few, *known) == state, "the commands disagree"
    assert world.origins[backup] is world.origins[base] is clusters[-1], "latest is not on the live timeline"
    assert last >= max(clusters[-1].stored.get(store, 0) for store in stores), "latest lacks shipped writes"


def failure_of(seed, read=latest_state):
    rng = Random(seed)
    world, steps = World(rng), rng.choices([*STEPS], [*STEPS.values()], k=LENGTH)
    for count, step in enumerate(steps, 1):
        try:
            world.now += rng.choice([1, 60, 7200, 100_000])
            world.write()
            world.unrecorded.pop(world.offsite, None)
            getattr(world, step)()
            check(world, world.present, read)
            if world.offsite in world.unrecorded:  # it was just brought up to date
                check(world, [world.offsite], read)
        except AssertionError as err:
            return f"seed {seed}: {str(err).splitlines()[0]}, after {' '.join(steps[:count])}"
    return ""


@pytest.mark.slow
@pytest.mark.parametrize("share", range(SHARES))
def test_latest_has_every_shipped_write_of_the_live_timeline(share):
    assert [*filter(None, map(failure_of, SEEDS[share::SHARES]))] == []


@pytest.mark.parametrize("seed", [700028, 700206, 700732, 700925, 1001536, 1002624, 1004563])
def test_rare_histories(seed):
    assert failure_of(seed) == ""


def test_dates_and_revisions_alone_are_not_enough():
    def without_records(listings, *known):
        return latest_state([replace(listing, records=[]) for listing in listings], *known)

    assert any(failure_of(seed, without_records) for seed in range(20))


def test_a_record_with_any_field_changed_is_read_or_reported():
    world = World(Random(1))
    world.restore()
    world.back_up()
    store = world.stores[0]
    original = next(it for it in store.listing().records if it.record.cause == "restore")
    store.delete(original.key)
    fields, problems = json.loads(original.raw), 0
    for name, value in itertools.product(fields, (None, -1, 2**70, "", "\x1b[2J", [], [0], ["a0"], {"index": "x"})):
        raw = json.dumps(fields | {name: value}).encode()
        key = f"{original.key.rsplit('.', 2)[0]}.{hashlib.sha256(raw).hexdigest()[:16]}.json"
        store.put(key, [raw])
        history = read_history([store.listing()])
        assert all(text.isprintable() for text in history.doubts(history.backups))
        assert history.latest
        problems += bool(history.problems)
        store.delete(key)
    assert problems
