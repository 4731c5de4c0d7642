"""``rebuild --for`` and the refusals, on real etcd data in each distribution's layout.

The distributions themselves do not run. The printed commands run in bash with their system paths redirected, against
stand-ins that restore as the distributions do: with the hash check and without a bump.
"""

import json
import os
import re
import shutil
import subprocess
import tarfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from requorum.deployments.distributions.model import DEFAULT_ROOTS
from requorum.features.rehearsal import wreck
from requorum.features.rehearsal.gateway import RequestFailed, b64

from .clusters import Cluster
from .process import Requorum

STAND_IN = r"""#!/bin/bash -e
restore() { "$ETCDUTL" snapshot restore "$1" --data-dir "$DATA"; }
case "${0##*/} $*" in
    "k3s server"* | "rke2 server"*) restore "${3#*=}" ;;
    "k0s restore"*) mkdir unpacked; tar -xzf "$4" -C unpacked; restore unpacked/etcd-snapshot.db ;;
    "systemctl cat"*) cat unit ;;
    "talosctl -n node copy"*) tar -cz -C "$4" . ;;
    "talosctl -n node get"*) test ! -e own-partition || echo "    type: partition" ;;
    "talosctl -n node reset"*=EPHEMERAL) test -e own-partition || rm -r "$DATA" ;;
    "talosctl -n node reset"*=ETCD) test -e own-partition; rm -r "$DATA" ;;
    "talosctl -n node bootstrap"*) restore "${4#*=}" ;;
    cluster-restore.sh*)
        tar -xzf "$1"/static_kuberesources*.tar.gz static-pod-resources
        rm -rf "$DATA" "$DATA-backup"
        restore "$1"/snapshot*.db ;;
esac
"""
PROGRAMS = "k3s rke2 rke2-killall.sh k0s talosctl oc systemctl cluster-restore.sh disable-etcd.sh"


@dataclass
class Server:
    """A directory that stands for one server's file system."""

    root: Path
    name: str
    etcd_dir: Path

    @property
    def top(self) -> Path:
        return self.root / DEFAULT_ROOTS.get(self.name, "/var/lib/etcd").lstrip("/")

    @property
    def data(self) -> Path:
        return self.top / {"k3s": "server/db/etcd", "rke2": "server/db/etcd", "k0s": "etcd"}.get(self.name, "")

    def write(self, path: str | Path, text: str = "x") -> Path:
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def run(self, step: dict) -> bool:
        for program in PROGRAMS.split():
            directory = "opt/rke2/bin" if program.startswith("rke2") else "usr/local/bin"
            self.write(f"{directory}/{program}", STAND_IN).chmod(0o755)
        command = re.sub(
            r"(?<=[ =.':])/(?=var/lib/|etc/|usr/local/|opt/)", f"{self.root}/", " " + " &&\n ".join(step["commands"])
        )
        env = {"PATH": f"{self.root}/usr/local/bin:{os.defpath}", "TALOS_NODE": "node", "TALOS_RESTORE_NODE": "node"}
        env |= {"DATA": str(self.data), "ETCDUTL": str(self.etcd_dir / "etcdutl")}
        return subprocess.run(["bash", "-c", command], cwd=self.root, env=env, timeout=60, check=False).returncode == 0


def lay_out(cluster: Cluster, name: str) -> list[Server]:
    servers = [Server(member.directory, name, cluster.etcd_dir) for member in cluster.members]
    for server, member in zip(servers, cluster.members, strict=True):
        server.data.parent.mkdir(parents=True)
        member.data_dir.rename(server.data)
        cluster.replace_in_config(member, str(member.data_dir), str(server.data))
        if name in ("k3s", "rke2"):
            server.write(server.data / "name", member.name)
            server.write(server.data / "config", f"data-dir: {DEFAULT_ROOTS[name]}/server/db/etcd\n")
            server.write(server.top / "server/token")
            shutil.copytree(server.data, server.data.with_name("etcd-tmp"))
            shutil.copy(cluster.saved, server.write(server.data.parent / "snapshots/etcd-snapshot-node-1700000000"))
        elif name == "k0s":
            for file in ("pki/ca.key", "pki/etcd/peer.crt", "bin/etcd"):
                server.write(server.top / file)
            server.write("etc/k0s/k0s.yaml", member.name)
        elif name == "openshift":
            server.write(
                "etc/kubernetes/manifests/etcd-pod.yaml", "path: /etc/kubernetes/static-pod-resources/etcd-pod-3"
            )
            server.write("etc/kubernetes/static-pod-resources/etcd-pod-3/etcd-pod.yaml")
            server.write("var/lib/etcd-backup/member/earlier")
    return servers


