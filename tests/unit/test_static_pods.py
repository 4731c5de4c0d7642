"""What is known of static pods without a kubelet: configuration, logs, Kubernetes' own data, the plan that goes by them."""

import contextlib
import dataclasses
import json
import os
import time
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.deployments import kubelet
from requorum.deployments.staticpod.values import ControlPod, StaticPodDeployment, StaticPodSpec
from requorum.deployments.systemd.values import UnitSpec
from requorum.deployments.values import AnySpec
from requorum.errors import RequorumError
from requorum.etcdfiles.protowire import bytes_field
from requorum.evidence import codec
from requorum.evidence.model import HostEvidence, MemberEvidence, Service, Unknown
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import cri, pod_logs
from requorum.hosts.system.systemd import Unit
from requorum.inventory import find
from requorum.kubernetes import aftercare
from requorum.procedures import effective_plan, recover
from requorum.procedures.model import Plan
from requorum.procedures.recover import make_plan
from requorum.run.engine import runbook
from requorum.verdict.decide import decide

from .evidence import db, log, member, survey
from .refusals import refuses

CONTAINERD, CRIO = "/run/containerd/containerd.sock", "/var/run/crio/crio.sock"


def unit(argv: tuple[str, ...], **more: object) -> Unit:
    """kubelet's unit with some command line."""
    nothing = {
        "name": kubelet.UNIT,
        "load": "loaded",
        "active": "active",
        "sub": "running",
        "enabled": "enabled",
        "fragment": "",
        "argv": argv,
        "environment": (),
        "env_files": (),
        "user": "root",
        "main_pid": 1,
        "condition": True,
        "result": "",
        "drop_ins": (),
        "fences": (),
        "before": "",
    }
    return Unit(**{**nothing, **more})  # type: ignore[arg-type]


class TestKubelet:
    """Its command line, as kubeadm and Kubespray write it."""

    def test_kubeadms_variables_stand_for_several_words(self, tmp_path: Path) -> None:
        """``$VAR`` alone is split, from Environment= and from files; a file that is not there is passed over."""
        flags = tmp_path / "kubeadm-flags.env"
        flags.write_text(
            'KUBELET_KUBEADM_ARGS="--container-runtime-endpoint=unix:///run/x.sock --hostname-override=CP1"\n'
        )
        one = unit(
            ("/usr/bin/kubelet", "$KUBELET_CONFIG_ARGS", "$KUBELET_KUBEADM_ARGS", "$KUBELET_EXTRA_ARGS", "--v=2"),
            environment=(("KUBELET_CONFIG_ARGS", "--config=/var/lib/kubelet/config.yaml"),),
            env_files=(str(flags), "-/etc/default/kubelet-that-is-not-there"),
        )
        assert kubelet._command_line(LocalConnection(), one) == [
            *("/usr/bin/kubelet", "--config=/var/lib/kubelet/config.yaml"),
            *("--container-runtime-endpoint=unix:///run/x.sock", "--hostname-override=CP1", "--v=2"),
        ]

    def test_a_quote_that_is_not_closed_is_no_bug(self) -> None:
        """systemd takes it, up to the end of the value (extract-word.c, EXTRACT_RELAX); so does this."""
        one = unit(("kubelet", "$EXTRA"), environment=(("EXTRA", "--v=1 --node-labels=x=it's y"),))
        assert kubelet._command_line(LocalConnection(), one) == ["kubelet", "--v=1", "--node-labels=x=its y"]

    @pytest.mark.parametrize("raw", [b"", b"[", b"- a", b"\xff", b"staticPodPath: /other"])
    def test_any_configuration(self, tmp_path: Path, raw: bytes) -> None:
        """A file that kubelet rejects is reported."""
        path = tmp_path / "config.yaml"
        path.write_bytes(raw)
        assert str(path) in kubelet.from_unit(LocalConnection(), unit(("kubelet", f"--config={path}"))).error


