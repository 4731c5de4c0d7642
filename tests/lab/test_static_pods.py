"""Recovery and fencing of etcd and the control plane as static pods under a real kubelet."""

import io
import json
import re
import tarfile
import time
from collections.abc import Callable

import pytest
from ruamel.yaml import YAML

from lab.machines import podimages
from lab.setups import kubeadm
from lab.tools import etcds
from requorum.runs.verify.prove import GRACE_SECONDS

from . import disk_damage
from .world import MANIFESTS, Child, HostState, World, break_all_members, suspend, unsuspend

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.kubeadm]

DONE, WITH_WARNINGS, REFUSED, MIDWAY = 0, 3, 4, 7
DISCARD = ("--discard-writes", 1_000_000)
"""The arguments that a rollback needs because the API servers write constantly."""
MANIFEST_DIR = "/etc/kubernetes/manifests"


NEWER_VERSIONS = {version[:3]: version for version in etcds.VERSIONS if version >= "3.6"}
"""The etcd versions from 3.6 on, by minor version. kubeadm passes them different flags than it passes to 3.5."""


@pytest.fixture
def pods(up: Callable[..., World], request: pytest.FixtureRequest) -> World:
    """A lab of three kubeadm hosts. An indirect parameter selects the etcd version."""
    version = getattr(request, "param", "")
    return up(kubeadm=True, etcd_dir=str(etcds.directory_for(version)) if version else "")


@pytest.mark.parametrize("pods", [NEWER_VERSIONS["3.7"]], indirect=True)
def test_member_without_a_wal_rejoins_and_can_be_replaced(pods: World) -> None:
    """Two members start as is, and the third rejoins. It is then damaged again, fenced by hand and replaced.

    Rolling back the replacement does not start the removed member, although kubelet keeps running. A stopped containerd
    is started, but only after the fence is in place.
    """
    pods.write_until_cut()
    disk_damage.delete_wal(pods.disk("node1"))
    pods.lab.boot()
    pods.lab.isolate()  # otherwise two members could form a quorum during a slow survey
    child = pods.start("recover", *pods.yes, "--ignore-check", "peer-connection", "-o", "json")
    child.wait_for_step("look again", "done")
    pods.lab.isolate(False)
    report = pods.end(child).answer
    assert (report["verdict"], report["predicted_lost_max"]) == ("start as is", 0)
    pods.assert_recovered(report)
    parked = f"/{MANIFESTS}.requorum"
    pods.lab.ssh(
        "node1",
        f"systemctl stop kubelet; mkdir -p {parked}; mv /{MANIFESTS}/etcd.yaml {parked}/etcd.yaml.fenced-fence-x",
    )
    pods.lab.ssh("node1", "pkill -x etcd")
    pods.wait(lambda: "etcd" not in pods.programs("node1"), "etcd has exited")
    disk_damage.delete_wal(pods.disk("node1"))
    pods.lab.ssh("node1", "systemctl start kubelet")
    pods.wait(lambda: pods.programs("node1") & kubeadm.PODS, "kubelet starts the unfenced pods", seconds=90)
    assert "etcd" not in pods.programs("node1")
    before = pods.fingerprints()
    pods.lab.ssh("node1", "systemctl stop containerd")
    yes = pods.yes
    child = pods.start("member", "replace", "node1", *yes, "-o", "json")
    child.wait_for_step("start")
    child.kill()
    pods.requorum("rollback", pods.run_name(), "--take-over", *DISCARD, *yes)
    assert pods.fingerprints()["node1"] == before["node1"]
    assert "etcd" not in pods.programs("node1")
    members = pods.lab.etcdctl("member", "list", hosts=("node2", "node3"))["members"]
    assert sorted(member["name"] for member in members) == ["node2", "node3"]
    with pods.writing(100, patience=50):
        report = pods.requorum("member", "replace", "node1", *pods.yes, "-o", "json").answer
    pods.assert_recovered(report)
    assert pods.set_aside_data(report["run"], "node1") == before["node1"]


