"""What a verdict says about the volumes of pods and containers."""

from dataclasses import replace

from requorum.deployments import hazards
from requorum.deployments.config import Hazard
from requorum.deployments.workload.values import WorkloadDeployment
from requorum.hosts.workload_target import Target
from requorum.verdict.decide import decide
from tests.helpers.evidence import THREE, config, lost, sound, survey


def hazard_texts(*members):
    return [finding.text for finding in decide(survey(*members)).findings if finding.code == "hazardous-setting"]


def test_cause_names_the_deleted_claims():
    def without_claim(number):
        pod = WorkloadDeployment(
            target=Target(name=f"m{number}", statefulset="ns/etcd"), label="etcd", data_dir="/d", wanted=True
        )
        return replace(lost(number), deployment=replace(pod, missing_claim=f"data-{number}"))

    cause = decide(survey(without_claim(1), without_claim(2), sound(3))).cause
    assert (cause.code, cause.subject) == ("db-missing", "m1, m2")
    assert "claims data-1 and data-2" in cause.text


def test_members_without_a_volume_share_one_text():
    def without_volume(number):
        place = {"setting": f"/m{number}.etcd", "where": f"container m{number}"}
        hazard = Hazard(kind="no-volume", effect="e", remedy="r", level="danger", **place)
        return replace(sound(number), config=replace(config(number), hazards=(hazard,)))

    assert hazard_texts(*map(without_volume, THREE)) == ["e; r"] * 3


def test_key_of_a_config_file_is_followed_by_one_colon():
    settings = hazards.with_hazards(config(1), hazards.from_config_file("enable-v2: true\n", "/etcd.yaml"))
    (text,) = hazard_texts(replace(sound(1), config=settings))
    assert "enable-v2: clients" in text
