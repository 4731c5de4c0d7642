"""The field campaign's choice of cases, its options and its report."""

import itertools
from collections import Counter
from dataclasses import replace

import pytest
from click.testing import CliRunner

from lab.field import draw
from lab.field.faults import FAULTS
from lab.field.installers import LAYOUTS
from tests.damage import campaign

from . import causes
from .cases import random_case, select
from .events import ATTEMPTS, EVENTS, LOST_HOSTS
from .operator import host_commands, printed_commands
from .outage import INTACT, KINDS
from .report import FieldReport


@pytest.mark.slow
def test_every_wrapper_is_drawn_with_every_kind_of_settings():
    drawn = {(layout.wrapper, layout.settings) for layout in map(draw.random_layout, range(1000))}
    assert drawn == set(itertools.product(draw.TRAITS["wrapper"], draw.TRAITS["settings"]))


def replayed(case):
    given = campaign.main.make_context("campaign", case.replay.split()).params
    options = [given[name] for name in ("max_cases", "layouts", "versions", "damage_kind", "host_fault")]
    return [*select(int(given["seed"]), *options, lost_host=given["lost_host"] or "", attempt=given["attempt"] or "")]


@pytest.mark.parametrize("installers", [(), ("all",)])
def test_printed_options_replay_a_case(installers):
    for case in select(7, 30, installers, (), ""):
        assert replayed(case) == [case]


@pytest.mark.parametrize("event", EVENTS)
def test_each_event_can_be_forced_and_replayed(event):
    option = "lost_host" if event in LOST_HOSTS else "attempt"
    cases = [*select(0, 4, (), (), "", **{option: event})]
    assert [(case.event, case.fault) for case in cases] == [(event, "")] * 4
    for case in cases:
        assert replayed(case) == [case]
        assert case.struck(["a", "b", "c"][: case.layout.members])


def test_members_selects_the_size_of_the_cluster():
    assert [case.layout.members for case in select(0, 10, (), (), "", members=1)] == [1] * 10


@pytest.mark.slow
def test_events_are_common_and_leave_the_other_draws_unchanged():
    cases, plain = ([*select(0, 1000, (), (), "", lost_host=off, attempt=off)] for off in ("", "none"))
    drawn = Counter(case.event for case in cases)
    assert min(drawn[event] for event in EVENTS) >= 15
    assert 300 < sum(case.layout.members == 1 for case in cases) < 370
    for case, other in zip(cases, plain, strict=True):
        assert case.damage in (other.damage, "none")
        assert replace(case, event="", damage=other.damage) == other
        assert not (case.event and case.fault)


@pytest.mark.parametrize("event", sorted(EVENTS.keys() - {"off", "force-one", "force-and-leave"}))
def test_no_event_destroys_the_last_copy_of_a_write(event):
    def survives(damage, left):
        """Return whether the members at the places ``left``, and whatever the event spares, hold every write."""
        keeps_backups = event in ATTEMPTS
        return {
            "holes": 0 in left and len(left) > 1,
            "majority": 2 in left,
            "one-member": bool(left - {0}),
            "flipped-wals": bool(left) or EVENTS[event].needs_db,
            "all-disks": bool(left) or keeps_backups,
        }.get(damage, bool(left))

    for members, damage in itertools.product((1, 3), (*KINDS, INTACT)):
        for struck in EVENTS[event].choices(replace(LAYOUTS["kubekey3"], members=members), damage):
            assert survives(damage, set(range(members)) - set(struck)), (members, damage, struck)


@pytest.mark.slow
def test_half_of_the_cases_draw_a_host_fault_and_keep_their_other_traits():
    cases = [*select(0, 1000, (), (), "", lost_host="none", attempt="none")]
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
        "--attempt remove-wal",
        "--field --attempt remove-wal --lost-host gone",
        "--field --lost-host gone --host-fault full-disk",
        "--field --lost-host gone --platform containers",
        "--field --lost-host gone --layout hard-way",
    ],
)
def test_invalid_options_are_rejected(words):
    assert CliRunner().invoke(campaign.main, words.split()).exit_code == 2


def test_operator_runs_only_complete_commands_from_the_error():
    screen = (
        "run `requorum fence`\nerror: no\nhint: run `requorum recover --etcd-dir DIR`, or `requorum check --hosts a`"
    )
    assert printed_commands(screen) == [("check", "--hosts", "a")]
