"""Pressing Enter at a question about a risk ends the command, and changes nothing."""

import shutil

import pytest
import yaml

from .terminal import dialogue
from .test_safety_checks import corrupt_all_wals, truncate_last_entry

pytestmark = pytest.mark.slow


def assert_declined(requorum, cluster, words, question):
    before = cluster.disks(), cluster.configs()
    code, screen = dialogue(requorum, ["--log-json", *words], (question, ""))
    assert (code, '"not-confirmed"' in screen) == (4, True), screen
    assert (cluster.disks(), cluster.configs()) == before
    assert not requorum.journal()
    return screen


def test_saved_plan_with_weaker_guarantees_is_declined(requorum, three):
    corrupt_all_wals(three)
    saved = requorum.state / "plan.json"
    source = requorum.json("plan", "-i", three.inventory, "--save", saved)["source"]["member"]
    for member in three.members:
        if member.name != source:
            truncate_last_entry(member)
    assert "weaker" in assert_declined(requorum, three, ["recover", "--plan", saved], ") to continue")


def test_unlisted_voter_is_not_assumed_to_be_powered_off(requorum, three):
    inventory = yaml.safe_load(three.inventory.read_text())
    del inventory["hosts"]["m2"], inventory["hosts"]["m3"]
    three.inventory.write_text(yaml.safe_dump(inventory))
    screen = assert_declined(requorum, three, ["on-call", "-i", three.inventory], "will stay off?")
    assert "is not listed" in screen


def test_on_call_rebuilds_nothing_without_a_disk_or_a_backup(requorum, one):
    shutil.rmtree(one.data)
    code, screen = dialogue(requorum, ["on-call", "-i", one.inventory], ("newest backup", ""))
    assert (code, "--snapshot FILE" in screen) == (6, True), screen
    assert (one.data.exists(), requorum.journal()) == (False, "")
