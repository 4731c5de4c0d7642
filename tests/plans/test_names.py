"""Host names, member names and member IDs are interchangeable. A voter is matched to a host only on evidence."""

from dataclasses import replace

import pytest

from requorum.base.errors import RequorumError, UsageError
from requorum.plans import names
from requorum.plans.choices import Exclusions
from requorum.plans.recover import make_plan
from requorum.plans.replace import replace_plan
from requorum.plans.skip_host import skip_hosts
from requorum.runs.steps.common import resurvey
from requorum.survey.evidence.model import Address, OffHost
from requorum.verdict.decide import decide
from tests.helpers.clusters import cluster, damaged, host, serving, steps, stopped, unreachable, warnings
from tests.helpers.evidence import GONE, config, db, peers, url

NAMELESS = (*peers(1, 2), replace(peers(3)[0], name=""))
"""The member list on the disks after m3 was replaced: ``member add`` records no name."""
SPARE = stopped(4, db=GONE, log=GONE, tail=GONE)


def two_of_three(*off, listed=NAMELESS, configured=(1, 2)):
    members = (stopped(n, db=db(90, of=listed), config=config(n, configured)) for n in (1, 2))
    return replace(cluster(*members), powered_off=off)


def off(name="node3", address="192.0.2.3", member=""):
    return OffHost(name=name, address=address, member=member)


@pytest.mark.parametrize(
    "survey",
    [
        pytest.param(two_of_three(off(address="10.0.0.3")), id="address"),
        pytest.param(two_of_three(off(member="m3"), listed=peers(1, 2, 3)), id="member name in the inventory"),
        pytest.param(two_of_three(off("m3"), listed=peers(1, 2, 3)), id="host name"),
        pytest.param(two_of_three(off(member="m3"), configured=(1, 2, 3)), id="initial-cluster"),
    ],
)
def test_evidence_ties_a_voter_to_its_host(survey):
    known, (host_off,) = names.from_survey(survey), survey.powered_off
    assert known.find(host_off.name, "").voters == decide(survey).unsurveyed != ()
    assert known.host("3", "") == host_off.name


@pytest.mark.parametrize(
    "survey",
    [
        pytest.param(two_of_three(off()), id="merely the only host that is off"),
        pytest.param(two_of_three(off(member="m3")), id="the voter has no name"),
        pytest.param(two_of_three(off(address="10.0.0.3"), off("node4", "10.0.0.3")), id="two hosts at one address"),
        pytest.param(
            two_of_three(
                off(address="10.0.0.1"), listed=(*peers(1, 2), replace(NAMELESS[2], peer_urls=("http://10.0.0.1:1",)))
            ),
            id="the address of a surveyed member",
        ),
    ],
)
def test_without_evidence_the_voter_has_no_host(survey):
    known = names.from_survey(survey)
    assert (known.find("node3", "").voters, known.find("3", "").host, known.label("3")) == ((), "", "3")


def test_a_voter_without_a_name_is_printed_as_its_host():
    assert names.from_survey(two_of_three(off(address="10.0.0.3"))).label("3") == "node3"


@pytest.mark.parametrize("name", ["host3", "m3", "3", "0x3", "0000000000000003"])
def test_every_name_of_a_member_gives_the_same_replacement(name):
    survey = cluster(serving(1), serving(2), damaged(3))
    plans = [replace_plan(survey, decide(survey), typed, run="r1", bin_dir="/opt") for typed in (name, "m3")]
    assert plans[0] == plans[1]
    assert names.from_plan(plans[0]).host(name, "") == "host3"


@pytest.mark.parametrize("name", ["node3", "3"])
def test_a_member_without_a_name_moves_to_another_host(name):
    members = (serving(n, NAMELESS, db=db(90, of=NAMELESS), config=config(n, (1, 2))) for n in (1, 2))
    survey = replace(cluster(*members, SPARE), powered_off=(off(address="10.0.0.3"),))
    plan = replace_plan(
        survey,
        decide(survey),
        name,
        new_host="m4",
        run="r1",
        bin_dir="/opt",
        exclusions=Exclusions(powered_off=("node3", "3")),
    )
    assert (plan.replaces, plan.replaced.host) == (3, "host4")
    assert "remove member" in steps(plan)


@pytest.mark.parametrize("name", ["host3", "m3", "3"])
def test_unreachable_host_blocks_a_replacement_under_every_name(name):
    silent = host("host3", unreachable="no route", address=Address(host="10.0.0.3"))
    survey = cluster(serving(1), serving(2), replace(unreachable(3), name="host3"), SPARE, hosts=[silent])
    with pytest.raises(RequorumError) as caught:
        replace_plan(survey, decide(survey), name, new_host="host4", run="r1", bin_dir="/opt")
    assert caught.value.code == "member-unreachable"


@pytest.mark.parametrize(
    ("third", "name"),
    [
        pytest.param(stopped(3), "m9", id="unknown"),
        pytest.param(stopped(3, log=stopped(2).log), "2", id="an ID on two disks"),
        pytest.param(stopped(3, name="m2", config=config(2)), "host3", id="a member name on two hosts"),
    ],
)
def test_a_wrong_name_is_a_usage_error_that_lists_the_known_ones(third, name):
    with pytest.raises(UsageError) as caught:
        names.from_survey(cluster(stopped(1), stopped(2), third)).member(name, "member replace")
    assert all(known in caught.value.hint for known in ("host1", "m1", "host3"))


def test_crossed_host_and_member_names_keep_their_own_meaning():
    known = names.from_survey(cluster(stopped(1, host="m2"), stopped(2, host="m1"), stopped(3)))
    assert (known.host("m1", ""), known.member("m1", "")) == ("m1", "m1")


def test_a_rebuilt_member_is_known_by_its_old_and_its_new_id():
    survey = cluster(*map(damaged, (1, 2, 3)))
    plan = make_plan(survey, decide(survey), run="r1", bin_dir="/opt")
    new = replace(config(3), token=plan.token).founder_id
    assert {names.from_plan(plan).host(name, "") for name in ("3", f"{new:x}")} == {"host3"}


def test_run_continues_without_a_member_known_only_by_id():
    two = two_of_three()
    three = cluster(*two.members, stopped(3, db=db(90, of=NAMELESS)))
    agreed = skip_hosts(make_plan(three, decide(three), run="r1", bin_dir="/opt"), {"host3": "no route"})
    assert agreed.member("m3").config.peer_urls == (url(3),)
    assert ("member-off", "3") not in warnings(resurvey.replan(agreed, two, decide(two)))


def test_a_warning_names_the_host_of_a_voter_that_has_only_an_id():
    survey = two_of_three(off(address="10.0.0.3"))
    plan = make_plan(
        survey, decide(survey), run="r1", bin_dir="/opt", exclusions=Exclusions(powered_off=("node3", "3"))
    )
    (reason,) = [reason for reason in plan.warning_reasons if reason.code == "member-off"]
    assert (reason.subject, reason.text.split()[0]) == ("3", "node3")
    assert "requorum member replace node3" in reason.text
