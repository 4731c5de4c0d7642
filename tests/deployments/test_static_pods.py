"""Static pod support that needs no running kubelet: settings, container logs, webhooks and recovery plans."""

import contextlib
import dataclasses
import json
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.base.errors import RequorumError
from requorum.deployments import kubelet
from requorum.deployments.staticpod.values import ControlPod, StaticPodDeployment, StaticPodSpec
from requorum.deployments.systemd.values import UnitSpec
from requorum.deployments.values import AnySpec
from requorum.etcd.protowire import bytes_field
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import cri
from requorum.hosts.system.systemd import Unit
from requorum.inventory import find
from requorum.plans import effective_plan, recover
from requorum.plans.model import Plan
from requorum.plans.recover import make_plan
from requorum.runs.engine import runbook
from requorum.runs.kubernetes import aftercare
from requorum.survey.evidence import codec
from requorum.survey.evidence.model import HostEvidence, MemberEvidence, Service, Unknown
from requorum.verdict.decide import decide
from tests.helpers.evidence import db, log, member, survey
from tests.helpers.refusals import refuses

CONTAINERD, CRIO = "/run/containerd/containerd.sock", "/var/run/crio/crio.sock"


def unit(argv: tuple[str, ...], **overrides: object) -> Unit:
    """Return a kubelet unit with the given command line."""
    defaults = {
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
    return Unit(**{**defaults, **overrides})  # type: ignore[arg-type]


class TestKubelet:
    """Reading kubelet's command line as kubeadm and Kubespray write it."""

    def test_kubeadm_variables_expand_to_several_arguments(self, tmp_path: Path) -> None:
        """Variables come from Environment= and from env files. A missing optional file is skipped."""
        flags = tmp_path / "kubeadm-flags.env"
        flags.write_text(
            'KUBELET_KUBEADM_ARGS="--container-runtime-endpoint=unix:///run/x.sock --hostname-override=CP1"\n'
        )
        kubelet_unit = unit(
            ("/usr/bin/kubelet", "$KUBELET_CONFIG_ARGS", "$KUBELET_KUBEADM_ARGS", "$KUBELET_EXTRA_ARGS", "--v=2"),
            environment=(("KUBELET_CONFIG_ARGS", "--config=/var/lib/kubelet/config.yaml"),),
            env_files=(str(flags), "-/etc/default/kubelet-that-is-not-there"),
        )
        assert kubelet.read_command(LocalConnection(), kubelet_unit)[0] == [
            *("/usr/bin/kubelet", "--config=/var/lib/kubelet/config.yaml"),
            *("--container-runtime-endpoint=unix:///run/x.sock", "--hostname-override=CP1", "--v=2"),
        ]

    def test_unclosed_quote_extends_to_the_end_of_the_value(self) -> None:
        """systemd does the same (extract-word.c, EXTRACT_RELAX)."""
        kubelet_unit = unit(("kubelet", "$EXTRA"), environment=(("EXTRA", "--v=1 --node-labels=x=it's y"),))
        assert kubelet.read_command(LocalConnection(), kubelet_unit)[0] == ["kubelet", "--v=1", "--node-labels=x=its y"]

    @pytest.mark.parametrize("raw", [b"", b"[", b"- a", b"\xff", b"staticPodPath: /other"])
    def test_invalid_config_file_is_reported(self, tmp_path: Path, raw: bytes) -> None:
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
def test_image_reference_gives_the_version_and_canonical_name(image: str, version: str, reference: str) -> None:
    assert StaticPodDeployment(image=image).version == version
    assert cri.canonical_name(image) == reference


def webhook_configuration(*webhooks: bytes) -> bytes:
    """Encode a webhook configuration as Kubernetes stores it."""
    raw = bytes_field(1, bytes_field(1, b"name")) + b"".join(bytes_field(2, webhook) for webhook in webhooks)
    return b"k8s\x00" + bytes_field(1, b"type") + bytes_field(2, raw)


def webhook(policy: bytes, service: bytes = b"guard") -> bytes:
    """Encode a webhook that is backed by a service."""
    reference = bytes_field(1, b"guards") + bytes_field(2, service)
    return bytes_field(1, b"w") + bytes_field(2, bytes_field(1, reference)) + bytes_field(4, policy)


KEY = "/registry/validatingwebhookconfigurations/policy"


class TestAfterCare:
    """Warnings about stored objects that may block Kubernetes after a recovery."""

    def test_only_fail_closed_service_webhooks_are_reported(self) -> None:
        (note,) = aftercare.webhook_notes(KEY, webhook_configuration(webhook(b"Ignore", b"other"), webhook(b"Fail")))
        assert "kubectl delete validatingwebhookconfiguration policy" in note
        assert "guards/guard" in note
        assert "other" not in note
        assert aftercare.webhook_notes(KEY, webhook_configuration(webhook(b"Ignore"))) == ()
        assert aftercare.webhook_notes(KEY, webhook_configuration(bytes_field(2, bytes_field(3, b"https://x")))) == ()
        assert aftercare.webhook_notes("/registry/pods/a/b", webhook_configuration(webhook(b"Fail"))) == ()

    @given(st.binary(max_size=60))
    def test_arbitrary_values_do_not_crash(self, raw: bytes) -> None:
        assert aftercare.webhook_notes(KEY, raw) == () or raw.startswith(b"k8s\x00")
        aftercare.webhook_notes(KEY, b"k8s\x00" + raw)


@given(
    st.text(max_size=40) | st.just('{"containers":[{"id":1,"labels":{}}]}') | st.just('{"containers":[{"labels":1}]}')
)
def test_arbitrary_crictl_output_raises_only_requorum_errors(output: str) -> None:
    with contextlib.suppress(RequorumError):
        assert cri._parse_crictl_ids(output, "containers", "kube-system", "etcd-cp1") == []


@pytest.mark.parametrize("key", ["containers", "items"])
def test_containers_and_sandboxes_are_matched_by_kubelet_labels(key: str) -> None:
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
    """Return a static pod member with a damaged WAL."""
    deployment = StaticPodDeployment(
        manifests=("/etc/kubernetes/manifests/etcd.yaml",),
        image="registry.k8s.io/etcd:3.5.30-0",
        pod=f"etcd-cp{number}",
        namespace="kube-system",
        container="etcd",
        socket=socket,
        wanted=True,
    )
    evidence = member(number, db(90), log(number, 100, hole=50))
    return dataclasses.replace(evidence, deployment=deployment, tools=Unknown(unknown="in the image"))


def plan(*members: MemberEvidence, tools: str = "") -> Plan:
    """Return a recovery plan for members whose hosts also run kube-apiserver as a static pod."""
    server = ControlPod(
        manifest="/etc/kubernetes/manifests/kube-apiserver.yaml",
        program="kube-apiserver",
        pod="kube-apiserver-cp1",
        namespace="kube-system",
        socket=CONTAINERD,
    )
    service = Service(unit=kubelet.UNIT, active="active", wanted=True)
    hosts = tuple(
        HostEvidence(name=member.host, roles=("etcd",), services=(service,), pods=(server,)) for member in members
    )
    evidence = dataclasses.replace(survey(*members), hosts=hosts)
    return runbook.with_commands(make_plan(evidence, decide(evidence), run="r1", bin_dir=tools))


class TestPlan:
    """Recovery plans for static pods."""

    def test_binaries_are_extracted_between_the_fence_and_the_resurvey(self) -> None:
        """Extraction may have to start the container runtime, so etcd must be fenced first."""
        kinds = [phase.steps[0].kind for phase in plan(pod(1), pod(2), pod(3)).phases]
        assert kinds.index("fence") < kinds.index("bring tools") < kinds.index("look again")

    def test_runbook_moves_manifests_out_before_stopping_kubelet(self) -> None:
        recovery = plan(pod(1), pod(2), pod(3))
        lines = {step.kind: "\n".join(step.commands) for phase in recovery.phases for step in phase.steps}
        parked = "/etc/kubernetes/manifests.requorum"
        assert f"mv -n /etc/kubernetes/manifests/etcd.yaml {parked}/etcd.yaml.fenced-r1" in lines["fence"]
        stop = lines["stop services"]
        assert stop.index("kube-apiserver.yaml") < stop.index("systemctl stop kubelet.service") < stop.index("pkill")
        assert "--initial-cluster-token=requorum-r1" in lines["configure"]
        assert "systemctl start --no-block containerd kubelet" in lines["start"]
        assert f"mv -n {parked}/kube-apiserver.yaml.fenced-r1" in lines["start services"]
        assert "images mount registry.k8s.io/etcd:3.5.30-0" in lines["bring tools"]

    def test_runtime_that_cannot_extract_binaries_requires_supplied_ones(self) -> None:
        members = [pod(1, CRIO), pod(2, CRIO), pod(3, CRIO)]
        with refuses("binaries-missing"):
            plan(*members)
        assert plan(*members, tools="/opt/etcd").members[0].bring_tools

    def test_plan_survives_a_json_round_trip(self) -> None:
        recovery = plan(pod(1), pod(2), pod(3))

        assert codec.decode(msgspec.json.encode(recovery), Plan) == recovery

    def test_start_blocker_is_reported_as_a_finding(self) -> None:
        first = dataclasses.replace(pod(1), hindrance="a leftover sandbox is using its name")
        findings = decide(survey(first, pod(2), pod(3))).findings
        (blocked,) = (finding for finding in findings if finding.code == "start-blocked")
        assert blocked.subject == "m1"
        assert first.hindrance in blocked.text


@pytest.mark.parametrize(
    ("kind", "deployment"),
    [("kubeadm", StaticPodSpec()), ("host", UnitSpec()), ("docker", UnitSpec()), ("", UnitSpec())],
)
def test_kubespray_deployment_type_selects_the_deployment(tmp_path: Path, kind: str, deployment: AnySpec) -> None:
    variable = f"    etcd_deployment_type: {kind}\n" if kind else "    x: y\n"
    path = tmp_path / "hosts.yaml"
    path.write_text(f"all:\n  vars:\n{variable}  children:\n    etcd:\n      hosts:\n        n1:\n")
    (host,) = find.open_inventory(path).hosts
    assert host.etcd == deployment
    assert not host.assumed


def test_hosts_without_an_inventory_have_assumed_roles() -> None:
    hosts = find.open_inventory(None, "cp1,root@cp2").hosts
    assert [(host.name, host.assumed) for host in hosts] == [("cp1", True), ("cp2", True)]


def test_plan_without_image_pins_keeps_its_step_numbers() -> None:
    """The journal refers to steps by ID, so the numbers must stay even if the re-survey moves the source."""
    now = plan(pod(1), pod(2), pod(3))
    approved = recover.with_phases(now, [phase for phase in recover.REBUILD if not phase[1].endswith("images")])
    elsewhere = next(member.name for member in now.members if member.name != now.source_on)
    decided = effective_plan.apply_decision(
        approved, effective_plan.make_decision(approved, dataclasses.replace(now, source_on=elsewhere), (), ())
    )
    before, after = (
        [phase.steps[0].id.partition("/")[0] for phase in recovery.phases] for recovery in (approved, decided)
    )
    assert before == after
