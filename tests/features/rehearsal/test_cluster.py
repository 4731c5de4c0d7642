"""Temporary clusters can run side by side."""

import subprocess
import sys

import pytest

from requorum.features.rehearsal import cluster


def test_reserved_port_is_not_reused_by_any_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """A port stays reserved while nothing listens on it, because its member may be restarted."""
    (port,) = cluster.free_ports(1)
    script = (
        f"from requorum.features.rehearsal import cluster; cluster.PORTS = ({port}, {port + 1}); cluster.free_ports(1)"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 1
    assert "cannot find 1 free ports" in result.stderr
    monkeypatch.setattr(cluster, "PORTS", (port, port + 1))
    with pytest.raises(OSError, match="cannot find 1 free ports"):
        cluster.free_ports(1)
