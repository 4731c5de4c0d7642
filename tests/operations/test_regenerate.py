"""A regenerated file is never one with which etcd or the API server would start on the wrong data or keys."""

from dataclasses import replace

import pytest
import yaml

from lab.machines import certificates
from requorum.base.errors import Refused
from requorum.hosts.connection import LocalConnection
from requorum.operations import regenerate
from requorum.operations.support import file_origins, stored_settings
from requorum.operations.survey import assess
from requorum.plans.guidance.actions import Fix, Run, Situation
from requorum.plans.guidance.next_step import next_action
from requorum.survey.evidence.node import NodeFacts, NodeFault
from requorum.verdict.decide import decide
from tests.helpers.clusters import POD, cluster, damaged, host, serving, stopped
from tests.helpers.evidence import peers


def mirror_pod(data_dir):
    command = ["etcd", "--name=a", f"--data-dir={data_dir}", "--force-new-cluster"]
    container = {
        "name": "etcd",
        "image": "etcd:3.5.16",
        "command": command,
        "env": [{"name": "ETCD_FORCE_NEW_CLUSTER", "value": "true"}],
        "volumeMounts": [{"name": "data", "mountPath": str(data_dir)}],
    }
    volumes = [{"name": "data", "hostPath": {"path": str(data_dir)}}]
    annotations = {"kubernetes.io/config.mirror": "1", "own": "yes"}
    return {
        "metadata": {"name": "etcd-a", "uid": "1", "annotations": annotations},
        "spec": {"nodeName": "a", "hostNetwork": True, "containers": [container], "volumes": volumes},
    }


def test_a_manifest_has_neither_kubelets_additions_nor_force_new_cluster():
    raw = stored_settings.manifest_of(mirror_pod("/data"), "etcd")
    pod = yaml.safe_load(raw)
    assert pod["metadata"] == {"name": "etcd", "namespace": "kube-system", "labels": {}, "annotations": {"own": "yes"}}
    assert pod["spec"]["containers"][0]["command"] == ["etcd", "--name=a", "--data-dir=/data"]
    assert (b"FORCE" in raw, b"nodeName" in raw) == (False, False)


def test_etcds_manifest_needs_a_wal(tmp_path):
    content = stored_settings.manifest_of(mirror_pod(tmp_path), "etcd")
    assert "has no WAL" in file_origins.start_problem(LocalConnection(), "etcd.yaml", content, tuple)
    (tmp_path / "member/wal").mkdir(parents=True)
    (tmp_path / f"member/wal/{0:016x}-{0:016x}.wal").touch()
    assert file_origins.start_problem(LocalConnection(), "etcd.yaml", content, tuple) == ""
    assert "another data dir" in file_origins.start_problem(LocalConnection(), "etcd.yaml", content, lambda: ["/new"])


@pytest.mark.parametrize(
    ("others", "starts"),
    [
        ([stopped(1), stopped(2)], True),
        ([damaged(1), damaged(2)], False),
        ([serving(1), serving(2)], True),
        ([serving(1, listed=peers(1)), stopped(2)], False),
    ],
    ids=["intact", "needs a rebuild", "quorum", "forced"],
)
def test_kubelet_is_left_to_start_etcd_only_if_that_is_safe(others, starts):
    survey = cluster(*others, stopped(3, deployment=POD))
    assert regenerate.may_start_etcd(assess(survey), "host3") == starts


def test_a_copy_of_a_key_must_match_the_other_half(tmp_path):
    for name in ("own", "other"):
        certificates.generate(tmp_path / name, {})
    ca, key, other_key = ((tmp_path / it).read_bytes() for it in ("own/ca.pem", "own/ca-key.pem", "other/ca-key.pem"))
    assert [file_origins.fits(it, ca) for it in (key, other_key, key[:100], b"")] == [True, False, False, False]
    assert file_origins.fits(other_key, b"")


@pytest.mark.parametrize("failure", [None, Refused("cannot write it", code="not-regenerated")])
def test_regenerate_is_offered_once_and_may_then_be_skipped(failure):
    facts = NodeFacts(faults=(NodeFault(kind="kubelet file", name="x", problem="is empty"),))
    survey = cluster(*(stopped(number, deployment=POD) for number in (1, 2, 3)), hosts=[host("host1", node=facts)])
    now = Situation(survey=survey, verdict=decide(survey))
    offer = next_action(now)
    assert (type(offer), offer.args) == (Run, ("regenerate",))
    fix = next_action(replace(now, answers=now.answers.after_command(offer.args, failure)))
    assert isinstance(fix, Fix)
    assert next_action(replace(now, answers=fix.ways[0].answers)).command.args[0] == "recover"


def test_a_file_that_etcd_does_not_need_waits_until_etcd_serves():
    facts = NodeFacts(faults=(NodeFault(kind="component file", name="ca.key", problem="is empty"),))
    survey = cluster(*(stopped(number, deployment=POD) for number in (1, 2, 3)), hosts=[host("host1", node=facts)])
    assert next_action(Situation(survey=survey, verdict=decide(survey))).command.args[0] == "recover"
