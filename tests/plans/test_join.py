"""Joining a blank host with kubeadm: the refusals, the old Node objects, and kubeadm's configuration."""

import json
from dataclasses import replace

import pytest

from requorum.base.errors import Refused
from requorum.hosts.system import kubeadm_files
from requorum.plans import join
from requorum.plans.join import JoinPlan, KubernetesNode, Secrets
from requorum.plans.rejoin import rejoin_for
from requorum.survey.evidence.kubeadm import Setup
from requorum.survey.evidence.model import Peer
from tests.helpers.clusters import POD, cluster, stopped
from tests.helpers.evidence import peers, url

from .test_rejoin import BLANK, KUBESPRAY, with_blank_host

REMOVED = peers(1, 2)
SECRETS = Secrets(token="abcdef.0123456789abcdef", certificate_key="5e" * 32)
SETUP = Setup(version="v1.31.4", node="cp3", socket="/run/containerd/containerd.sock", address="10.0.0.3")
PLAN = JoinPlan(
    host="host3",
    setup=SETUP,
    via="host1",
    via_setup=replace(SETUP, node="cp1", address="10.0.0.1"),
    via_server="https://10.0.0.1:6443",
    endpoint="https://api:6443",
    server="https://api:6443",
    port=6443,
    data_dir="/var/lib/etcd",
    sets_node_ip=True,
    tainted=True,
)


@pytest.mark.parametrize(
    ("surveyed", "code"),
    [
        (cluster(stopped(1), stopped(2), BLANK), "no-quorum"),
        (with_blank_host(), "still-a-member"),
        (with_blank_host(listed=peers(1, 2, 4)), "not-all-serving"),
        (with_blank_host(listed=REMOVED, installed=("kubeadm",)), "target-unusable"),
        (with_blank_host(listed=REMOVED, **KUBESPRAY), "not-applicable"),
        (with_blank_host(listed=REMOVED, third=(stopped(3, deployment=POD),)), "host-not-blank"),
    ],
)
def test_join_is_refused_with_a_command_to_run(surveyed, code):
    with pytest.raises(Refused) as caught:
        join.require_joinable(surveyed, "host3", None, unfinished=False)
    assert (caught.value.code, bool(caught.value.advice.commands)) == (code, True)


@pytest.mark.parametrize(("name", "learner"), [("", False), ("", True), ("m3", True)])
def test_member_that_never_voted_does_not_block_the_join(name, learner):
    leftover = Peer(id=0xAB, name=name, peer_urls=(url(3),), learner=learner)
    join.require_joinable(with_blank_host(listed=(*REMOVED, leftover)), "host3", None, unfinished=False)
    assert not rejoin_for(with_blank_host(listed=(*REMOVED, leftover)), "host3").remove_first


def test_unfinished_join_does_not_excuse_a_disk_that_is_ahead():
    surveyed = with_blank_host(listed=REMOVED, third=(stopped(3, 5000, deployment=POD),))
    with pytest.raises(Refused) as caught:
        join.require_joinable(surveyed, "host3", None, unfinished=True)
    assert caught.value.code == "stopped-disk-ahead"


@pytest.mark.parametrize(
    ("value", "endpoint"),
    [("api:8443", "https://api:8443"), ("api", "https://api:6443"), ("'[fd00::1]:443'", "https://[fd00::1]:443")],
)
def test_endpoint_is_read_from_the_cluster_configuration(value, endpoint):
    assert join.endpoint_of(f"clusterName: k\ncontrolPlaneEndpoint: {value}\ndns: {{}}\n", "host3") == endpoint


@pytest.mark.parametrize("configuration", ["clusterName: k\n", 'controlPlaneEndpoint: ""\n'])
def test_cluster_without_an_endpoint_is_refused(configuration):
    with pytest.raises(Refused) as caught:
        join.endpoint_of(configuration, "host3")
    assert caught.value.code == "no-control-plane-endpoint"


def test_only_the_hosts_own_nodes_are_stale():
    serving = KubernetesNode(name="cp1", addresses=("10.0.0.100",), ready=True)
    old = KubernetesNode(name="cp3", addresses=("10.0.0.3",), ready=True)
    worker = KubernetesNode(name="w1", addresses=("10.0.0.9",), ready=True)

    def own(hostname, *addresses, nodes=(serving, old, worker)):
        return [node.name for node in join.own_nodes(nodes, "host3", hostname, addresses, {"cp1"})]

    assert own("localhost", "10.0.0.3", "10.0.0.100") == ["cp3"]
    assert own("cp4", "10.0.0.4") == []
    assert own("cp3", "10.0.0.4", nodes=(serving, replace(old, ready=False))) == ["cp3"]
    for hostname in ("cp1", "w1"):
        with pytest.raises(Refused):
            own(hostname, "10.0.0.4")


@pytest.mark.parametrize(
    ("version", "api", "arguments"),
    [
        ("v1.31.4", "v1beta4", [{"name": "node-ip", "value": "10.0.0.3"}]),
        ("v1.28.2", "v1beta3", {"node-ip": "10.0.0.3"}),
    ],
)
def test_configuration_suits_the_hosts_kubeadm(version, api, arguments):
    plan = replace(PLAN, setup=replace(SETUP, version=version))
    document = json.loads(join.join_configuration(plan, SECRETS, "/run/d.conf").removeprefix("---"))
    node = document["nodeRegistration"]
    assert (document["apiVersion"], node["name"], node["kubeletExtraArgs"]) == (
        f"kubeadm.k8s.io/{api}",
        "cp3",
        arguments,
    )
    assert "taints" not in node


def test_secrets_are_never_shown():
    shown = repr(SECRETS) + SECRETS.redact(f"token {SECRETS.token} key {SECRETS.certificate_key}")
    assert "0123456789abcdef" not in shown
    assert SECRETS.certificate_key not in shown


def test_server_of_a_kubeconfig_is_changed_only_if_it_is_the_named_one(tmp_path):
    path = tmp_path / "kubelet.conf"
    path.write_text("clusters:\n- cluster:\n    server: https://10.0.0.1:6443\n  name: k\n")
    assert not kubeadm_files.set_server(path, "https://api:6443", "https://10.0.0.2:6443")
    assert kubeadm_files.set_server(path, "https://api:6443", "https://10.0.0.1:6443")
    assert path.read_text() == "clusters:\n- cluster:\n    server: https://api:6443\n  name: k\n"
