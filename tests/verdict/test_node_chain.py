"""The first broken link is the cause, and a harmless look-alike is none."""

import base64
import hashlib
import io
import json
import shutil
import sys
import tarfile
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from requorum.hosts.system import tar_files
from requorum.plans.guidance.actions import Ask, Done, Fix, Run, Situation
from requorum.plans.guidance.next_step import next_action
from requorum.survey.evidence.node import Image, NodeFacts, NodeFault
from requorum.survey.readers import containerd_state, node_files
from requorum.verdict.cause import ETCD_IS_FINE
from requorum.verdict.decide import decide
from tests.helpers.clusters import POD, cluster, host, serving, stopped

PEM = b"-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"
KUBECONFIG = (
    b"apiVersion: v1\nclusters:\n- cluster:\n    server: https://10.0.0.1:6443\nusers:\n- name: a\n  user:\n"
    b"    client-certificate-data: AAAA\n    client-key-data: " + base64.b64encode(PEM) + b"\n"
)


def judge(build, *kinds, certain=False, **facts):
    faults = tuple(NodeFault(kind=kind, name="x", problem="is broken", wanted="y", certain=certain) for kind in kinds)
    members = [build(number, deployment=POD) for number in (1, 2, 3)]
    survey = cluster(*members, hosts=[host("host1", node=NodeFacts(faults=faults, **facts))])
    verdict = decide(survey)
    return verdict, next_action(Situation(survey=survey, verdict=verdict))


@pytest.mark.parametrize(
    ("kinds", "code", "action"),
    [
        (("node", "host name"), "node-name-changed", Fix),
        (("api server", "component file"), "control-plane-file-damaged", Run),
        (("component down", "image files"), "image-damaged", Ask),
        (("module",), "module-missing", Fix),
        (("node", "endpoint"), "api-endpoint-down", Done),
    ],
)
def test_a_healthy_etcd_is_named_with_the_first_broken_link(kinds, code, action):
    verdict, chosen = judge(serving, *kinds)
    assert (verdict.kind, verdict.cause.code, type(chosen)) == ("healthy", code, action)
    assert verdict.cause.text.startswith(ETCD_IS_FINE)


def test_kubernetes_is_not_called_broken_while_it_starts_or_for_a_file_that_it_has_read():
    assert judge(serving, "node", starting=True)[0].cause is None
    assert judge(serving, "kubelet state")[0].cause is None


@pytest.mark.parametrize("kind", ["runtime db", "image files", "kubelet state"])
def test_a_file_that_can_be_rebuilt_is_the_cause_and_the_repair_is_offered(kind):
    verdict, chosen = judge(stopped, kind, certain=True)
    assert "--repair-files" in verdict.cause.fix
    assert (chosen.topic, chosen.replies["y"].choices.repair_files) == ("files", True)


def kubelet_faults(directory, name, content):
    (directory / name).write_bytes(content)
    paths = dict.fromkeys(("root", "cert_dir", "manifest_dir"), str(directory))
    files = node_files.KubeletFiles(
        pid=0, config=f"{directory}/config.yaml", kubeconfig=f"{directory}/kubelet.conf", node="a", **paths,
        protects_kernel=False, can_bootstrap=False,
    )  # fmt: skip
    return [fault.kind for fault in node_files.check_kubelet(files)[0]]


@pytest.mark.parametrize(
    ("name", "content", "kind"),
    [
        ("config.yaml", b"", "kubelet file"),
        ("config.yaml", b"kind: KubeletConfiguration\n\0\0\0", "kubelet file"),
        ("config.yaml", "kind: KubeletConfiguration".encode("utf-16"), None),
        ("kubelet.conf", KUBECONFIG, None),
        ("kubelet.conf", KUBECONFIG[:-20], "kubelet file"),
        ("kubelet.conf", KUBECONFIG[:40], "kubelet file"),
        ("kubelet.key", PEM, None),
        ("kubelet.key", PEM + PEM[:30], None),
        ("kubelet.key", PEM[:-10], "kubelet state"),
        ("cpu_manager_state", b'{"policyName":"none"}', None),
        ("cpu_manager_state", b'{"policyName":"no', "kubelet state"),
        ("kube-scheduler.yaml", bytes(100), "manifest"),
        ("notes.yaml", b"", None),
    ],
)
def test_only_a_file_that_kubelet_fails_on_is_damaged(tmp_path, name, content, kind):
    assert kubelet_faults(tmp_path, name, content) == ([kind] if kind else [])


