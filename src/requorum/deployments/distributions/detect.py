"""Recognize the layouts of k3s, RKE2 and k0s: on a host, with or without Python, and in local copies."""

import contextlib
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.shell import shell_scripts
from requorum.deployments.distributions.model import DEFAULT_ROOTS, Installation
from requorum.etcd import datadir
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import commands, files

UNITS = {"k3s": "k3s", "rke2": "rke2-server", "k0s": "k0scontroller"}
SEARCH_SECONDS = 10.0
_SET_ASIDE = re.compile(r"etcd-(?:old|backup|old-requorum)-([0-9]+)")
_DATA_DIR = re.compile(rb"""^data-dir: *["']?(/[^\n\0]*)/server/db/etcd["']? *$""", re.MULTILINE)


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
    script = shell_scripts.load("deployments/distributions/scripts/list_data_dirs.sh")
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


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """The etcd data in the directories that the operator named.

    - ``paths``: the members' data dirs, and every path that does not belong to a distribution
    - ``backups``: the distribution's snapshots, and the dbs in the data dirs that it set aside
    - ``fallback``: each server's newest set-aside data dir, if no current data dir has any data
    """

    paths: tuple[Path, ...]
    backups: tuple[Path, ...]
    fallback: tuple[Path, ...]


def expand_copy(named: Sequence[Path]) -> Contents:
    """Replace each directory of a distribution with what it contains. Raises UsageError if one is unreadable."""
    try:
        return _expand([path.absolute() for path in named])
    except OSError as err:
        raise UsageError(f"{err.filename}: {err.strerror}", hint="make the directory readable by this user") from err


def _expand(named: Sequence[Path]) -> Contents:
    paths: list[Path] = []
    backups: list[Path] = []
    fallback: list[Path] = []
    for path in named:
        if path.name != "etcd" and path.parent / "etcd" in named and _is_companion(path) and _store_of(path.parent):
            continue  # from a pattern such as db/*
        store = _store_of(path)
        if store is None:
            saved = sorted(path.glob("snapshot_*.db")) if os.path.isdir(path) and not _has_data(path) else []
            paths += saved or [path]  # an OpenShift backup is a directory
            continue
        if (store / "etcd/member").exists() or _has_data(store / "etcd"):
            paths.append(store / "etcd")
        old_dirs = _set_aside_dirs(store)
        fallback += old_dirs[-1:]
        candidates = [store / "snapshots" / name for name in files.list_dir(store / "snapshots")]
        candidates += [directory / "member/snap/db" for directory in old_dirs]
        backups += [file for file in candidates if file.is_file() and not file.name.startswith(".")]
    return Contents(
        paths=tuple(paths),
        backups=tuple(dict.fromkeys(file for file in backups if file not in paths)),
        fallback=tuple(fallback) if fallback and not any(map(_has_data, paths)) else (),
    )


def identify_copy(named: Sequence[Path]) -> str:
    """Return the name of the distribution that the paths came from, or an empty string if nothing shows it."""
    recorded = recorded_installation(named)
    if recorded and recorded.name:
        return recorded.name
    stores = filter(None, (_store_of(path.absolute()) for path in named))
    owners = (owner_of(LocalConnection(), store / "etcd") for store in stores)
    return next((owner.name for owner in owners if owner), "")


def recorded_installation(named: Sequence[Path]) -> Installation | None:
    """Return the top directory that k3s or RKE2 recorded in etcd's config. The name is empty if it was moved."""
    for path in named:
        store = _store_of(path.absolute())
        config = (store / "etcd" if store else path) / "config"
        with contextlib.suppress(OSError):
            if config.is_file() and (match := _DATA_DIR.search(files.read_head(config, 1 << 16))):
                root = os.fsdecode(match[1])
                return Installation(
                    next((name for name in DEFAULT_ROOTS if DEFAULT_ROOTS[name] == root), ""), Path(root)
                )
    return None


def _store_of(path: Path) -> Path | None:
    """Return the directory in which a distribution keeps ``etcd/``, if ``path`` is that data dir or is above it."""
    if path.name == "etcd" and os.path.isdir(path) and _is_store(path.parent):
        return path.parent
    if _has_data(path):
        return None
    return next(filter(_is_store, (path / "server/db", path / "db", path)), None)


def _is_store(path: Path) -> bool:
    if not os.path.isdir(path):
        return False
    if path.match("server/db") or os.path.isfile(path / "etcd/name"):
        return True
    if os.path.isdir(path / "etcd") and (path.name == "k0s" or os.path.isdir(path / "pki/etcd")):
        return True
    return is_k0s_root(LocalConnection(), path) or (
        not os.path.exists(path / "etcd/member")
        and any(any(path.glob(name)) for name in ("snapshots/etcd-snapshot-*", "snapshots/on-demand-*", "etcd-*/name"))
    )


def _is_companion(path: Path) -> bool:
    return path.name in ("etcd-tmp", "snapshots", "reset-flag") or bool(_SET_ASIDE.fullmatch(path.name))


def _has_data(path: Path) -> bool:
    """Return whether ``path`` is a member directory, or contains one under any name."""
    try:
        return any(datadir.is_member_dir(str(path / name)) for name in ("", *files.list_dir(path)))
    except OSError:
        return True  # the survey reports why it cannot be read


def _set_aside_dirs(store: Path) -> list[Path]:
    """Return the data dirs that a reset or a rejoin set aside, oldest first."""
    matches = sorted(filter(None, map(_SET_ASIDE.fullmatch, files.list_dir(store))), key=lambda match: int(match[1]))
    return [store / match[0] for match in matches if _has_data(store / match[0])]
