"""Reading etcd's static pod manifest, mapping its paths to the host, and editing it with minimal changes."""

import difflib
import io
import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from ruamel.yaml import YAML

from requorum.base.errors import RequorumError
from requorum.deployments import manifest, settings
from requorum.deployments.podvariables import Node
from requorum.deployments.staticpod import driver as staticpod
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.hosts.connection import LocalConnection

PATH = "/etc/kubernetes/manifests/etcd.yaml"
KUBEADM, JOINED = (
    (Path(__file__).parent.parent / f"data/kubeadm/{name}.yaml").read_bytes() for name in ("etcd-first", "etcd-joined")
)
"""The manifests that kubeadm 1.34.4 wrote on a cluster's first host and on a host that joined later."""
HANDWRITTEN = b"""# written by hand
apiVersion: v1
kind: Pod
metadata: {name: store}
spec:
  containers:
    - name: sidecar
      image: busybox
    - name: db
      image: "example.org/etcd:v3.5.16"   # pinned
      command: ['/usr/local/bin/etcd', --name, one]
      args:
        - --initial-cluster-state
        - new
        - '--data-dir=/data/etcd'
      env:
        - name: ETCD_INITIAL_CLUSTER_TOKEN
          value: old
        - name: ETCD_WAL_DIR
          value: /fast/wal
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: fast, mountPath: /fast/, subPath: etcd}
        - {name: scratch, mountPath: /tmp}
  volumes:
    - {name: data, hostPath: {path: /srv}}
    - {name: fast, hostPath: {path: /nvme/}}
    - {name: scratch, emptyDir: {}}
"""


def changed_lines(before: bytes, after: bytes) -> list[str]:
    """Return the lines that differ, prefixed with - or +."""
    lines = difflib.unified_diff(before.decode().splitlines(), after.decode().splitlines(), n=0, lineterm="")
    return [line for line in lines if not line.startswith(("---", "+++", "@@"))]


def read(raw: bytes) -> manifest.EtcdPod:
    """Parse a manifest that must contain an etcd container."""
    pod = manifest.read(raw, PATH)
    assert pod is not None
    return pod


def test_kubeadm_manifest_yields_the_member_config() -> None:
    pod = read(KUBEADM)
    assert (pod.name, pod.namespace, pod.container, pod.image) == (
        *("etcd", "kube-system", "etcd"),
        "registry.k8s.io/etcd:3.5.30-0",
    )
    config = settings.member_config(pod.settings, PATH)
    assert (config.name, config.data_dir, config.wal_dir) == ("cp1", "/var/lib/etcd", "/var/lib/etcd/member/wal")
    assert (config.endpoint, config.peer_urls) == ("https://10.0.0.1:2379", ("https://10.0.0.1:2380",))
    assert (config.ca, config.corrupt_check, config.state) == ("/etc/kubernetes/pki/etcd/ca.crt", True, "new")
    assert config.peer is not None
    assert config.peer.key == "/etc/kubernetes/pki/etcd/peer.key"
    joined = settings.member_config(read(JOINED).settings, PATH)
    assert (joined.name, joined.state, joined.initial_cluster.count("cp")) == ("cp2", "existing", 3)


def test_paths_map_to_the_host_and_flags_override_variables() -> None:
    pod = read(HANDWRITTEN)
    assert (pod.name, pod.namespace, pod.container) == ("store", "default", "db")
    assert pod.settings["data-dir"] == "/srv/etcd"
    assert pod.settings["wal-dir"] == "/nvme/etcd/wal"
    assert (pod.settings["name"], pod.settings["initial-cluster-token"]) == ("one", "old")
    assert read(HANDWRITTEN.replace(b"ETCD_WAL_DIR", b"ETCD_DATA_DIR")).settings["data-dir"] == "/srv/etcd"


def test_data_dir_outside_a_host_path_volume_is_refused() -> None:
    for other in (b"--data-dir=/home/etcd", b"--data-dir=/tmp/etcd"):
        with pytest.raises(RequorumError, match="no volume of type hostPath"):
            manifest.read(HANDWRITTEN.replace(b"--data-dir=/data/etcd", other), PATH)


def test_edit_is_minimal_and_idempotent() -> None:
    all_three = ",".join(f"cp{number}=https://10.0.0.{number}:2380" for number in (1, 2, 3))
    changes = {"initial-cluster": all_three, "initial-cluster-state": "existing"}
    changed = manifest.edit(KUBEADM, changes, PATH)
    assert changed_lines(KUBEADM, changed) == [
        "-    - --initial-cluster=cp1=https://10.0.0.1:2380",
        f"+    - --initial-cluster={all_three}",
        "+    - --initial-cluster-state=existing",
    ]
    assert manifest.edit(changed, changes, PATH) == changed
    assert {name: read(changed).settings[name] for name in changes} == changes