@pytest.mark.parametrize("pods", [NEWER_VERSIONS["3.6"]], indirect=True)
def test_rebuild_works_with_kubelet_or_containerd_stopped(pods: World) -> None:
    """kubelet runs on the first host but not on the second. On the third, pods keep running without containerd."""
    break_all_members(pods)
    pods.wait(
        lambda: all(pods.programs(name) & kubeadm.PODS for name in ("node2", "node3")), "pods are running", seconds=120
    )
    for name in ("node2", "node3"):
        pods.lab.ssh(name, "systemctl stop kubelet")
    pods.lab.ssh("node3", "systemctl stop containerd")
    assert pods.programs("node3") & kubeadm.PODS, "containers should outlive containerd"
    before = pods.fingerprints()
    yes = pods.yes
    report = pods.requorum("recover", *yes, "-o", "json").answer
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    pods.assert_recovered(report)
    assert {name: pods.set_aside_data(report["run"], name) for name in before} == before
    assert pods.requorum("check", "-o", "json").answer["state"] == "ok"
    archive = pods.folder / "evidence.tar.gz"
    pods.requorum("evidence", report["run"], "--save", archive)
    with tarfile.open(archive) as file:
        logs = [name for name in file.getnames() if name.endswith(("/etcd.log", "/kubelet.log"))]
    assert len(logs) == 2 * len(pods.hosts)
    pods.requorum("cleanup", report["run"], *yes)
    for host in pods.hosts:
        assert not (host.root / "etc/kubernetes/manifests.requorum").exists()
        assert not (host.root / "var/lib/etcd.requorum").exists()
    pods.audit_writes()


def test_killed_run_is_resumed_and_rolled_back(pods: World) -> None:
    """requorum is killed while it moves manifests, moves data and starts kubelet, and is resumed elsewhere each time.

    One rollback follows the start of kubelet, and another follows the finished run. Both restore the data, manifests
    and units, and start nothing that was not running before.
    """
    break_all_members(pods, autostart=False)
    before = pods.host_states()
    yes = pods.yes
    child = pods.start("recover", *yes, "-o", "json")
    child.wait_for_step("start", "done")
    child.kill()
    pods.requorum("rollback", pods.run_name(), "--take-over", *DISCARD, *yes)
    assert_rolled_back(pods, before)
    child = pods.start("recover", *yes, "-o", "json")
    run = ""
    for phase in (
        "stop services",
        "fence",
        "set aside",
        "configure",
        "start",
        "prove",
        "start services",
    ):
        if child.reaches(phase):
            child.kill()
            run = run or pods.run_name()
            child = pods.resume_elsewhere(run, yes)
    report = pods.end(child).answer
    assert report["verdict"] == "rebuild"
    pods.assert_recovered(report)
    pods.requorum("rollback", run, "--take-over", *DISCARD, *yes)
    assert_rolled_back(pods, before)
    pods.another_machine()
    pods.assert_recovered(pods.recover())


def assert_rolled_back(pods: World, before: dict[str, HostState]) -> None:
    """Check that the hosts are back in their earlier state, with kubelet and all pods stopped."""
    assert pods.host_states() == before
    assert pods.left_over() == []
    for host in pods.hosts:
        assert pods.programs(host.name) == set()
        assert pods.lab.ssh(host.name, "systemctl is-active kubelet", check=False).strip() == "inactive"


def test_fence_survives_a_reboot_and_can_be_lifted(up: Callable[..., World]) -> None:
    """A backup copy of the manifest in kubelet's manifest directory is fenced too."""
    pods = up(kubeadm=True, crictl=True)
    with pods.writing(100):
        pass
    copy = f"cp {MANIFEST_DIR}/etcd.yaml {MANIFEST_DIR}/etcd.yaml.backup"
    pods.lab.ssh("node2", copy)
    yes = pods.yes
    pods.requorum("fence", *yes)
    for host in pods.hosts:
        assert pods.programs(host.name) == set()
        assert pods.lab.ssh(host.name, f"ls {MANIFEST_DIR}").split() == []
    pods.lab.cut("node2")
    pods.lab.boot("node2")
    pods.lab.ssh("node2", "systemctl start kubelet; sleep 8; systemctl is-active kubelet", check=False)
    assert pods.programs("node2") == set()
    pods.requorum("fence", "--lift")
    pods.lab.wait_healthy(150)
    assert pods.left_over() == []
    pods.audit_writes()


