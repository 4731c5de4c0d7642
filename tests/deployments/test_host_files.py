"""Limits, line numbers and byte-exact edits of the files on hosts. The differential tests check what the files mean."""

import contextlib
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.base.errors import RequorumError
from requorum.deployments import configfile, envfile, hostfile, kubelet, manifest, settings
from requorum.deployments.container import options
from requorum.deployments.goyaml import document
from requorum.deployments.process import driver as process
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod import driver as staticpod
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.deployments.systemd import unitsettings
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import etcd_cmdline, pod_logs
from tests.fixtures import hostfiles

from .test_manifest import KUBEADM
from .test_static_pods import unit


def config_of(tmp_path, raw):
    (tmp_path / "etcd.yaml").write_bytes(raw)
    return process.read_config(LocalConnection(), ProcessDeployment(config=str(tmp_path / "etcd.yaml"), log="/l"))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("force-new-cluster: no\nforce-new-cluster: on", [("force-new-cluster", 3)]),
        ("force-new-cluster: y\nForce-New-Cluster: n", [("force-new-cluster", 2)]),
        ("FORCE-NEW-CLUSTER: y\nforce-new-cluster:", [("force-new-cluster", 2)]),
        ("a: &a\n  force-new-cluster: yes\nforce-new-cluster: no\n<<: *a", [("force-new-cluster", 3)]),
        ("a:\n  force-new-cluster: yes\n---\nforce-new-cluster: yes", []),
        ("# 改\nforce-new-cluster: 'true'", [("invalid-value", 3)]),
        ("name: 1.10\nquota-backend-bytes: 8GB", [("invalid-value", 2), ("invalid-value", 3)]),
    ],
)
def test_hazards_name_the_line_that_takes_effect(tmp_path, encoding, text, expected):
    config = config_of(tmp_path, f"data-dir: /d\n{text}\n".replace("\n", "\r\n").encode(encoding))
    assert [(hazard.kind, int(hazard.where.rpartition(":")[2])) for hazard in config.hazards] == expected


def test_empty_and_misplaced_keys_set_nothing(tmp_path):
    raw = b"data-dir: /d\nkey-file: k\ninitial-cluster-token:\nclient-transport-security:\n  cert-file:\n"
    config = config_of(tmp_path, raw)
    assert (config.cert, config.key, config.token) == ("", "", "etcd-cluster")


def test_flag_in_a_manifest_comment_is_ignored():
    assert manifest.read(KUBEADM + b"# --name=old\n", "pod").entries == manifest.read(KUBEADM, "pod").entries


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("# 改😀\r\nNAME:\t'a'  # x\r\n", "# 改😀\r\nNAME:\t'new'  # x\r\n"),
        ("name: a\nname: b\nName: c", "name: a\nname: new\nName: c"),
        ("name: # x\n", "name: new # x\n"),
        (" a: 010 # x\r\n---\r\nname: b", " a: 010 # x\r\n name: new\r\n---\r\nname: b"),
        ("a: |\n  x\n", "a: |\n  x\nname: new\n"),
        ("name: >\n  x\n\na: on", "name: new\n\na: on"),
        ("name: a\n<<: {name: b}\n", "name: a\n<<: {name: b}\nname: new\n"),
        ("name: &n a\nb: *n\n", 'name: new\nb: "a"\n'),
        ('{\n\t"a": 1\n}', '{\n\t"a": 1, "name": "new"\n}'),
    ],
)
def test_config_edits_keep_all_other_bytes(before, after, encoding):
    assert configfile.edit(before.encode(encoding), {"name": "new"}, "x") == after.encode(encoding)


def test_config_is_rewritten_if_it_cannot_be_edited_in_place():
    assert settings.from_yaml(configfile.edit(b"? name\ndata-dir: /d", {"name": "a"}, "x"), "x") == {
        "name": "a",
        "data-dir": "/d",
    }


def test_generated_files_keep_their_comments():
    changes = {"initial-cluster-state": "existing", "initial-cluster-token": "t"}
    for rng in hostfiles.cases(150):
        for edit, raw in (
            (configfile.edit, hostfiles.etcd_config(rng, {})),
            (manifest.edit, hostfiles.manifest(rng, "a")),
        ):
            if b">-" not in raw.replace(b"\0", b""):  # in a folded scalar, comments are part of the value
                with contextlib.suppress(RequorumError):
                    assert edit(raw, changes, "x").replace(b"\0", b"").count(b"# ") == raw.replace(b"\0", b"").count(
                        b"# "
                    ), raw