def test_each_flag_reports_its_own_line_number() -> None:
    """One flag's name can be a suffix of another's, as with --cert-file and --peer-cert-file."""
    lines = KUBEADM.decode().splitlines()
    flags = [entry for entry in read(KUBEADM).entries if entry.setting.by == "flag"]
    assert "cert-file" in {entry.setting.name for entry in flags}
    for entry in flags:
        line = lines[int(entry.setting.where.rpartition(":")[2]) - 1]
        assert line.strip().startswith(f"- --{entry.setting.name}="), entry


def test_two_word_flags_and_variables_are_edited_in_place() -> None:
    changes = {"initial-cluster-state": "existing", "initial-cluster-token": "fresh"}
    changed = manifest.edit(HANDWRITTEN, changes, PATH)
    assert {name: read(changed).settings[name] for name in changes} == changes
    assert changed_lines(HANDWRITTEN, changed)[:2] == ["-        - new", "+        - existing"]
    assert b"# written by hand" in changed
    assert b"# pinned" in changed
    assert b"- new" not in changed


@pytest.mark.parametrize(
    "raw", [b"kind: Service\n", b"kind: Pod\nspec: {containers: [{name: a, command: [kube-apiserver]}]}\n"]
)
def test_manifest_without_etcd_is_ignored(raw: bytes) -> None:
    assert manifest.read(raw, PATH) is None


@pytest.mark.parametrize(
    "raw",
    [b"", b"- a\n", b"\xff", b"{", b"kind: Pod\nspec: 1\n", b"kind: Pod\nspec: {containers: [{command: etcd}]}\n"],
)
def test_error_for_an_invalid_manifest_names_the_file(raw: bytes) -> None:
    with pytest.raises(RequorumError, match=PATH):
        manifest.read(raw, PATH)


def test_user_comes_from_the_container_then_the_pod_then_defaults_to_root() -> None:
    assert read(KUBEADM).user == 0
    of_pod = KUBEADM.replace(b"  securityContext:\n", b"  securityContext:\n    runAsUser: 7\n")
    assert read(of_pod).user == 7
    assert (
        read(of_pod.replace(b"    name: etcd\n", b"    securityContext: {runAsUser: 8}\n    name: etcd\n", 1)).user == 8
    )


KEYS = [
    "securityContext",
    "kind",
    "spec",
    "containers",
    "command",
    "args",
    "env",
    "name",
    "value",
    "volumes",
    "volumeMounts",
    "hostPath",
]
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5) | st.just("etcd"),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(KEYS), inner, max_size=4),
    max_leaves=25,
)


@given(VALUES, VALUES)
def test_arbitrary_yaml_is_read_or_refused_without_a_crash(pod: object, container: object) -> None:
    for data in (pod, {"kind": "Pod", "spec": pod}, {"kind": "Pod", "spec": {"containers": [container]}}):
        buffer = io.BytesIO()
        YAML(typ="safe", pure=True).dump(data, buffer)
        try:
            manifest.read_pod(buffer.getvalue(), PATH)
            manifest.read(buffer.getvalue(), PATH)
            manifest.edit(buffer.getvalue(), {"name": "x"}, PATH)
        except RequorumError:
            continue


def pod_of(command: str, *, env: str = "[]", more: str = "", metadata: str = "{name: etcd}") -> bytes:
    """Return the manifest of an etcd pod with the given command and environment."""
    return f"""apiVersion: v1
kind: Pod
metadata: {metadata}
spec:
  containers:
  - name: etcd
    image: registry.k8s.io/etcd:3.5.30-0
    command: {command}
    env: {env}{more}
    volumeMounts:
    - {{mountPath: /var/lib/etcd, name: data}}
  volumes:
  - {{name: data, hostPath: {{path: /srv/etcd}}}}
""".encode()


FROM_FIELD = "{{name: {name}, valueFrom: {{fieldRef: {{fieldPath: {path}}}}}}}"
NODE = Node(name="cp1", ip="10.0.0.1")


