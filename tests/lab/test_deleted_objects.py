"""Bring back a deleted namespace after a compaction and a defragmentation."""

import json

import pytest
from ruamel.yaml import YAML

from tests.features.objects.test_commands import awkward_strings
from tests.fixtures import kubernetes

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200)]


@pytest.mark.kubeadm
def test_deleted_namespace_comes_back_and_its_pods_run(up, etcd_dir):
    world = up(kubeadm=True, hosts=1)
    lab = world.lab

    def contents():
        lab.kubectl("rollout", "status", "deployment/web", "-n", "shop", "--timeout=90s")
        names = "deploy/web", "deploy/idle", "svc/web", "secret/tls", "cm/settings", "widget/gear"
        items = json.loads(lab.kubectl("get", *names, "-n", "shop", "-o", "json"))["items"]
        del items[2]["spec"]["clusterIP"], items[2]["spec"]["clusterIPs"]
        return [{field: item.get(field) for field in ("spec", "data", "binaryData")} for item in items]

    (pause,) = (name for name in lab.ssh("node1", "ctr -n k8s.io images list -q").split() if "/pause:" in name)
    objects = [*YAML(typ="safe").load_all(kubernetes.DIRECTORY / "shop.yaml")]
    container = {"name": "web", "image": pause, "imagePullPolicy": "Never", "envFrom": [{"secretRef": {"name": "tls"}}]}
    objects[2]["spec"]["template"]["spec"].update(hostNetwork=True, containers=[container])
    lab.kubectl("apply", "-f", "-", stdin_json={"apiVersion": "v1", "kind": "List", "items": objects})
    lab.kubectl("wait", "--for=condition=Established", "crd/widgets.example.com")
    spec = {"size": 0, "texts": {text: text for text in awkward_strings(300)}}
    widget = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "gear"}, "spec": spec}
    lab.kubectl("create", "-n", "shop", "-f", "-", stdin_json=widget)
    before = contents()

    lab.kubectl("delete", "namespace", "shop")
    revision = lab.etcdctl("put", "/after", "deletion")["header"]["revision"]
    etcdctl = [etcd_dir / "etcdctl", f"--endpoints=https://{lab.host('node1').address}:2379"]
    etcdctl += [
        f"--cacert={lab.pki}/ca.pem",
        f"--cert={lab.pki}/admin-node1.pem",
        f"--key={lab.pki}/admin-node1-key.pem",
    ]
    for command in (["compact", "--physical", str(revision)], ["defrag"]):
        assert lab.operator([*etcdctl, *command]).returncode == 0
    # The db alone no longer knows the namespace.
    world.requorum("history", "node1:/var/lib/etcd/member/snap/db", "-n", "shop", codes=(2,))

    words = "--deleted", "-n", "shop", "--show-secrets"
    manifest = world.requorum("extract", "live", *words, codes=(0,)).out
    assert "Endpoints" not in {item["kind"] for item in YAML(typ="safe").load_all(manifest)}
    for source in ("node1", "node1:/var/lib/etcd"):
        assert world.requorum("extract", source, *words, codes=(0,)).out == manifest
    applied = lab.operator(lab.kubectl_argv("apply", "-f", "-"), input=manifest, capture_output=True, text=True)
    assert applied.returncode == 0, applied.stderr
    assert contents() == before
    assert before[1]["spec"]["replicas"] == 0
    assert lab.kubectl("get", "pods", "-n", "shop", "-o=jsonpath={.items[*].status.phase}") == "Running"
    again = world.requorum("extract", "live", *words, codes=(3,))
    assert again.out == ""
    assert "is gone too" not in " ".join(again.err.split())
    replica_set = lab.kubectl("get", "rs", "-n", "shop", "-l", "app=web", "-o", "name").strip()
    assert "ownerReferences" in world.requorum("extract", "live", replica_set).out
    assert not [*world.state.glob("unpacked/backup-*")]
    assert "requorum" not in lab.ssh("node1", "ls -A /var/tmp")


def test_host_without_python_and_with_a_separate_wal(up):
    world = up(hosts=1, no_python=("node1",), wal_dir="/var/lib/etcd-wal")
    world.lab.etcdctl("put", "/gone", "value")
    world.lab.etcdctl("del", "/gone")
    for source in (["live"], [world.member("node1")], ["node1:/var/lib/etcd", "--wal-dir", "node1:/var/lib/etcd-wal"]):
        assert world.requorum("extract", *source, "/gone", "--deleted").out == "---\nkey: /gone\nvalue: value\n"
    world.requorum("history", "node1:/var/lib/etcd", codes=(3,))
    world.requorum("history", "node1:/absent", codes=(2,))


def test_survey_sources_are_read_over_ssh(up):
    world = up(hosts=1)
    world.lab.etcdctl("put", "/gone", "value")
    world.lab.etcdctl("del", "/gone")
    world.lab.ssh("node1", "systemctl stop etcd")
    sources = json.loads(world.requorum("survey", "--verify", "-o", "json", codes=(0, 3)).out)["verdict"]["sources"]
    assert sources
    for source in sources:
        assert world.requorum("extract", source["id"], "/gone", "--deleted").out == "---\nkey: /gone\nvalue: value\n"
    world.requorum("history", "node1:/absent", codes=(2,))
