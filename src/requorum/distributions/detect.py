"""Recognize the layouts of k3s, RKE2 and k0s on a host, with or without Python."""

from pathlib import Path

from requorum import shell_scripts
from requorum.distributions.values import DEFAULT_ROOTS, Installation
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files

UNITS = {"k3s": "k3s", "rke2": "rke2-server", "k0s": "k0scontroller"}
SEARCH_SECONDS = 10.0


def owner_of(host: Connection, path: Path, *, supervised: bool = False) -> Installation | None:
    """Return the installation that owns ``path``, which is etcd's data dir, config file or manifest.

    Set ``supervised`` if etcd has its own unit or pod. k0s never runs it that way, so a look-alike is not examined.
    """
    if path.match("agent/pod-manifests/etcd.yaml"):
        return Installation("rke2", path.parents[2])
    data_dir = path.parent if path.name == "config" else path
    if data_dir.match("server/db/etcd"):
        root = data_dir.parents[2]
        rke2 = root.name != "k3s" and (
            "rke2" in root.name or _has_any(host, root, "agent/pod-manifests/etcd.yaml", "bin/kubelet")
        )
        return Installation("rke2" if rke2 else "k3s", root)
    if path.name == "etcd" and (path.parent.name == "k0s" or (not supervised and is_k0s_root(host, path.parent))):
        return Installation("k0s", path.parent)
    return None


def is_k0s_root(host: Connection, root: Path) -> bool:
    """Return whether a directory of any name has the files of a k0s controller."""
    return _has_any(host, root, "pki/etcd") and _has_any(host, root, "pki/admin.conf", "bin/etcd")


def search(host: Connection, system_root: Path = Path("/")) -> Installation | None:
    """Find a server with embedded etcd in a configured or default directory. Agents and SQLite servers do not count."""
    script = shell_scripts.load("distributions/scripts/list_data_dirs.sh")
    for name, unit in UNITS.items():
        argv = ["sh", "-c", script, "sh", name, unit, str(system_root / "etc")]
        for directory in (*host.call(commands.run, argv, seconds=SEARCH_SECONDS).out.splitlines(), DEFAULT_ROOTS[name]):
            root = system_root / directory.lstrip("/")
            if _embeds_etcd(host, name, root):
                return Installation(name, root)
    return None


def _embeds_etcd(host: Connection, name: str, root: Path) -> bool:
    if name == "k0s":
        return _has_any(host, root, "etcd/member", "pki/etcd/peer.crt")
    return _has_any(host, root / "server/db", "etcd/member", "etcd/config", "snapshots") or (
        _has_any(host, root, "server/tls/etcd") and not _has_any(host, root, "server/db/state.db")
    )


def _has_any(host: Connection, root: Path, *names: str) -> bool:
    return any(host.call(files.check_exists, root / name) for name in names)
