"""Caching, sparse reads and preloading must not change a result."""

import importlib.util
import os
from pathlib import Path

from requorum.deployments.goyaml import document
from requorum.etcd import faults
from requorum.etcd.wal import scan
from requorum.hosts.rpc import agent

MB = 1 << 20


def test_mutating_parsed_yaml_does_not_affect_later_loads() -> None:
    raw = b"spec: {containers: [etcd]}"
    document.load(raw, "x").root.plain()["spec"]["containers"].clear()
    assert document.load(raw, "x").root.plain() == {"spec": {"containers": ["etcd"]}}


def test_data_after_a_hole_in_a_wal_is_found(tmp_path: Path) -> None:
    """A segment is clean only if there is nothing but zeroes up to its end."""
    path = tmp_path / "segment.wal"
    with path.open("w+b", buffering=0) as file:
        file.write(bytes(4096))
        os.posix_fallocate(file.fileno(), 0, 16 * MB)
        clean = scan.Scan(str(path), 0, None)
        assert (list(clean.records()), clean.end) == ([], scan.CLEAN)
        os.pwrite(file.fileno(), b"x", 15 * MB)
        assert faults.end_of_data(file.fileno()) > 15 * MB
    damaged = scan.Scan(str(path), 0, None)
    assert (list(damaged.records()), damaged.end) == ([], scan.BROKEN)


def test_preloaded_modules_exist() -> None:
    """The agent ignores a failed preload, so a renamed module would go unnoticed."""
    assert all(importlib.util.find_spec(f"requorum.{name}") for name in agent.PRELOADED)