def rebuild(requorum: Requorum, cluster: Cluster, name: str, *words: object, code: int = 0) -> dict:
    options = ("--for", name, "-o", "it's $rebuilt", "--etcd-dir", cluster.etcd_dir, "--format", "json")
    return json.loads(requorum("rebuild", *options, *words, code=code).out)


def assert_restored(run_alone, cluster: Cluster, data: Path, revision: int) -> None:
    """Check every key's last acknowledged write, the bumped revision and the compaction."""
    seen = max(operation.revision for operation in cluster.operations)
    last = {operation.key: operation for operation in cluster.operations if operation.kind != "rejected"}
    with run_alone(data, cluster.root / "alone") as gateway:
        stored = {item.key: item.value for item in gateway.read_all()}
        expected = {key: op.value if op.kind == "put" else None for key, op in last.items() if op.acknowledged}
        assert expected
        assert {key: stored.get(key) for key in expected} == expected
        assert gateway.revision() == revision >= seen + 1_000_000
        with pytest.raises(RequestFailed, match="compacted"):
            gateway.call("/v3/kv/range", {"key": b64("/"), "revision": seen})


@pytest.mark.slow
@pytest.mark.parametrize("name", ["k3s", "k0s", "openshift", *(name for name in ("rke2", "talos"))])
def test_printed_commands_restore_every_write(requorum: Requorum, three: Cluster, run_alone, name: str) -> None:
    first, other, _ = servers = lay_out(three, name)
    before = [wreck.fingerprint(server.data) for server in servers]
    report = rebuild(requorum, three, name, *(server.top for server in servers))
    file, steps = Path(report["snapshot"]["path"]), report["restore"]["steps"]
    assert (file.stat().st_mode | Path(report["restore"]["path"]).stat().st_mode) & 0o077 == 0

    intact = file.read_bytes()
    file.write_bytes(intact[:-1])
    assert not all(map(first.run, steps))
    assert [wreck.fingerprint(server.data) for server in servers] == before
    file.write_bytes(intact)

    rejoins = name in DEFAULT_ROOTS  # the last step is for the other servers, and must not run on this one
    assert [first.run(step) for step in steps] == [True] * (len(steps) - 1) + [not rejoins]
    assert_restored(run_alone, three, first.data, report["snapshot"]["revision"])
    assert any(first.root.rglob("etcd-node-*.tar.gz" if name == "talos" else "etcd-old-requorum-*/member/wal"))
    if name == "talos":
        other.write("own-partition")
        assert other.run(steps[0])
        assert not other.data.exists()
    if rejoins:
        other.write(f"etc/rancher/{name}/config.yaml", "server: https://first:6443\n")
        other.write("unit", f"ExecStart=k0s controller --token-file={other.write('etc/k0s/rejoin-token')}")
        assert other.run(steps[-1])
        assert not other.data.exists()
        assert any(other.top.rglob("*-old-requorum-*/**/wal"))
    if name == "k0s":
        assert (first.root / "unpacked/k0s.yaml").read_text() == "m1"
        with tarfile.open(file) as tar:
            assert tar.getnames() == [
                "etcd-snapshot.db",
                "pki",
                "pki/ca.key",
                "pki/etcd",
                "pki/etcd/peer.crt",
                "k0s.yaml",
            ]
            assert tar.getmember("pki/ca.key").mode & 0o007 == 0
    if name == "openshift":
        assert any(first.root.rglob("earlier"))
        again = three.root / "again"
        argv = [three.etcd_dir / "etcdutl", "snapshot", "restore", file, "--data-dir", again]
        subprocess.run([*argv, "--bump-revision=500", "--mark-compacted"], check=True, timeout=60)
        assert_restored(run_alone, three, again, report["snapshot"]["revision"] + 500)


