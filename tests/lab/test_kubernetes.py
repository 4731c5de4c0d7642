"""A cluster that kubeadm made is recovered, and judged as its users would: what was written through its API servers is there, no
revision is given twice, and what runs on it can be changed."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from ruamel.yaml import YAML

from lab import etcds, images, kubeadm, kubernetes, podimages

from . import wrecks
from .conftest import KUBERNETES
from .world import MANIFESTS, World, fails_to_start

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.kubeadm]

DONE, WITH_WARNINGS, REFUSED = 0, 3, 4
BATCH = 40
WEBHOOK = {
    "apiVersion": "admissionregistration.k8s.io/v1",
    "kind": "ValidatingWebhookConfiguration",
    "metadata": {"name": "guard"},
    "webhooks": [
        {
            "name": "guard.example.org",
            "clientConfig": {"service": {"namespace": "guards", "name": "guard"}},
            "rules": [
                {"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["daemonsets"]}
            ],
            "failurePolicy": "Fail",
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }
    ],
}


DEPLOYMENT = "sleeper"


def deploy(world: World) -> None:
    """A Deployment whose pods run: the pause image is all that they need."""
    (pause,) = (name for name in world.lab.ssh("node1", "ctr -n k8s.io images list -q").split() if "/pause:" in name)
    labels = {"app": DEPLOYMENT}
    container = {"name": "sleep", "image": pause, "imagePullPolicy": "Never"}
    world.lab.kubectl(
        "create",
        "-f",
        "-",
        stdin_json={
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": DEPLOYMENT},
            "spec": {
                "replicas": 2,
                "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"labels": labels},
                    "spec": {
                        "hostNetwork": True,
                        "terminationGracePeriodSeconds": 0,
                        "automountServiceAccountToken": False,
                        "containers": [container],
                    },
                },
            },
        },
    )
    world.lab.kubectl("rollout", "status", f"deployment/{DEPLOYMENT}", "--timeout=90s")


def works(world: World, replicas: int) -> None:
    """Every part of the control plane does its work: a Deployment is scaled, its pods run and no others, every node is ready."""
    world.lab.kubectl("scale", f"deployment/{DEPLOYMENT}", f"--replicas={replicas}")
    world.lab.kubectl("rollout", "status", f"deployment/{DEPLOYMENT}", "--timeout=90s")
    world.lab.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=90s")

    def running() -> int:
        pods = json.loads(world.lab.kubectl("get", "pods", "-l", f"app={DEPLOYMENT}", "-o", "json"))["items"]
        return len(pods) if all(pod["status"]["phase"] == "Running" for pod in pods) else -1

    world.wait(lambda: running() == replicas, f"{replicas} pods run", seconds=60)


def written(world: World, host: str, batch: str) -> dict[str, int]:
    """Objects created through an API server: the revision that was given out for each name."""
    items = [
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"{batch}-{number}"}, "data": {"batch": batch}}
        for number in range(BATCH)
    ]
    many = {"apiVersion": "v1", "kind": "List", "items": items}
    world.lab.kubectl("create", "-f", "-", host=host, stdin_json=many)
    made = {name: revision for name, revision in listed(world, host).items() if name.startswith(f"{batch}-")}
    assert len(made) == BATCH
    return made


def listed(world: World, host: str) -> dict[str, int]:
    """What an API server lists: the revision of each name."""
    items = json.loads(world.lab.kubectl("get", "configmaps", "-o", "json", host=host))["items"]
    return {item["metadata"]["name"]: int(item["metadata"]["resourceVersion"]) for item in items}


def watched(world: World, host: str, revision: int) -> list[dict[str, Any]]:
    """What a client is told that goes on with its watch behind a revision."""
    path = f"/api/v1/namespaces/default/configmaps?watch=true&resourceVersion={revision}&timeoutSeconds=3"
    return [json.loads(line) for line in world.lab.kubectl("get", f"--raw={path}", host=host).splitlines()]


def relist(told: list[dict[str, Any]]) -> bool:
    """Whether a watching client is told to list again."""
    return any(event["type"] == "ERROR" and event["object"]["code"] == 410 for event in told)


def names(told: list[dict[str, Any]]) -> set[str]:
    """The objects that a watching client is told of."""
    return {event["object"]["metadata"]["name"] for event in told if event["type"] == "ADDED"}


def leaders(world: World) -> set[str]:
    """The processes that hold the leases of controller manager and scheduler."""
    holders = "-o=jsonpath={.items[*].spec.holderIdentity}"
    return set(world.lab.kubectl("get", "leases", "-n", "kube-system", *kubeadm.CONTROLLERS, holders).split())


def made_by(up: Callable[..., World], version: str) -> World:
    """Three hosts as a version of kubeadm makes them, with the minor version of etcd that it comes with."""
    return up(kubeadm=True, kubernetes=version, etcd_dir=str(etcds.directory_for(kubernetes.ETCD[version])))


@pytest.mark.parametrize("version", KUBERNETES)
def test_api_servers_beside_etcd(up: Callable[..., World], version: str) -> None:
    """Rebuilt without a loss: revisions go on. Rebuilt from a snapshot: revisions are raised, and a client is
    told to list again. What may hinder Kubernetes is pointed out; its API servers are ready when the run ends."""
    world = made_by(up, version)
    deploy(world)
    led = leaders(world)
    first = written(world, "node1", "first")
    world.lab.kubectl("create", "-f", "-", host="node2", stdin_json=WEBHOOK)
    world.lab.etcdctl("put", "/registry/masterleases/10.9.8.7", "x", hosts=["node1"])
    fails_to_start(world)
    report = world.recover()
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    notes = "\n".join(report["proof"]["notes"])
    assert "kubectl delete validatingwebhookconfiguration guard" in notes
    assert "guards/guard" in notes
    assert "del /registry/masterleases/10.9.8.7" in notes
    for host in world.hosts:
        found = listed(world, host.name)
        assert first.items() <= found.items()
    second = written(world, "node2", "second")
    assert min(second.values()) > max(first.values())
    told = watched(world, "node3", max(first.values()))
    assert relist(told) or names(told) >= second.keys(), "it goes on without a gap, or is told to list again"
    told = watched(world, "node3", max(listed(world, "node3").values()))
    assert not relist(told)
    works(world, 4)
    assert len(leaders(world) - led) == 2
    assert "requorum" not in world.lab.ssh("node1", "ctr -n k8s.io images list"), "no pin is left"

    snapshot = f"{report['snapshot']['host']}:{report['snapshot']['path']}"
    world.lab.cut()
    for disk in world.disks.values():
        wrecks.lose_all(disk)
    world.lab.boot()
    name = world.requorum("plan", "--snapshot", snapshot, "-o", "json").answer["cluster"]
    words = ["--snapshot", snapshot, "--yes", "--confirm", name, "-o", "json"]
    report = world.requorum("recover", *words, codes=(DONE, WITH_WARNINGS)).answer
    assert report["bump"] > 0
    for host in world.hosts:
        found = listed(world, host.name)
        assert first.keys() <= found.keys()
        assert not second.keys() & found.keys(), "what was written after the snapshot is lost, as was said"
    third = written(world, "node1", "third")
    assert min(third.values()) > max(second.values())
    assert relist(watched(world, "node2", max(second.values())))
    works(world, 1)


def test_api_server_on_another_host(up: Callable[..., World]) -> None:
    """etcd is a unit on three hosts, the control plane static pods on a fourth: they are stopped there while etcd is
    rebuilt, kubelet with them, and come back ready; a rollback stops and returns them too."""
    world = up(control_host=True)
    first = written(world, "cp1", "first")
    plain = world.folder / "requorum.yaml"
    world.end(world.start("init", "--save", plain, "--cluster", "found"))
    entries = YAML(typ="safe", pure=True).load(plain.read_text())["hosts"]
    assert entries["cp1"]["roles"] == ["control-plane"]
    assert entries["node1"]["roles"][0] == "etcd"
    world.ssh_knows_the_hosts()
    named = world.start("survey", "--hosts", "node1,node2,node3,cp1", "-o", "json", inventory=False)
    answer = world.end(named).answer
    assert [member["host"] for member in answer["survey"]["members"]] == ["node1", "node2", "node3"], "cp1 is no member"
    assert [host["pods"] != [] for host in answer["survey"]["hosts"]] == [False, False, False, True]
    fails_to_start(world, autostart=False)
    yes = world.yes
    child = world.start("recover", *yes, "-o", "json")
    child.wait_for_step("look again")
    assert world.programs("cp1") == set()
    folder = world.lab.host("cp1").root / MANIFESTS
    assert list(folder.iterdir()) == []
    report = world.end(child).answer
    assert report["verdict"] == "rebuild"
    assert len(list(folder.iterdir())) == 3
    assert listed(world, "cp1").items() >= first.items()
    second = written(world, "cp1", "second")
    assert min(second.values()) > max(first.values())
    world.audited()
    world.requorum("rollback", report["run"], "--discard-writes", "1000000", *yes)
    assert world.left_over() == []
    assert len(list(folder.iterdir())) == 3
    assert not folder.with_name("manifests.requorum").exists()


def members_agree(world: World) -> None:
    """Every host is a voter, its manifest names no other members, and kubeadm finds it by the annotation of its pod."""
    members = world.lab.etcdctl("member", "list")["members"]
    assert sorted(member["name"] for member in members if not member.get("isLearner")) == list(world.disks)
    peers = {f"{member['name']}={member['peerURLs'][0]}" for member in members}
    for host in world.hosts:
        pod = YAML(typ="safe", pure=True).load((host.root / MANIFESTS / "etcd.yaml").read_text())
        flags = dict(word.split("=", 1) for word in pod["spec"]["containers"][0]["command"][1:])
        assert set(flags["--initial-cluster"].split(",")) == peers
        assert flags["--initial-cluster-state"] == "existing"
        annotated = pod["metadata"]["annotations"]["kubeadm.kubernetes.io/etcd.advertise-client-urls"]
        assert annotated == world.lab.endpoints[host.name]


@pytest.mark.parametrize("version", KUBERNETES)
def test_a_lost_host_joins_again(up: Callable[..., World], version: str) -> None:
    """A host is installed anew, and its member is still listed. Once that is removed, kubeadm joins the host."""
    world = made_by(up, version)
    deploy(world)
    first = written(world, "node1", "first")
    configuration = ["get", "configmap", "-n", "kube-system", "kubeadm-config", "-o=jsonpath={.data}"]
    before = world.lab.kubectl(*configuration)
    fails_to_start(world)
    world.whole(world.recover())
    members_agree(world)
    world.fails("member-running", "member", "replace", "node2", "--powered-off", "node2", *world.yes)
    world.lab.ssh("node3", "kubeadm reset --force --skip-phases=remove-etcd-member; rm -r /var/lib/etcd*", timeout=180)
    ended = world.requorum("member", "replace", "node3", *world.yes, codes=(WITH_WARNINGS,))
    assert "kubeadm join" in ended.out + ended.err
    world.lab.kubectl("delete", "node", "node3")
    world.lab.ssh("node3", kubeadm.JOIN, timeout=400)
    world.lab.wait_api()
    members_agree(world)
    assert world.lab.kubectl(*configuration) == before
    assert listed(world, "node3").items() >= first.items()
    works(world, 3)
    world.audited()


def test_kubeadm_upgrades_etcd_and_the_power_fails_midway(up: Callable[..., World]) -> None:
    """kubeadm has taken one host from 3.5 to 3.6 when every log is damaged. After the rebuild it takes the other two."""
    world, new = up(kubeadm=True, kubernetes=kubernetes.RECENT), "3.6.16"
    first = written(world, "node1", "first")
    programs = {f"/usr/local/bin/{path.name}": path for path in etcds.directory_for(new).iterdir()}
    name = podimages.names(world.lab.options)["etcd"]
    old = podimages.etcd_version(world.lab.options)
    for host in world.hosts:
        images.write(host.root / "root/etcd.tar", name.replace(old, new), programs, ["etcd"])
        world.lab.ssh(host.name, f"ctr -n k8s.io images import --snapshotter {kubeadm.SNAPSHOTTER} /root/etcd.tar")
    stored = world.lab.kubectl("get", "configmap", "-n", "kube-system", "kubeadm-config", "-o", "json")
    world.lab.kubectl("replace", "-f", "-", stdin_json=json.loads(stored.replace(old, new)))
    upgrade = "kubeadm upgrade node phase control-plane --certificate-renewal=false"

    def versions() -> list[str]:
        return [row["Status"]["version"] for row in world.lab.etcdctl("endpoint", "status")]

    world.lab.ssh("node2", upgrade, timeout=400)
    fails_to_start(world)
    report = world.recover(codes=(WITH_WARNINGS,))
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    world.whole(report)
    assert versions() == [old, new, old]
    members_agree(world)
    for later in ("node3", "node1"):
        world.lab.ssh(later, upgrade, timeout=400)
    world.lab.wait_api()
    assert versions() == [new] * 3
    assert listed(world, "node1").items() >= first.items()
    world.audited()
    checked = world.end(world.start("check", "-o", "json"), codes=(DONE, 1, WITH_WARNINGS), judged=True).out
    assert "initial-cluster-state" in checked, "kubeadm writes the manifests anew, as for a cluster of one"