def test_pod_start_problems_are_reported_before_any_data_is_moved(pods: World) -> None:
    """The problems are a missing image, a broken runtime, and a pod user who cannot read etcd's keys."""
    break_all_members(pods, autostart=False)
    image = pods.lab.ssh("node3", "ctr -n k8s.io images list -q | grep etcd:").strip()
    pods.lab.ssh("node3", f"ctr -n k8s.io images remove {image}")
    before = pods.fingerprints()
    yes = pods.yes
    ended = pods.requorum("recover", *yes, codes=(REFUSED,))
    assert image in ended.err
    assert "node3" in ended.err
    assert pods.fingerprints() == before
    assert pods.left_over() == []
    pods.lab.ssh("node3", f"ctr -n k8s.io images import {podimages.ETCD_ARCHIVE}")
    pods.lab.ssh(
        "node2",
        "systemctl stop containerd; mv /etc/containerd/config.toml /root/; echo '[' >/etc/containerd/config.toml",
    )
    ended = pods.requorum("recover", *yes, codes=(MIDWAY,))
    assert "containerd" in ended.err
    assert "node2" in ended.err
    assert pods.fingerprints() == before
    pods.requorum("rollback", pods.run_name(), *yes)
    pods.lab.ssh("node2", "mv /root/config.toml /etc/containerd/; systemctl start containerd")
    manifest = pods.lab.host("node2").root / MANIFESTS / "etcd.yaml"
    context = "  securityContext:\n"
    manifest.write_text(manifest.read_text().replace(context, f"{context}    runAsUser: 999\n"))
    said = " ".join(pods.requorum("recover", *yes, codes=(REFUSED,)).err.split())
    assert "node2: etcd runs as user 999, which is denied access to /etc/kubernetes/pki/etcd/server.key" in said
    assert pods.fingerprints() == before
    pods.lab.ssh("node2", said.split("`")[1])
    child = pods.start("recover", *yes, "-o", "json")
    _interrupt_runtime(pods, child, "node2")
    pods.assert_recovered(pods.end(child).answer)
    assert (pods.disk("node2").db.stat().st_uid, pods.disk("node1").db.stat().st_uid) == (999, 0)


def _interrupt_runtime(pods: World, child: Child, host: str) -> None:
    """Stop containerd briefly while the run waits for the pod, so that kubelet exits and systemd restarts it."""
    child.wait_for_step("prove")
    suspend(child)
    pods.lab.ssh(host, "systemctl stop kubelet containerd; pkill -KILL -x etcd; systemctl start kubelet")
    pods.wait(lambda: "auto-restart" in pods.lab.ssh(host, "systemctl show -p SubState kubelet"), "kubelet ends")
    unsuspend(child)
    time.sleep(GRACE_SECONDS + 5)
    pods.lab.ssh(host, "systemctl start containerd")


def test_rebuild_from_a_snapshot_when_all_data_dirs_are_lost(up: Callable[..., World]) -> None:
    """One host has no Python. The etcd image has no etcdutl."""
    version = "3.5.16"  # a version whose etcdctl can restore snapshots
    pods = up(kubeadm=True, no_python=("node3",), no_etcdutl=True, etcd_dir=str(etcds.directory_for(version)))
    with pods.writing():
        pass
    certificates = "/etc/kubernetes/pki/etcd"
    tool = "/proc/$(pgrep -x etcd)/root/usr/local/bin/etcdctl --endpoints https://127.0.0.1:2379"
    client = f"{certificates}/healthcheck-client"
    flags = f"--cacert {certificates}/ca.crt --cert {client}.crt --key {client}.key"
    pods.lab.ssh("node2", f"ETCDCTL_API=3 {tool} {flags} snapshot save /root/backup.db")
    pods.lab.cut()
    for disk in pods.disks.values():
        disk_damage.wipe(disk)
    pods.no_autostart()
    pods.lab.boot()
    name = pods.requorum("plan", "--snapshot", "node2:/root/backup.db", "-o", "json").answer["cluster"]
    args = ["--snapshot", "node2:/root/backup.db", "--yes", "--confirm", name, "-o", "json"]
    report = pods.requorum("recover", *args, codes=(DONE, WITH_WARNINGS)).answer
    assert report["verdict"] == "rebuild"
    assert report["bump"] > 0
    pods.assert_recovered(report)


def test_image_without_a_restore_tool_is_enough(up: Callable[..., World]) -> None:
    """From etcd 3.6 on, etcdctl cannot restore snapshots, and this image has no etcdutl."""
    binaries = etcds.directory_for(NEWER_VERSIONS["3.6"])
    pods = up(kubeadm=True, no_etcdutl=True, etcd_dir=str(binaries))
    break_all_members(pods, autostart=False)
    pods.assert_recovered(pods.recover())