def test_set_aside_data_is_used_without_claiming_no_loss(requorum: Requorum, one: Cluster, run_alone) -> None:
    (server,) = lay_out(one, "k3s")
    server.data.rename(server.data.with_name("etcd-old-1700000001"))
    server.write(server.data / "name")
    report = rebuild(requorum, one, "k3s", server.top, code=3)
    assert report["source"]["loss"]["unknown_code"] == "only-set-aside-data"
    shown = requorum("rebuild", server.top, "--for", "k3s", "-o", "out", "--etcd-dir", one.etcd_dir, code=3).out
    assert "--cluster-reset-restore-path" in shown
    assert server.run(report["restore"]["steps"][1])
    assert_restored(run_alone, one, server.data, report["snapshot"]["revision"])


@pytest.mark.slow
@pytest.mark.etcd
def test_data_from_before_a_reset_is_not_dropped_silently(requorum: Requorum, one: Cluster) -> None:
    (server,) = lay_out(one, "k3s")
    server.data.rename(server.data.with_name("etcd-old-1700000001"))
    member = ("--initial-cluster", f"default={one.first.peer_url}", "--initial-advertise-peer-urls", one.first.peer_url)
    argv = [one.etcd_dir / "etcdutl", "snapshot", "restore", one.saved, "--data-dir", server.data, *member]
    subprocess.run(argv, check=True, timeout=60)
    ended = requorum("rebuild", server.top, "--for", "k3s", "-o", "out", "--etcd-dir", one.etcd_dir, code=(3, 4))
    assert "etcd-old-1700000001" in ended.out + ended.err


@pytest.mark.etcd
def test_backup_alone_keeps_its_resources(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    backup.mkdir()
    shutil.copy(one.saved, backup / "snapshot_2026-01-01_000000.db")
    (backup / "static_kuberesources_2026-01-01_000000.tar.gz").write_text("resources")
    report = rebuild(requorum, one, "openshift", backup, "--seen-revision", 5_000_000_000, code=3)
    assert report["snapshot"]["revision"] > 5_000_000_000
    (resources,) = Path(report["restore"]["path"]).glob("static_kuberesources_*.tar.gz")
    assert resources.read_text() == "resources"


@pytest.mark.etcd
def test_revision_is_bumped_with_an_old_etcd(requorum: Requorum, one: Cluster, old_etcd_dir: Path) -> None:
    report = rebuild(requorum, one, "talos", "--snapshot", one.saved, "--etcd-dir", old_etcd_dir, code=(0, 3))
    assert report["restore"]["bump"] > 0


def test_survey_of_a_copy_knows_the_layout(requorum: Requorum, one: Cluster) -> None:
    (server,) = lay_out(one, "rke2")
    for paths in ([server.top], [server.data.parent], [server.data], [*server.data.parent.iterdir()]):
        survey = requorum.json("survey", *paths)["survey"]
        (member,) = survey["members"]
        assert (member["around"]["files"], member["around"]["folders"], len(survey["snapshots"])) == ([], [], 1)
    assert "--for rke2" in requorum("survey", server.top, code=0).out
    for words in (("--for", "k3s"), ("--for", "rke2", "-o", "a.zip"), ("--distribution-dir", "/srv")):
        requorum.fails("usage", "rebuild", server.top, "-o", "out", *words, code=2)


@pytest.mark.parametrize("name", DEFAULT_ROOTS)
def test_commands_refuse_before_any_change(requorum: Requorum, one: Cluster, name: str) -> None:
    lay_out(one, name)
    before = sorted(one.root.rglob("*")), one.configs()
    assert f"--for {name}" in requorum("survey", "-i", one.inventory, code=0).out
    changing = (
        "recover",
        "fence",
        "maintain",
        "harden",
        "shutdown",
        "shutdown --force",
        "startup",
        "member replace m1",
    )
    for words in (["init"], ["plan"], *([*command.split(), *one.yes] for command in changing)):
        assert f"--for {name}" in requorum.fails("distribution-managed", *words, "-i", one.inventory).err
    assert (sorted(one.root.rglob("*")), one.configs()) == before