class TestVariables:
    """``$(NAME)`` references are expanded as kubelet expands them."""

    @pytest.mark.parametrize(
        ("env", "word", "value"),
        [
            ("[{name: A, value: m1}]", "$(A)", "m1"),
            ("[{name: A, value: m}, {name: B, value: $(A)1}]", "$(B)", "m1"),
            ("[{name: B, value: $(A)1}, {name: A, value: m}]", "$(B)", "$(A)1"),
            ("[{name: A, value: m1}]", "$$(A)", "$(A)"),
            ("[{name: A, value: m1}]", "$(NONE)-$(A)", "$(NONE)-m1"),
            ("[{name: A}]", "x$(A)", "x"),
            ("[{name: A, value: a}, {name: A, value: b}]", "$(A)", "b"),
            (f"[{FROM_FIELD.format(name='A', path='metadata.name')}]", "$(A)", "etcd-cp1"),
            (f"[{FROM_FIELD.format(name='A', path='metadata.namespace')}]", "$(A)", "default"),
            (f"[{FROM_FIELD.format(name='A', path='spec.nodeName')}]", "$(A)", "cp1"),
            (f"[{FROM_FIELD.format(name='A', path='status.podIP')}]", "$(A)", "10.0.0.1"),
        ],
    )
    def test_references_expand_from_earlier_variables_and_pod_fields(self, env: str, word: str, value: str) -> None:
        raw = pod_of(f'[etcd, "--name={word}", --data-dir=/var/lib/etcd]', env=env)
        pod = manifest.read(raw, PATH, NODE)
        assert pod is not None
        assert pod.settings["name"] == value

    @pytest.mark.parametrize(
        "env",
        [
            FROM_FIELD.format(name="A", path="metadata.uid"),
            FROM_FIELD.format(name="A", path="status.hostIP"),
            "{name: A, valueFrom: {secretKeyRef: {name: s, key: k}}}",
            "{name: A, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}",
        ],
    )
    def test_unresolvable_variable_is_refused_only_if_etcd_uses_it(self, env: str) -> None:
        for command, more in (("[etcd, --name=$(A)]", ""), ("[etcd, --name=$(B)]", ", {name: B, value: x$(A)}")):
            with pytest.raises(RequorumError, match=r"\$\([AB]\)"):
                manifest.read(pod_of(command, env=f"[{env}{more}]"), PATH, Node(name="cp1"))
        with pytest.raises(RequorumError, match="ETCD_NAME"):
            manifest.read(pod_of("[etcd]", env=f"[{env.replace('name: A', 'name: ETCD_NAME', 1)}]"), PATH)
        assert read(pod_of("[etcd, --name=m1, --data-dir=/var/lib/etcd]", env=f"[{env}]")).settings["name"] == "m1"

    def test_env_from_is_refused(self) -> None:
        """The variables that envFrom adds cannot be determined from the manifest."""
        more = "\n    envFrom: [{configMapRef: {name: settings}}]"
        with pytest.raises(RequorumError, match="envFrom"):
            read(pod_of("[etcd, --data-dir=/var/lib/etcd]", more=more))


class TestShells:
    """Pods that start etcd through a shell."""

    PLAIN = '[/bin/sh, -ec, "exec etcd --name=m1 --data-dir=/var/lib/etcd --initial-cluster-state new"]'

    def test_simple_command_is_read_and_edited_in_place(self) -> None:
        assert read(pod_of(self.PLAIN)).settings["data-dir"] == "/srv/etcd"
        changed = manifest.edit(
            pod_of(self.PLAIN), {"initial-cluster-state": "existing", "initial-cluster-token": "t"}, PATH
        )
        values = read(changed).settings
        assert (values["initial-cluster-state"], values["initial-cluster-token"], values["name"]) == (
            "existing",
            "t",
            "m1",
        )
        assert b"/bin/sh" in changed

    def test_edit_keeps_the_references_that_kubelet_expands(self) -> None:
        command = '[sh, -c, "P=$$(nproc) exec etcd --name=$(A) --data-dir=/var/lib/etcd"]'
        changed = manifest.edit(pod_of(command, env="[{name: A, value: m1}]"), {"initial-cluster": "$(A) b"}, PATH)
        assert b"P=$$(nproc) exec etcd --name=$(A) " in changed
        assert read(changed).settings["initial-cluster"] == "$(A) b"

    def test_prefix_is_followed_but_a_sidecar_that_names_the_data_dir_is_not_etcd(self) -> None:
        raw = pod_of("[nice, -n, '5', etcd, --data-dir=/var/lib/etcd]")
        assert read(manifest.edit(raw, {"initial-cluster": "a"}, PATH)).spec["command"][3:] == [
            *("etcd", "--data-dir=/var/lib/etcd", "--initial-cluster=a")
        ]
        assert manifest.read(pod_of("[tini, --, backup, /var/lib/etcd]"), PATH) is None

    def test_backslash_continuations_are_supported(self) -> None:
        raw = pod_of(
            '["sh", "-c"]', more='\n    args: ["exec etcd \\\\\\n  --name=m1 \\\\\\n  --data-dir=/var/lib/etcd"]'
        )
        assert read(raw).settings["name"] == "m1"
        edited = read(manifest.edit(raw, {"initial-cluster-state": "existing"}, PATH)).settings
        assert (edited["name"], edited["initial-cluster-state"]) == ("m1", "existing")

    @pytest.mark.parametrize(
        "script",
        [
            "exec etcd --name=$HOSTNAME",
            "exec etcd --data-dir=${DIR:-/var/lib/etcd}",
            ". /etc/settings; exec etcd --data-dir=/var/lib/etcd",
            "rm -rf /var/lib/etcd/*; exec etcd --data-dir=/var/lib/etcd",
            "cd /var/lib; mv etcd/member /tmp; exec etcd --data-dir=etcd",
            "exec gosu 1000 etcd --data-dir=/var/lib/etcd",
            "V=ETCD_INITIAL_CLUSTER; exec env $V=a etcd --data-dir=/var/lib/etcd",
        ],
    )
    def test_complex_script_is_detected_as_etcd_but_refused(self, script: str) -> None:
        raw = pod_of(f'[/bin/sh, -c, "{script}"]')
        with pytest.raises(RequorumError, match="/bin/sh"):
            manifest.read(raw, PATH)
        assert manifest.detect_etcd(raw, PATH) == manifest.PodSummary(name="etcd", host_paths=("/srv/etcd",))

    @pytest.mark.parametrize(
        "words", ["[kube-apiserver, --etcd-servers=x]", '[sh, -c, "kube-apiserver --etcd-servers=x"]']
    )
    def test_etcd_client_is_not_detected_as_etcd(self, words: str) -> None:
        assert manifest.read(pod_of(words), PATH) is None
        assert manifest.detect_etcd(pod_of(words), PATH) is None