def test_failing_liveness_probe_is_reported_and_the_run_can_resume(pods: World) -> None:
    break_all_members(pods, autostart=False)
    directories = [host.root / MANIFESTS for host in pods.hosts]
    original = [(directory / "etcd.yaml").read_text() for directory in directories]
    for directory, manifest in zip(directories, original, strict=True):
        (directory / "etcd.yaml").write_text(with_failing_probe(manifest))
    yes = pods.yes
    ended = pods.requorum("recover", *yes, codes=(MIDWAY,))
    assert "its livenessProbe asks port 2399" in ended.err
    for directory in directories:
        current = re.sub(r".*--(initial-)?election-t.*\n", "", (directory / "etcd.yaml").read_text())
        current = current.replace("port: 2399\n", "port: 2381\n")
        (directory / "etcd.yaml").write_text(current.replace("failureThreshold: 1\n", "failureThreshold: 100000\n"))
    report = pods.requorum("resume", pods.run_name(), *yes, "-o", "json", codes=(WITH_WARNINGS,)).answer
    assert {reason["code"] for reason in report["warning_reasons"]} == {"restart-loop"}  # from the plan
    pods.assert_recovered(report)


def test_sandbox_name_conflict_is_reported_with_a_removal_command(up: Callable[..., World]) -> None:
    """A killed runtime can leave a sandbox that kubelet does not know, with the name that kubelet needs."""
    pods = up(kubeadm=True, crictl=True)
    with pods.writing(100):
        pass
    sandboxes = json.loads(pods.lab.ssh("node2", "crictl pods --name etcd-node2 -o json"))["items"]
    metadata = {**sandboxes[0]["metadata"], "attempt": 0}
    yes = pods.yes
    pods.requorum("fence", *yes)
    for entry in sandboxes:
        pods.lab.ssh("node2", f"crictl stopp {entry['id']}; crictl rmp {entry['id']}")
    conflicting = {
        "metadata": metadata,
        "log_directory": "/tmp",
        "linux": {"security_context": {"namespace_options": {"network": 2}}},
    }
    (pods.lab.host("node2").root / "root/taken.json").write_text(json.dumps(conflicting))
    sandbox = pods.lab.ssh("node2", "crictl runp /root/taken.json").strip()
    pods.requorum("fence", "--lift")

    def findings_text() -> str:
        return "".join(
            finding["text"] for finding in pods.survey()["verdict"]["findings"] if finding["subject"] == "node2"
        )

    pods.wait(lambda: f"crictl rmp --force {sandbox}" in findings_text(), "the leftover is named", seconds=60)
    pods.lab.ssh("node2", f"crictl rmp --force {sandbox}; systemctl restart kubelet")
    pods.lab.wait_healthy(90)
    assert findings_text() == ""
    pods.audit_writes()


def with_failing_probe(manifest: str) -> str:
    """Return the manifest with a liveness probe that fails long before the first election."""
    yaml, text = YAML(), io.StringIO()
    pod = yaml.load(manifest)
    (container,) = pod["spec"]["containers"]
    del container["startupProbe"]
    container["livenessProbe"] |= {"failureThreshold": 1, "initialDelaySeconds": 0, "periodSeconds": 1}
    container["livenessProbe"]["httpGet"]["port"] = 2399
    container["command"] += ["--election-timeout=50000", "--initial-election-tick-advance=false"]
    yaml.dump(pod, text)
    return text.getvalue()


def test_crashing_member_is_reported_and_the_run_can_resume(pods: World) -> None:
    """etcd cannot open its db. The run must not mistake that for a slow start and wait for minutes."""
    break_all_members(pods, autostart=False)
    yes = pods.yes
    child = pods.start("recover", *yes, "-o", "json")
    child.wait_for_step("configure")
    suspend(child)
    db = pods.disk("node2").db
    db.rename(db.with_name("hidden"))
    db.mkdir()
    unsuspend(child)
    ended = pods.end(child, codes=(MIDWAY,))
    assert "node2 is not running" in ended.err
    pods.lab.ssh("node2", "systemctl stop kubelet; pkill -x etcd", check=False)
    db.rmdir()
    db.with_name("hidden").rename(db)
    pods.assert_recovered(pods.requorum("resume", pods.run_name(), *yes, "-o", "json").answer)
