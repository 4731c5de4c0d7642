"""After every step of a long history, each way of reading the stores names the last state of the live timeline.

``REQUORUM_SEED=N`` starts at seed N, and ``REQUORUM_HISTORIES=COUNT`` sets the number of histories.
"""

import hashlib
import itertools
import json
import math
import os
from random import Random

import pytest

from requorum.features.backups.timelines import ownership
from requorum.features.backups.timelines.history import History, read_history

from .stores.sites import Sites
from .stores.world import World, recent

FIRST = int(os.environ.get("REQUORUM_SEED") or 0)
SEEDS = range(FIRST, FIRST + int(os.environ.get("REQUORUM_HISTORIES") or 120))
SHARES, LENGTH = 2, 30
STEPS = {"ship": 8, "back_up": 3, "restore": 3, "roll_back": 2, "wipe": 2, "decide": 2, "prune": 2, "copy": 1}
STEPS |= {"change_key": 1, "move_store": 2, "set_clock": 2}
SITE_STEPS = STEPS | {"move": 3, "drill": 1, "copy_by_script": 2, "use_copy": 3, "settle": 1, "replace_host": 1}
SITE_STEPS |= {"start_old_site": 1}


def state_of(history, latest):
    """Return a backup's ID, the base of the series that continues it, and the last index."""
    span = history.span_after(latest)
    return (latest.id, span.series.base, span.last) if span else (latest.id, latest.id, latest.manifest.index)


def latest_state(history, hosts):
    """Return the state that ``latest`` names on some hosts, or None if the operator must choose."""
    choice = ownership.choose(history, hosts)
    if ownership.other_clusters(history, hosts):
        return None
    return choice.latest and state_of(choice.history, choice.latest)


def check(world, stores, read):
    """``backup list``, ``verify``, ``copy`` and ``prune`` read every manifest. The other commands read only a few."""
    clusters = [cluster for cluster in world.accepted if any(store in cluster.stored for store in stores)]
    if not clusters:
        return
    whole = [store.listing() for store in stores]
    known = set.intersection(*(world.unrecorded[store] for store in stores)), world.clock()
    few = [*map(recent, whole)]
    is_partial = any(len(part.loaded) < len(full.loaded) for part, full in zip(few, whole, strict=True))
    history, partial = read_history(whole, *known), read_history(few, *known) if is_partial else None
    for site in world.viewpoints():
        hosts = None if site is None else world.hosts(site)
        state = read(history, hosts)
        assert not partial or read(partial, hosts) == state, "the commands disagree"
        if state is None:
            assert world.may_be_undecided(stores), "latest names nothing, although no copy has stored a write"
            continue
        backup, base, last = state
        if world.may_name_copy(world.origins[backup], site, stores):
            continue
        assert world.origins[backup] is world.origins[base] is clusters[-1], (
            f"latest is not on the live timeline (site {site})"
        )
        assert last >= max(clusters[-1].stored.get(store, 0) for store in stores), "latest lacks shipped writes"


def failure_of(seed, read=latest_state, weights=STEPS):
    rng = Random(seed)
    world, steps = Sites(rng), rng.choices([*weights], [*weights.values()], k=LENGTH)
    for count, step in enumerate(steps, 1):
        try:
            world.now += rng.choice([1, 60, 7200, 100_000])
            world.write()
            world.unrecorded.pop(world.offsite, None)
            getattr(world, step)()
            check(world, world.present, read)
            if world.offsite in world.unrecorded:  # it was just brought up to date
                check(world, [world.offsite], read)
        except (AssertionError, pytest.fail.Exception) as err:
            return f"seed {seed}: {str(err).splitlines()[0]}, after {' '.join(steps[:count])}"
    return ""


@pytest.mark.slow
@pytest.mark.parametrize("share", range(SHARES))
def test_latest_survives_moves_drills_and_failbacks(share):
    assert [*filter(None, (failure_of(seed, weights=SITE_STEPS) for seed in SEEDS[share::SHARES]))] == []


@pytest.mark.parametrize("by_address", [False, True])
def test_addresses_and_dates_alone_are_not_enough(by_address):
    def guess(history, hosts):
        owned = [it for it in history.backups if by_address and hosts and hosts.same_cluster(it.manifest.identity)]
        return state_of(history, (owned or history.backups)[0])

    assert any("not on the live timeline" in failure_of(seed, guess, SITE_STEPS) for seed in range(20))


@pytest.mark.slow
@pytest.mark.parametrize("share", range(SHARES))
def test_latest_has_every_shipped_write_of_the_live_timeline(share):
    assert [*filter(None, map(failure_of, SEEDS[share::SHARES]))] == []


@pytest.mark.parametrize("seed", [700028, 700206, 700732, 700925, 1001536, 1002624, 1004563])
def test_rare_histories(seed):
    assert failure_of(seed) == ""


RARE_ON_SITES = (20, 42, 65, 74, 421, 461, 10064, 10338, 2000852, 2001769, 2002702, 2102801, 2103577, 2104262, 2104747)
RARE_ON_SITES += (3000371, 3001595, 3102035, 3102162, 3200551, 3204581, 3204872, 3204905, 3206467, 3204287)
RARE_ON_SITES += (3300189, 3302059, 3401606, 3406476, 3500738, 3503551, 3504242, 3505516, 3508617)
RARE_ON_SITES += (3601545,)


@pytest.mark.parametrize("seed", RARE_ON_SITES)
def test_rare_histories_on_several_sites(seed):
    assert failure_of(seed, weights=SITE_STEPS) == ""


def test_dates_and_revisions_alone_are_not_enough():
    def without_records(history, hosts):
        return latest_state(History(history.copies, history.spans, (), math.inf), hosts)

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
