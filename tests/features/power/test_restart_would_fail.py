"""Members that serve now but would not start again: shutdown refuses, check warns, and replace accepts them."""

from dataclasses import replace

import pytest

from requorum.base.errors import Refused
from requorum.features.power.plans import shutdown
from requorum.operations.health import check
from requorum.plans.choices import NO_EXCLUSIONS
from requorum.plans.replace import replace_plan
from requorum.verdict.decide import decide
from tests.helpers.evidence import alive, db, log, member, peers, sound, survey


def serving(disk, number):
    return replace(disk, live=replace(alive(number), members=peers(1, 2, 3)))


def cluster(third):
    return survey(serving(sound(1), 1), serving(sound(2), 2), third)


def objections(surveyed):
    return [reason.key for reason in shutdown.find_risks(surveyed, decide(surveyed), NO_EXCLUSIONS)]


def plan_replacement(surveyed):
    return replace_plan(surveyed, decide(surveyed), "m3", run="r1", bin_dir="/opt")


INTACT = serving(sound(3), 3)
DAMAGED_WAL = serving(member(3, db(90), log(3, 100, hole=50)), 3)


def test_shutdown_has_no_objection_to_intact_members():
    assert objections(cluster(INTACT)) == []


def test_shutdown_objects_to_a_damaged_wal():
    assert ("restart-would-fail", "m3") in objections(cluster(DAMAGED_WAL))


def test_shutdown_objects_to_a_stale_peer_url():
    moved = replace(INTACT, config=replace(INTACT.config, peer_urls=("http://127.0.0.1:2380",)))
    assert ("peer-url-changed", "m3") in objections(cluster(moved))


def test_shutdown_warns_of_a_configuration_that_changed_since_the_start():
    changed = replace(INTACT, live=replace(INTACT.live, next_at="http://127.0.0.1:2379"))
    assert [reason.key for reason in shutdown.pending_changes(cluster(changed))] == [("config-changed", "m3")]


def test_check_warns_of_a_damaged_wal():
    surveyed = cluster(DAMAGED_WAL)
    findings = check.evaluate(surveyed, decide(surveyed), None, "").findings
    assert [finding.subject for finding in findings if finding.code == "restart-would-fail"] == ["m3"]


def test_serving_member_is_replaced_only_with_a_damaged_wal():
    assert plan_replacement(cluster(DAMAGED_WAL)).replaces == 3
    with pytest.raises(Refused) as caught:
        plan_replacement(cluster(INTACT))
    assert caught.value.code == "member-healthy"
