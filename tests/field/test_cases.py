"""The field campaign's choice of cases, its options and its report."""

import itertools
from dataclasses import replace

import pytest
from click.testing import CliRunner

from lab.field import draw
from lab.field.faults import FAULTS
from lab.field.installers import LAYOUTS
from tests.damage import campaign

from . import causes
from .cases import random_case, select
from .operator import host_commands, printed_commands
from .report import FieldReport


@pytest.mark.slow
def test_every_wrapper_is_drawn_with_every_kind_of_settings():
    drawn = {(layout.wrapper, layout.settings) for layout in map(draw.random_layout, range(1000))}
    assert drawn == set(itertools.product(draw.TRAITS["wrapper"], draw.TRAITS["settings"]))


@pytest.mark.parametrize("installers", [(), ("all",)])
def test_printed_options_replay_a_case(installers):
    for case in select(7, 30, installers, (), ""):
        given = campaign.main.make_context("campaign", case.replay.split()).params
        options = [given[name] for name in ("max_cases", "layouts", "versions", "damage_kind", "host_fault")]
        assert [*select(int(given["seed"]), *options)] == [case]


@pytest.mark.slow
def test_half_of_the_cases_draw_a_host_fault_and_keep_their_other_traits():
    cases = [*select(0, 1000, (), (), "")]
    assert {case.fault for case in cases} == {"", *FAULTS} == {"", *causes.FAULT_CODES}
    assert 450 < sum(case == random_case(case.seed) for case in cases) < 550
    for case in cases:
        plain = random_case(case.seed)
        assert replace(case.layout, second_address=False, named_peers=False) == plain.layout
        assert case.damage in (plain.damage, "none")


@pytest.mark.parametrize(
    ("cause", "is_true"),
    [
        ({"code": "disk-full", "subject": "etcd2"}, True),
        ({"code": "disk-full", "subject": "node2"}, True),
        ({"code": "disk-full", "subject": "node1"}, False),
        ({"code": "disk-full", "subject": "etcd1, etcd2"}, False),
        ({"code": "no-inodes", "subject": "etcd2"}, False),
        ({"code": "unknown", "subject": ""}, False),
        (None, False),
    ],
)
def test_cause_must_name_the_fault_and_its_host(cause, is_true):
    why = causes.why_wrong(cause, {"node2": {"disk-full"}}, {"etcd1": "node1", "etcd2": "node2"})
    assert (not why) == is_true


def test_operator_runs_a_fix_on_the_hosts_that_it_names():
    fix = "On node1 and node3, run `a`, then `b on node2`; on node2, run `c`; then run `requorum survey`"
    assert host_commands(fix, ["node1", "node2", "node3"]) == [
        *(("node1", "a"), ("node3", "a"), ("node1", "b on node2"), ("node3", "b on node2"), ("node2", "c")),
        ("", "requorum survey"),
    ]


def test_each_installer_that_can_survive_the_damage_runs_once():
    assert [case.installer for case in select(0, 0, ["all"], (), "")] == [*LAYOUTS]
    assert [case.installer for case in select(0, 0, ["all"], (), "all-disks")] == ["kubekey3", "kubekey4", "rke1"]
    assert not [*select(0, 5, ["hard-way"], (), "majority")]


@pytest.mark.parametrize("count", ["false_alarms", "wrong_causes", "dead_ends", "writes_lost", "other_failures"])
def test_every_count_fails_the_campaign(count):
    total, one = FieldReport(cases=1), FieldReport(cases=1)
    assert not total.failed
    one.fail(count, "--seed 1", "why")
    total.add(one)
    assert (total.failed, getattr(total, count)) == (True, 1)


@pytest.mark.parametrize(
    "words",
    [
        "--layout rpm",
        "--field --salvage",
        "--field --seed 1.2",
        "--field --layout x",
        "--host-fault full-disk",
        "--platform containers",
        "--field --platform pods",
        "--field --use-lab mine",
        "--field --damage compose-down",
        "--field --platform containers --layout rpm",
        "--field --platform statefulsets --host-fault full-disk",
        "--field --damage none --host-fault none",
        "--field --damage holes --host-fault memory-limit",
    ],
)
def test_invalid_options_are_rejected(words):
    assert CliRunner().invoke(campaign.main, words.split()).exit_code == 2


def test_operator_runs_only_complete_commands_from_the_error():
    screen = (
        "run `requorum fence`\nerror: no\nhint: run `requorum recover --etcd-dir DIR`, or `requorum check --hosts a`"
    )
    assert printed_commands(screen) == [("check", "--hosts", "a")]