@given(st.lists(st.sampled_from([*"[]{},:?-|>'\"\n\t #", "name", ": ", "<<", "&a ", "*a", "!!int ", "1", "\\ud800"])))
def test_any_yaml_is_edited_or_refused(pieces):
    raw = "".join(pieces).encode()
    for start in (b"", b"a: "):
        with contextlib.suppress(RequorumError):
            document.load(start + raw, "x", detect_json=True)
        with contextlib.suppress(RequorumError):
            assert settings.from_yaml(configfile.edit(start + raw, {"name": "no"}, "x"), "x")["name"] == "no"


def test_env_edits_keep_all_other_bytes():
    raw, changes = b"# ge\xe4ndert\r\nN=don't\r\nA=1\r\n  A=2\r\n", {"A": "3", "B": "4"}
    wanted = raw.replace(b"A=2", b"A=3") + b"B=4\r\n"
    assert hostfile.encode(envfile.edit(hostfile.decode(raw), changes)) == wanted
    assert options.edit_env_file(raw, changes, "podman", "x") == wanted


def test_missing_or_invalid_env_file_is_reported(tmp_path):
    path = tmp_path / "env"

    def read(prefix, *flags):
        return unitsettings.read_config(
            LocalConnection(), SystemdDeployment(unit="u", argv=("etcd", *flags), env_files=(f"{prefix}{path}",))
        )

    with pytest.raises(RequorumError, match="No such file"):
        read("")
    path.write_bytes(b"ETCD_NAME=a\nB=\xe4\n")
    for arguments in (("", "--data-dir=/d"), ("-",)):
        with pytest.raises(envfile.Rejected, match="env:2"):
            read(*arguments)
    config = read("-", "--data-dir=/d")
    assert (config.name, [hazard.kind for hazard in config.hazards]) == ("default", ["skipped-env-file"])


def test_a_huge_file_is_not_read(tmp_path):
    path = tmp_path / "huge"
    path.touch()
    os.truncate(path, 1 << 40)
    with pytest.raises(hostfile.OverLimit, match="1 MiB"):
        hostfile.read(LocalConnection(), path)


@pytest.mark.parametrize(
    "text",
    [
        "[" * 500_000,
        '{"a":' * 100_000,
        "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(101)),
        "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(50)),
    ],
    ids=["YAML", "JSON", "deep aliases", "many aliases"],
)
def test_excessive_nesting_and_aliases_are_rejected(text):
    with pytest.raises(hostfile.OverLimit):
        document.load(text.encode(), "x", detect_json=True)


def test_a_file_over_a_limit_breaks_the_fence_unless_it_is_binary(tmp_path):
    path, size = tmp_path / "copy", hostfile.MAX_BYTES + 1
    for raw, runs in (
        (KUBEADM + b"#" * size, True),
        (KUBEADM + b"a: " + b"[" * 200 + b"]" * 200, True),
        (bytes(size), False),
    ):
        path.write_bytes(raw)
        assert staticpod._may_start_member(LocalConnection(), path, StaticPodDeployment(), "/d") is runs


def test_kubelet_drop_ins_move_the_pods_and_their_logs(tmp_path):
    head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n"
    (tmp_path / "main").write_text(head + "staticPodPath: /old\npodLogsDir: logs\n")
    (tmp_path / "1.conf").write_text(head + "staticPodPath: /new\ncontainerRuntimeEndpoint: unix:///a\n")
    flags = (f"--config={tmp_path}/main", f"--config_dir={tmp_path}", "--container-runtime-endpoint=unix:///b")
    config = kubelet.from_unit(LocalConnection(), unit(("kubelet", *flags)))
    assert (str(config.manifest_dir), config.socket, config.error) == ("/new", "/b", "")
    log = tmp_path / "logs/ns_pod_1/etcd/0.log"
    log.parent.mkdir(parents=True)
    log.touch()
    pod = StaticPodDeployment(namespace="ns", pod="pod", container="etcd", logs=config.logs)
    assert pod_logs.find_newest_log(*pod.written_to[1:]) == log


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        "Data-Dir: /it's#1 # note\r\n",
        '{"name": "a", "data-dir": "/gr\\u00f6\\u00dfe"}',
        "---\n data-dir:\n   '/a''b'\n other:\n   data-dir: /b\n---\ndata-dir: /c",
        "data-dir: >-\n  /a\nDATA-DIR: /b",
    ],
)
def test_hosts_find_the_same_data_dir(text, encoding):
    raw = text.encode(encoding)
    assert etcd_cmdline.parse_data_dir(raw) == settings.from_yaml(raw, "x")["data-dir"]
