"""The field campaign's choice of cases, its options and its report."""

import itertools

import pytest
from click.testing import CliRunner

from lab.field import draw
from lab.field.installers import LAYOUTS
from tests.damage import campaign

from .cases import select
from .operator import printed_commands
from .report import FieldReport


def test_every_wrapper_is_drawn_with_every_kind_of_settings():
    drawn = {(layout.wrapper, layout.settings) for layout in map(draw.random_layout, range(1000))}
    assert drawn == set(itertools.product(draw.TRAITS["wrapper"], draw.TRAITS["settings"]))


@pytest.mark.parametrize("installers", [(), ("all",)])
def test_printed_options_replay_a_case(installers):
    for case in select(7, 30, installers, (), ""):
        given = campaign.main.make_context("campaign", case.replay.split()).params
        options = [given[name] for name in ("max_cases", "layouts", "versions", "damage_kind")]
        assert [*select(int(given["seed"]), *options)] == [case]


def test_each_installer_that_can_survive_the_damage_runs_once():
    assert [case.installer for case in select(0, 0, ["all"], (), "")] == [*LAYOUTS]
    assert [case.installer for case in select(0, 0, ["all"], (), "all-disks")] == ["kubekey3", "kubekey4", "rke1"]
    assert not [*select(0, 5, ["hard-way"], (), "majority")]


@pytest.mark.parametrize("count", ["false_alarms", "dead_ends", "writes_lost", "other_failures"])
def test_every_count_fails_the_campaign(count):
    total, one = FieldReport(cases=1), FieldReport(cases=1)
    assert not total.failed
    one.fail(count, "--seed 1", "why")
    total.add(one)
    assert (total.failed, getattr(total, count)) == (True, 1)


@pytest.mark.parametrize("words", ["--layout rpm", "--field --salvage", "--field --seed 1.2", "--field --layout x"])
def test_invalid_options_are_rejected(words):
    assert CliRunner().invoke(campaign.main, words.split()).exit_code == 2


def test_operator_runs_only_complete_commands_from_the_error():
    screen = (
        "run `requorum fence`\nerror: no\nhint: run `requorum recover --etcd-dir DIR`, or `requorum check --hosts a`"
    )
    assert printed_commands(screen) == [("check", "--hosts", "a")]