class TestDocuments:
    """kubelet reads only the first YAML document of a file, and also accepts JSON."""

    FLAGS = "[etcd, --name=m1, --data-dir=/var/lib/etcd, --initial-cluster-state=new]"

    @pytest.mark.parametrize("tail", ["---\n", "---\napiVersion: v1\nkind: Pod\n", "...\n", "---\n{not: [yaml\n"])
    def test_later_documents_are_ignored_and_preserved(self, tail: str) -> None:
        raw = b"---\n" + pod_of(self.FLAGS) + tail.encode()
        changed = manifest.edit(raw, {"initial-cluster-state": "existing"}, PATH)
        assert read(changed).settings["initial-cluster-state"] == "existing"
        assert changed.endswith(tail.encode())

    def test_tab_indented_json_is_still_json_after_an_edit(self) -> None:
        data = YAML(typ="safe", pure=True).load(pod_of(self.FLAGS).decode())
        raw = json.dumps(data, indent="\t").encode()
        changed = manifest.edit(raw, {"initial-cluster-state": "existing"}, PATH)
        before, after = json.loads(raw), json.loads(changed)
        assert after["spec"]["containers"][0]["command"].pop() == "--initial-cluster-state=existing"
        assert before["spec"]["containers"][0]["command"].pop() == "--initial-cluster-state=new"
        assert before == after

    def test_relative_data_dir_needs_an_explicit_working_dir(self) -> None:
        raw = pod_of("[etcd, --name=m1, --data-dir=data]", more="\n    workingDir: /var/lib/etcd")
        assert read(raw).settings["data-dir"] == "/srv/etcd/data"
        with pytest.raises(RequorumError, match="working directory is unknown"):
            read(pod_of("[etcd, --name=m1]"))


class TestCopies:
    """kubelet also runs any copy of the manifest in its directory, however that copy starts etcd."""

    @pytest.mark.parametrize(
        ("raw", "runs"),
        [
            (pod_of(TestDocuments.FLAGS), True),
            (pod_of(TestShells.PLAIN), True),
            (pod_of('[/bin/sh, -c, "etcd --name=$X; true"]'), True),
            (pod_of('[/bin/sh, -c, "etcd --name=$X; true"]', metadata="{name: backup}"), True),
            (pod_of(TestDocuments.FLAGS, metadata="{name: backup}"), True),
            (pod_of("[etcd, --data-dir=/var/lib/etcd/events]", metadata="{name: etcd-events}"), False),
            (pod_of("[kube-apiserver]", metadata="{name: etcd}"), False),
        ],
    )
    def test_fence_recognizes_a_copy_by_pod_name_or_data_dir(self, tmp_path: Path, raw: bytes, runs: bool) -> None:
        path = tmp_path / "copy.yaml"
        path.write_bytes(raw)
        deployment = StaticPodDeployment(manifests=("/m/etcd.yaml",), pod="etcd-cp1", node="cp1")
        assert staticpod._may_start_member(LocalConnection(), path, deployment, "/srv/etcd") is runs