@pytest.mark.parametrize(
    ("image", "version", "reference"),
    [
        ("registry.k8s.io/etcd:3.5.15-0", "3.5.15", "registry.k8s.io/etcd:3.5.15-0"),
        ("quay.io/coreos/etcd:v3.5.16", "3.5.16", "quay.io/coreos/etcd:v3.5.16"),
        ("host:5000/etcd:3.5.15-0@sha256:ab", "3.5.15", "host:5000/etcd@sha256:ab"),
        ("host:5000/etcd@sha256:ab", "", "host:5000/etcd@sha256:ab"),
        ("etcd:latest", "", "docker.io/library/etcd:latest"),
        ("coreos/etcd", "", "docker.io/coreos/etcd:latest"),
    ],
)
def test_images(image: str, version: str, reference: str) -> None:
    """The version by the tag, and the name that a runtime keeps."""
    assert StaticPodDeployment(image=image).version == version
    assert cri.canonical_name(image) == reference


class TestLogs:
    """A container's logs, one for each time that it was started."""

    def log(self, folder: Path, number: int, *lines: str, ago: float = 0.0) -> None:
        """Write one, as a runtime does."""
        stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() - ago))
        path = folder / f"kube-system_etcd-cp1_0123/etcd/{number}.log"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(f"{stamp}.08Z stderr F {line}\n" for line in lines))

    def test_its_own_reason(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        """The last fatal line, without what the runtime writes before it; nothing of what is too old."""
        monkeypatch.setattr(pod_logs, "LOGS", tmp_path)
        assert pod_logs.read_fatal_error("kube-system", "etcd-cp1", "etcd", 60) == ""
        self.log(tmp_path, 0, '{"level":"info"}', '{"level":"fatal","msg":"crc"}', "goroutine 1")
        assert pod_logs.read_fatal_error("kube-system", "etcd-cp1", "etcd", 60).startswith(
            '{"level":"fatal","msg":"crc"} ('
        )
        assert pod_logs.read_fatal_error("kube-system", "etcd-cp1", "etcd", 0) == ""

    def test_an_old_reason_in_a_new_file(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        """A file that is written to now may begin with the end of a start before: that is not why this one died."""
        monkeypatch.setattr(pod_logs, "LOGS", tmp_path)
        self.log(tmp_path, 0, '{"level":"fatal","msg":"old"}', ago=3600)
        assert pod_logs.read_fatal_error("kube-system", "etcd-cp1", "etcd", 60) == ""
        assert "old" in pod_logs.read_fatal_error("kube-system", "etcd-cp1", "etcd", 7200)

    def test_ended_from_outside(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        """Started anew and again, without a failure of its own; a log that is a dangling link is passed over."""
        monkeypatch.setattr(pod_logs, "LOGS", tmp_path)
        words = ("kube-system", "etcd-cp1", "etcd", 60)
        self.log(tmp_path, 1, '{"level":"info","signal":"terminated"}')
        assert pod_logs.diagnose_restarts(*words) == "", "once may be chance"
        self.log(tmp_path, 2, '{"level":"info","signal":"terminated"}')
        self.log(tmp_path, 3, '{"level":"info"}')
        assert "restarted etcd-cp1 3 times" in pod_logs.diagnose_restarts(*words)
        (tmp_path / "kube-system_etcd-cp1_0123/etcd/9.log").symlink_to("gone")
        assert "restarted etcd-cp1 3 times" in pod_logs.diagnose_restarts(*words)
        self.log(tmp_path, 2, "panic: torn")
        assert pod_logs.diagnose_restarts(*words) == "", "it has a reason of its own"
        self.log(tmp_path, 2, '{"level":"info"}')
        hour_ago = time.time() - 3600
        os.utime(tmp_path / "kube-system_etcd-cp1_0123/etcd/2.log", (hour_ago, hour_ago))
        assert pod_logs.diagnose_restarts(*words) == "", "it was ended long before this start"


def stored(*webhooks: bytes) -> bytes:
    """A webhook configuration as Kubernetes stores it."""
    raw = bytes_field(1, bytes_field(1, b"name")) + b"".join(bytes_field(2, webhook) for webhook in webhooks)
    return b"k8s\x00" + bytes_field(1, b"type") + bytes_field(2, raw)


def webhook(policy: bytes, service: bytes = b"guard") -> bytes:
    """One webhook that a service answers."""
    named = bytes_field(1, b"guards") + bytes_field(2, service)
    return bytes_field(1, b"w") + bytes_field(2, bytes_field(1, named)) + bytes_field(4, policy)


KEY = "/registry/validatingwebhookconfigurations/policy"


class TestAfterCare:
    """What in Kubernetes' own data may hinder its return."""

    def test_a_webhook_that_must_not_fail(self) -> None:
        """It is named, with the command; one that may fail, or that a URL answers, is not."""
        (note,) = aftercare.webhook_notes(KEY, stored(webhook(b"Ignore", b"other"), webhook(b"Fail")))
        assert "kubectl delete validatingwebhookconfiguration policy" in note
        assert "guards/guard" in note
        assert "other" not in note
        assert aftercare.webhook_notes(KEY, stored(webhook(b"Ignore"))) == ()
        assert aftercare.webhook_notes(KEY, stored(bytes_field(2, bytes_field(3, b"https://x")))) == ()
        assert aftercare.webhook_notes("/registry/pods/a/b", stored(webhook(b"Fail"))) == ()

    @given(st.binary(max_size=60))
    def test_any_value(self, raw: bytes) -> None:
        """JSON, encrypted or torn: nothing is said, nothing breaks."""
        assert aftercare.webhook_notes(KEY, raw) == () or raw.startswith(b"k8s\x00")
        aftercare.webhook_notes(KEY, b"k8s\x00" + raw)


@given(
    st.text(max_size=40) | st.just('{"containers":[{"id":1,"labels":{}}]}') | st.just('{"containers":[{"labels":1}]}')
)
def test_any_answer_of_a_runtime(said: str) -> None:
    """It is read, or refused with an error of ours."""
    with contextlib.suppress(RequorumError):
        assert cri._parse_crictl_ids(said, "containers", "kube-system", "etcd-cp1") == []


@pytest.mark.parametrize("key", ["containers", "items"])
def test_what_crictl_lists(key: str) -> None:
    """Containers and sandboxes are known by kubelet's labels alone, whichever runtime adds its own; one may have none."""
    labels = {"io.kubernetes.pod.name": "etcd-cp1", "io.kubernetes.pod.namespace": "kube-system"}
    rows = [
        {"id": "containerd's", "labels": labels},
        {"id": "cri-o's", "labels": {**labels, "io.kubernetes.container.name": "POD"}, "runtimeHandler": ""},
        {"id": "elsewhere", "labels": {**labels, "io.kubernetes.pod.namespace": "default"}},
        {"id": "by hand"},
    ]
    assert cri._parse_crictl_ids(json.dumps({key: rows}), key, "kube-system", "etcd-cp1") == ["containerd's", "cri-o's"]
    assert cri._parse_crictl_ids("{}", key, "kube-system", "etcd-cp1") == []


def pod(number: int, socket: str = CONTAINERD) -> MemberEvidence:
    """A member that is a static pod, whose log is damaged."""
    made = StaticPodDeployment(
        manifests=("/etc/kubernetes/manifests/etcd.yaml",),
        image="registry.k8s.io/etcd:3.5.30-0",
        pod=f"etcd-cp{number}",
        namespace="kube-system",
        container="etcd",
        socket=socket,
        wanted=True,
    )
    found = member(number, db(90), log(number, 100, hole=50))
    return dataclasses.replace(found, deployment=made, tools=Unknown(unknown="in the image"))


def plan(*those: MemberEvidence, tools: str = "") -> Plan:
    """The plan for them, on hosts with a control plane in pods."""
    server = ControlPod(
        manifest="/etc/kubernetes/manifests/kube-apiserver.yaml",
        program="kube-apiserver",
        pod="kube-apiserver-cp1",
        namespace="kube-system",
        socket=CONTAINERD,
    )
    service = Service(unit=kubelet.UNIT, active="active", wanted=True)
    hosts = tuple(
        HostEvidence(name=member.host, roles=("etcd",), services=(service,), pods=(server,)) for member in those
    )
    evidence = dataclasses.replace(survey(*those), hosts=hosts)
    return runbook.with_commands(make_plan(evidence, decide(evidence), run="r1", tools=tools))


class TestPlan:
    """A plan for static pods."""

    def test_programs_are_brought_once_etcd_is_fenced(self) -> None:
        """It may take the runtime to be started, so not before; but before anything needs them."""
        kinds = [phase.steps[0].kind for phase in plan(pod(1), pod(2), pod(3)).phases]
        assert kinds.index("fence") < kinds.index("bring tools") < kinds.index("look again")

    def test_a_person_could_type_it(self) -> None:
        """Manifests go out of kubelet's folder before kubelet stops, and come back after the data, in the right order."""
        made = plan(pod(1), pod(2), pod(3))
        lines = {step.kind: "\n".join(step.commands) for phase in made.phases for step in phase.steps}
        parked = "/etc/kubernetes/manifests.requorum"
        assert f"mv -n /etc/kubernetes/manifests/etcd.yaml {parked}/etcd.yaml.fenced-r1" in lines["fence"]
        stop = lines["stop services"]
        assert stop.index("kube-apiserver.yaml") < stop.index("systemctl stop kubelet.service") < stop.index("pkill")
        assert "--initial-cluster-token=requorum-r1" in lines["configure"]
        assert "systemctl start --no-block containerd kubelet" in lines["start"]
        assert f"mv -n {parked}/kube-apiserver.yaml.fenced-r1" in lines["start services"]
        assert "images mount registry.k8s.io/etcd:3.5.30-0" in lines["bring tools"]

    def test_a_runtime_that_lets_nothing_be_taken_out(self) -> None:
        """Said before anything is stopped, unless the programs are brought along."""
        those = [pod(1, CRIO), pod(2, CRIO), pod(3, CRIO)]
        with refuses("binaries-missing"):
            plan(*those)
        assert plan(*those, tools="/opt/etcd").members[0].bring_tools

    def test_it_can_be_saved(self) -> None:
        """And read again, on another machine."""
        made = plan(pod(1), pod(2), pod(3))

        assert codec.decode(msgspec.json.encode(made), Plan) == made

    def test_what_keeps_it_from_running_is_said(self) -> None:
        """As a finding of its member."""
        one = dataclasses.replace(pod(1), hindrance="a sandbox that is left over has the name it wants")
        findings = decide(survey(one, pod(2), pod(3))).findings
        (blocked,) = (finding for finding in findings if finding.code == "start-blocked")
        assert blocked.subject == "m1"
        assert one.hindrance in blocked.text


@pytest.mark.parametrize(
    ("kind", "deployment"),
    [("kubeadm", StaticPodSpec()), ("host", UnitSpec()), ("docker", UnitSpec()), ("", UnitSpec())],
)
def test_kubesprays_deployment_types(tmp_path: Path, kind: str, deployment: AnySpec) -> None:
    """How etcd runs is the inventory's word; where it has none, it is looked for on the host."""
    variable = f"    etcd_deployment_type: {kind}\n" if kind else "    x: y\n"
    path = tmp_path / "hosts.yaml"
    path.write_text(f"all:\n  vars:\n{variable}  children:\n    etcd:\n      hosts:\n        n1:\n")
    (host,) = find.open_inventory(path).hosts
    assert host.etcd == deployment
    assert not host.assumed


def test_hosts_alone() -> None:
    """Nobody said what they are for: whatever is found there counts."""
    hosts = find.open_inventory(None, "cp1,root@cp2").hosts
    assert [(host.name, host.assumed) for host in hosts] == [("cp1", True), ("cp2", True)]


def test_a_plan_without_pins_keeps_the_numbers_of_its_steps() -> None:
    """Also where the last look has the source built elsewhere: a journal knows steps by their ids."""
    now = plan(pod(1), pod(2), pod(3))
    agreed = recover.with_phases(now, [phase for phase in recover.REBUILD if not phase[1].endswith("images")])
    elsewhere = next(member.name for member in now.members if member.name != now.source_on)
    decided = effective_plan.apply_decision(
        agreed, effective_plan.make_decision(agreed, dataclasses.replace(now, source_on=elsewhere), (), ())
    )
    before, after = ([phase.steps[0].id.partition("/")[0] for phase in made.phases] for made in (agreed, decided))
    assert before == after