def test_a_program_is_damaged_if_it_is_empty_or_cut_and_certain_without_another_copy(tmp_path):
    first, second = (tmp_path / f"io.containerd.snapshotter.v1.overlayfs/snapshots/{n}/fs/usr/bin/etcd" for n in (1, 2))
    for path in (first, second):
        path.parent.mkdir(parents=True)
        shutil.copy(Path(sys.executable).resolve(), path)

    def certainty():
        return [fault.certain for fault in containerd_state.find_damaged_programs(str(tmp_path), ["etcd", "pause"])]

    assert certainty() == []
    first.write_bytes(first.read_bytes()[:5000])
    assert certainty() == [False]
    second.write_bytes(b"")
    assert certainty() == [True]


def store_image(root, program, content):
    def blob(raw):
        digest = f"sha256:{hashlib.sha256(raw).hexdigest()}"
        containerd_state.blob_path(root, digest).parent.mkdir(parents=True, exist_ok=True)
        containerd_state.blob_path(root, digest).write_bytes(raw)
        return {"digest": digest}

    with tarfile.open(fileobj=(layer := io.BytesIO()), mode="w:gz") as tar:
        header = tarfile.TarInfo(f"usr/local/bin/{program}")
        header.size = len(content)
        tar.addfile(header, io.BytesIO(content))
    config = blob(json.dumps({"history": [{"created_by": f"COPY {program}"}]}).encode())
    return blob(json.dumps({"config": config, "layers": [blob(layer.getvalue())]}).encode())["digest"]


def test_a_nameless_image_is_recognized_only_by_its_own_version(tmp_path):
    digests = {version: store_image(tmp_path, "etcd", f"\0{version}\0".encode()) for version in ("3.5.1", "3.5.19")}
    image = Image(name="registry.example:5000/etcd:3.5.1-0", program="etcd")
    assert containerd_state.identify(tmp_path, image) == digests["3.5.1"]
    assert containerd_state.identify(tmp_path, replace(image, name="etcd:3.5.2-0")) == ""
    store_image(tmp_path, "etcd", b"another build of 3.5.1")
    assert containerd_state.identify(tmp_path, image) == ""


def test_no_content_crashes_the_readers(tmp_path):
    rng = Random(1)
    program = tmp_path / "io.containerd.snapshotter.v1.native/snapshots/1/pause"
    db = tmp_path / containerd_state.METADATA
    for path in (program, db):
        path.parent.mkdir(parents=True)
    for _ in range(200):
        noise = rng.randbytes(rng.choice([1, 60, 64, 200, 9000]))
        program.write_bytes(b"\x7fELF\x02\x01" + bytes(byte & rng.choice([0, 0, 255]) for byte in noise))
        db.write_bytes(noise)
        assert len(containerd_state.find_damaged_programs(str(tmp_path), ["pause"])) <= 1
        assert len(containerd_state.find_damaged_dbs(str(tmp_path))) == 1
        assert containerd_state.list_images(db) == ()
        assert len(kubelet_faults(tmp_path, "kubelet.conf", KUBECONFIG[: rng.randrange(200)] + noise[:9])) <= 1


def test_tar_files_agree_with_the_standard_library_and_survive_damage(tmp_path):
    rng, archive, source = Random(1), tmp_path / "a.tar", tmp_path / "source"
    source.write_bytes(rng.randbytes(3_000_001))
    tar_files.write(archive, [("empty", b""), ("dir/text", b"abc"), ("blobs/large", source)])
    with tarfile.open(archive) as tar:
        found = {member.name: tar.extractfile(member).read() for member in tar}
    assert found == {"empty": b"", "dir/text": b"abc", "blobs/large": source.read_bytes()}

    source.write_bytes(content := rng.randbytes(700))
    for mode in ("w", "w:gz"):
        with tarfile.open(archive, mode) as tar:
            tar.add(tmp_path, "program", recursive=False)
            tar.add(source, "bin/program")
        assert tar_files.read_file(archive, "program") == content
        whole = archive.read_bytes()
        for _ in range(200):
            cut = rng.randrange(len(whole))
            archive.write_bytes(whole[:cut] + rng.randbytes(1) + whole[cut + 1 :] * rng.randrange(2))
            assert len(tar_files.read_file(archive, "program")) <= 10240
