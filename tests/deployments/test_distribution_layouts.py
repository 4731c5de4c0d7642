"""Distributions are recognized with and without Python, and a k0s backup's files are carried over safely."""

import tarfile
from pathlib import Path

import pytest

from requorum.deployments.distributions import detect, k0s
from requorum.deployments.distributions.model import Inputs, Installation
from requorum.hosts.connection import LocalConnection
from requorum.hosts.shell.connection import Shell
from tests.hosts.test_hosts import open_local_session

K3S, UNITS = "var/lib/rancher/k3s", "etc/systemd/system"
MOVED = {"srv/a b/server/db/etcd/config": ""}
LAYOUTS = {
    "default": ({f"{K3S}/server/db/etcd/config": ""}, "k3s", K3S),
    "db deleted": ({f"{K3S}/server/tls/etcd/client.crt": ""}, "k3s", K3S),
    "config": ({**MOVED, "etc/rancher/rke2/config.yaml.d/50.yaml": '{"data-dir": "/srv/a b"}'}, "rke2", "srv/a b"),
    "unit": (
        {**MOVED, f"{UNITS}/k3s.service": "ExecStart=k3s server \\\n\t'-d' \\\n\t'/srv/a b' \\\n"},
        "k3s",
        "srv/a b",
    ),
    "k0s": (
        {"srv/etcd/member/x": "", f"{UNITS}/k0scontroller.service": "ExecStart=k0s --data-dir=/srv -v"},
        "k0s",
        "srv",
    ),
    "comment": ({**MOVED, "etc/rancher/k3s/config.yaml": '# data-dir: "/srv/a b"'}, "", ""),
    "agents": ({f"{K3S}/agent/client-ca.crt": "", "var/lib/k0s/pki/ca.crt": ""}, "", ""),
    "SQLite": ({f"{K3S}/server/{name}": "" for name in ("db/state.db", "db/etcd/name", "tls/etcd/client.crt")}, "", ""),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_search(tmp_path: Path, layout: str) -> None:
    contents, name, root = LAYOUTS[layout]
    for path, text in contents.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)
    for host in (LocalConnection(), Shell("host", open_local_session)):
        assert detect.search(host, tmp_path) == (Installation(name, tmp_path / root) if name else None)


def test_owner_of_a_path(tmp_path: Path) -> None:
    host = LocalConnection()
    for name in ("pki/etcd", "bin/etcd"):
        (tmp_path / name).mkdir(parents=True)
    for path, name in {"agent/pod-manifests/etcd.yaml": "rke2", "server/db/etcd/config": "k3s", "etcd": "k0s"}.items():
        assert detect.owner_of(host, tmp_path / path) == Installation(name, tmp_path)
    assert detect.owner_of(host, tmp_path / "etcd", supervised=True) is None


def test_k0s_archive_keeps_only_a_backups_own_files(tmp_path: Path) -> None:
    backup, snapshot = tmp_path / "backup.tar.gz", tmp_path / "db"
    snapshot.write_text("new")
    with tarfile.open(backup, "w:gz") as tar:
        for name in ("etcd-snapshot.db", "./pki/ca.key", "pki/../../outside", "/pki/absolute", "k0s.yaml"):
            tar.addfile(tarfile.TarInfo(name))
    with tarfile.open(k0s.package(snapshot, tmp_path / "out", Inputs(paths=(), backup=backup))) as tar:
        sizes = [(entry.name, entry.size) for entry in tar]
    assert sizes == [("etcd-snapshot.db", 3), ("pki", 0), ("pki/ca.key", 0), ("k0s.yaml", 0)]
