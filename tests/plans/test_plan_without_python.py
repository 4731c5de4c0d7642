"""Plans for hosts without Python, and the disk space that plans require."""

import dataclasses

import pytest

from requorum.base.errors import RequorumError
from requorum.runs.engine import runbook
from requorum.runs.support import disk_probe, mirrors
from requorum.survey.evidence.model import HostEvidence
from tests.helpers.evidence import survey

from .test_plan import damaged_member, plan_of


def surveyed(*, python, **place):
    """Return a survey of three members that need a rebuild. ``python`` says which hosts have Python."""
    members = [damaged_member(number) for number in (1, 2, 3)]
    members = [dataclasses.replace(member, place=dataclasses.replace(member.place, **place)) for member in members]
    members = [dataclasses.replace(member, host=f"host-{member.name}") for member in members]
    hosts = tuple(
        HostEvidence(name=member.host, roles=("etcd",), python=has_python)
        for member, has_python in zip(members, python, strict=True)
    )
    return dataclasses.replace(survey(*members), hosts=hosts)


@pytest.mark.parametrize("python", [(True, True, True), (False, False, True), (False, False, False)])
def test_this_machine_builds_only_when_no_host_can(python):
    plan = plan_of(surveyed(python=python))
    assert len(plan.without_python) == python.count(False)
    assert mirrors.builds_locally(plan) == (not any(python))
    assert (str(mirrors.directory(plan)) in runbook.as_text(plan)) == (not all(python))


@pytest.mark.parametrize(
    ("python", "place", "fits"),
    [
        (True, {"used": 1 << 60, "free": 1 << 40}, True),
        (True, {"used": 1 << 20, "free": 1 << 20}, False),
        (False, {"used": 1 << 20, "free": 1 << 40}, True),
        (False, {"used": 1 << 60, "free": 1 << 40}, False),
    ],
    ids=["nothing is copied", "a member is full", "the copies fit", "the copies do not fit"],
)
def test_space_is_checked_at_plan_time(python, place, fits):
    evidence = surveyed(python=(python,) * 3, **place)
    if fits:
        disk_probe.require_space(plan_of(evidence), evidence)
        return
    with pytest.raises(RequorumError) as raised:
        disk_probe.require_space(plan_of(evidence), evidence)
    assert raised.value.code == "no-space"
