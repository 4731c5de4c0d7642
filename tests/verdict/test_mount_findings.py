"""Tests for the verdict and the advice when a volume is not mounted, or a mount hides etcd's files."""

import json
from dataclasses import asdict, replace

import pytest

from requorum.base.errors import Refused
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.system.hidden_data import HidingMount, MissingMount
from requorum.plans import gates
from requorum.plans.choices import Exclusions
from requorum.plans.replace import replace_plan
from requorum.survey.evidence import codec
from requorum.survey.evidence.leftovers import Leftovers
from requorum.survey.evidence.model import SnapshotEvidence, Survey, Unknown
from requorum.verdict import model
from requorum.verdict.decide import decide
from tests.helpers import evidence
from tests.helpers.clusters import action_for

ALONE = (1,)


def unmounted(member):
    volume = MissingMount(point="/my disk", source="LABEL=etcd", file="/etc/fstab")
    return replace(member, place=replace(member.known_place, unmounted=(volume,)), deployment=SystemdDeployment())


def serving(number, of=evidence.THREE):
    return replace(evidence.sound(number, of=of), live=evidence.alive(number))


def finding(verdict, code="volume-not-mounted"):
    return next(it for it in verdict.findings if it.code == code)


@pytest.mark.parametrize("member", [evidence.lost(1, ALONE), evidence.sound(1, of=ALONE), serving(1, ALONE)])
@pytest.mark.parametrize("backup", [False, True])
def test_only_member_is_never_healthy_started_or_restored(member, backup):
    snapshot = SnapshotEvidence(path="/b.db", host="", db=evidence.db(5000, of=evidence.peers(1), saved=True))
    survey = evidence.survey(unmounted(member), snapshots=[snapshot] if backup else [])
    verdict = decide(survey)
    assert (verdict.kind, finding(verdict).level) == (model.UNDECIDED, "danger")
    assert action_for(survey).command.args[0] in ("survey", "check")
    assert "`systemctl stop etcd.service && mount '/my disk'`; then leave etcd stopped" in finding(verdict).fix
    assert ("bare directory" in finding(verdict).evidence) == bool(member.known_log)
    assert codec.decode(json.dumps(asdict(survey)).encode(), Survey) == survey


def test_ignoring_the_check_uses_the_bare_directory():
    survey = replace(evidence.survey(unmounted(evidence.sound(1, of=ALONE))), ignored_checks=("mount",))
    assert decide(survey).kind == model.START_AS_IS


@pytest.mark.parametrize("member", [evidence.lost(1), evidence.sound(1, 3, at=3)])
def test_other_members_can_start_without_it(member):
    survey = evidence.survey(unmounted(member), evidence.sound(2), evidence.sound(3))
    verdict = decide(survey)
    assert set(verdict.start.members) == {"m2", "m3"}
    gates.check_all(survey, verdict, Exclusions(without=("m1",)))


def test_member_is_not_replaced_over_its_volume():
    survey = evidence.survey(unmounted(evidence.lost(1)), serving(2), serving(3))
    verdict = decide(survey)
    assert "replace m1" not in verdict.summary
    assert "member replace" not in finding(verdict).fix + action_for(survey).command.line
    with pytest.raises(Refused):
        replace_plan(survey, verdict, "m1", run="r", bin_dir="")


def test_member_is_started_by_hand_only_if_the_others_serve():
    member = unmounted(evidence.lost(1))
    assert "systemctl start" in finding(decide(evidence.survey(member, serving(2), serving(3)))).fix
    assert "systemctl start" not in finding(decide(evidence.survey(member, evidence.sound(2), evidence.sound(3)))).fix


def test_every_member_stops_before_any_volume_is_mounted():
    fix = finding(decide(evidence.survey(*(unmounted(serving(number)) for number in (1, 2, 3))))).fix
    assert fix.count("systemctl stop") == 3
    assert fix.rindex("systemctl stop") < fix.index("`mount ")


@pytest.mark.parametrize("volume_is_empty", [False, True])
def test_hidden_files_are_never_moved_back(volume_is_empty):
    """If the volume is empty, the hidden files are the only data, so it is unmounted before etcd starts."""
    hiding = HidingMount(point="/data", source="/dev/sdb", pid=7, paths=("/data/member/snap/db",))
    member = replace(serving(1, ALONE), around=Leftovers(hidden_by=hiding), deployment=SystemdDeployment())
    if volume_is_empty:
        absent = Unknown(code="absent", unknown="no such file")
        member = replace(member, db=absent, log=absent, tail=absent)
    verdict = decide(evidence.survey(member))
    assert verdict.kind == model.UNDECIDED
    assert "open-files-displaced" not in [it.code for it in verdict.findings]
    assert ("&& umount /data`" in finding(verdict, "files-hidden-by-mount").fix) == volume_is_empty
