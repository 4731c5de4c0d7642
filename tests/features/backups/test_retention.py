"""Tests for the order of backups and for what a policy keeps, with right and wrong clocks."""

import datetime
import itertools
import os
import random

import pytest

from requorum.base.serialization.times import timestamp
from requorum.features.backups import due, retention
from requorum.inventory.backups import Retention
from tests.features.backups.stored import DAY, NOW, history_of, in_memory, manifest

SEED = int(os.environ.get("REQUORUM_SEED", "0"))


def kept(copies, keep, now=NOW):
    return retention.decide(history_of(copies, now).backups, keep, now).kept


def names(copies):
    return {copy.entry.id for copy in copies}


def daily(ages):
    return [in_memory(manifest(age)) for age in ages]


def cases(count=150):
    """Yield a generator, a policy, and the true ages of some backups, newest first."""
    for case in range(count):
        rng = random.Random(f"{SEED}-{case}")
        rules = rng.sample(["last", "hourly", "daily", "weekly", "monthly", "yearly", "within"], rng.randint(1, 3))
        keep = Retention(**{rule: rng.randint(1, 6) * (10 * DAY if rule == "within" else 1) for rule in rules})
        yield rng, keep, list(itertools.accumulate(rng.choices([0.125, 0.5, 1, 9], k=rng.randint(1, 30))))


def test_interim_bases_displace_no_backup_and_only_the_newest_stays():
    for _, keep, ages in cases(30):
        regular, interim = daily(ages), [in_memory(manifest(age - 0.05, interim=True)) for age in ages]
        assert kept(regular + interim, keep).keys() == kept(regular, keep).keys() | names(interim[:1])
        assert kept(regular + interim[1:], keep) == kept(regular, keep)
        assert kept(interim, keep).keys() == names(interim[:1])


@pytest.mark.parametrize("interim", [False, True])
def test_a_scheduled_backup_is_still_due_after_an_interim_base(interim):
    backups = history_of([in_memory(manifest(0.1, interim=interim))], NOW).backups
    assert (due.covering(backups, manifest(0), DAY, NOW, verified=True) is None) == interim


def test_a_healthy_store_follows_the_documented_rules():
    periods = {
        "hourly": lambda d: (d.date(), d.hour),
        "yearly": lambda d: d.year,
        "daily": lambda d: d.date(),
        "weekly": lambda d: d.isocalendar()[:2],
        "monthly": lambda d: (d.year, d.month),
    }
    for rng, keep, ages in cases():
        dates = {manifest(age).id: datetime.datetime.fromisoformat(manifest(age).time) for age in ages}
        expected = {*list(dates)[: keep.last]}
        expected |= {manifest(age).id for age in ages if (age - ages[0]) * DAY < keep.within}
        for rule, period in periods.items():
            groups = itertools.groupby(dates.items(), lambda item, period=period: period(item[1]))
            expected.update([*(next(group)[0] for _, group in groups), min(dates)][: getattr(keep, rule)])
        copies = daily(rng.sample(ages, len(ages)))
        assert {*kept(copies, keep)} == expected
        assert {*kept([copy for copy in copies if copy.entry.id in expected], keep)} == expected
        copied = [in_memory(copy.manifest, stored=rng.random() / 100) for copy in copies]
        assert {*kept(copied, keep)} == expected


def test_bad_backups_never_push_out_good_ones():
    for rng, keep, ages in cases():
        copies = [in_memory(manifest(age), rng.choice(["verified", "unverified", "damaged"])) for age in ages]
        verified = [copy for copy in copies if copy.verified]
        usable = [copy for copy in copies if not copy.problem]
        assert names(verified[:1]) <= {*kept(verified, keep)} <= {*kept(usable, keep)} <= {*kept(copies, keep)}


def test_this_machines_clock_never_deletes_more():
    for rng, keep, ages in cases():
        now = NOW + rng.choice([-9999, -20, -2, 2, 9999]) * DAY
        assert {*kept(daily(ages), keep)} <= {*kept(daily(ages), keep, now)}


@pytest.mark.parametrize("store_clock", ["right", "the writer's", "copied"])
def test_wrong_writer_clocks_neither_reorder_nor_delete_the_newest(store_clock):
    for rng, keep, ages in cases():
        offset, copies = rng.choice([-4000, -3, 3, 4000]), []
        for age in ages:
            dated = age + rng.choice([0, offset])
            stored = {"right": age, "the writer's": dated, "copied": rng.random() / 100}[store_clock]
            copies.append(in_memory(manifest(dated, manifest(age).revision), stored=stored))
        now = NOW - rng.choice([0, offset]) * DAY
        assert [b.copies[0] for b in history_of(rng.sample(copies, len(copies)), now).backups] == copies
        assert names(copies[: keep.last or 1]) <= {*kept(copies, keep, now)}


@pytest.mark.parametrize("stored", [0, -365])
def test_a_jump_forward_does_not_expire_the_window(stored):
    before = daily(range(1, 12))
    jumped = in_memory(manifest(-365, manifest(0).revision), stored=stored)
    assert {*kept([jumped, *before], Retention(within=7 * DAY), NOW + 365 * DAY)} == names([jumped, *before[:7]])


def test_weeks_start_on_monday_and_span_the_new_year():
    days = ("2021-01-04", "2021-01-03", "2020-12-28", "2020-12-27", "2020-12-26")
    copies = daily((NOW - timestamp(f"{day}T12:00Z")) / DAY for day in days)
    assert [name[:8] for name in kept(copies, Retention(weekly=3))] == ["20210104", "20210103", "20201227"]


def test_a_wiped_cluster_never_pushes_out_the_real_backups():
    real = [in_memory(manifest(40 - day, 100 + day)) for day in range(3)]
    copies = list(real)
    for day in range(30):
        copies.append(in_memory(manifest(30 - day, 1 + 10 * day)))
        if day == 0:
            assert history_of(copies).resolve("latest") == (real[-1],)
            assert history_of(copies).doubts(history_of(copies).backups)
        survivors = kept(copies, Retention(last=2))
        copies = [copy for copy in copies if copy.entry.id in survivors]
    assert copies[:3] == real
    assert len(copies) == 6


def test_latest_follows_an_accepted_reset_even_if_its_first_backup_was_not_read():
    since = manifest(5).time
    copies = [in_memory(manifest(1, 30)), in_memory(manifest(2, 20, reset_time=since)), in_memory(manifest(9, 900))]
    assert [backup.copies[0] for backup in history_of(copies).backups] == copies


def test_the_last_backup_before_most_keys_vanished_is_kept():
    copies = [in_memory(manifest(age, keys=3 if age < 4 else 500)) for age in range(7)]
    assert {*kept(copies, Retention(last=1))} == names([copies[0], copies[4]])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param((2, 2, 900), (1, 1, 500), id="restored without a bump"),
        pytest.param((2, 0, 900), (1, 0.001, 500), id="and then copied"),
        pytest.param((-50, 2, 900), (1, 1, 500), id="old writer ahead"),
        pytest.param((-50, -50, 900), (1, 1, 10**9), id="old writer and store ahead"),
        pytest.param((2, 2, 900), (999, 1, 10**9), id="new writer behind"),
    ],
)
def test_latest_is_from_after_a_rebuild(old, new):
    copies = [
        in_memory(manifest(age, revision, cluster_id=cluster_id), stored=stored)
        for (age, stored, revision), cluster_id in ((old, "c1"), (new, "c2"))
    ]
    assert history_of(copies).resolve("latest") == (copies[1],)
