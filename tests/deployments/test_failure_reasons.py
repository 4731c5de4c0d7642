"""A member's failure reason comes from its latest start, even if its server log has older failures."""

import time
from pathlib import Path

import pytest

from requorum.deployments.process import driver as process
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.systemd import driver as systemd
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import commands
from requorum.hosts.system import systemd as system_systemd

OLD_FAILURE = '{"level":"fatal","ts":"2026-11-01T10:00:00Z","msg":"walpb: crc mismatch, from last month"}\n'


@pytest.fixture
def deployment(tmp_path: Path) -> ProcessDeployment:
    """A member with an invalid config, and a server log that records an older failure."""
    config, log = tmp_path / "etcd.yaml", tmp_path / "etcd.log"
    config.write_text(f"name: m1\ndata-dir: {tmp_path}/data\nlisten-peer-urls: nonsense\n")
    log.write_text(OLD_FAILURE)
    return ProcessDeployment(config=str(config), log=str(log))


def test_reason_comes_from_the_latest_start(deployment: ProcessDeployment, etcd_dir: Path, tmp_path: Path) -> None:
    assert "last month" in process.failure_reason(LocalConnection(), deployment, [tmp_path / "data"]), (
        "nothing was started yet"
    )
    process.start(LocalConnection(), deployment, etcd_dir / "etcd")
    deadline = time.monotonic() + 20
    while "nonsense" not in (reason := process.failure_reason(LocalConnection(), deployment, [tmp_path / "data"])):
        assert time.monotonic() < deadline, reason
        time.sleep(0.1)
    assert "last month" not in reason


def test_silent_start_is_reported_and_a_rotated_log_is_reread(deployment: ProcessDeployment, tmp_path: Path) -> None:
    process.start(LocalConnection(), deployment, Path("/bin/true"))
    deadline = time.monotonic() + 20
    while f"has written nothing to {deployment.log}" not in (
        reason := process.failure_reason(LocalConnection(), deployment, [tmp_path / "data"])
    ):
        assert time.monotonic() < deadline, reason
        time.sleep(0.05)
    deployment.log_file.write_text("panic: new\n")
    assert process.failure_reason(LocalConnection(), deployment, [tmp_path / "data"]).startswith("panic: new")


def test_lifting_the_fence_marks_the_log_position_until_rollback(deployment: ProcessDeployment, tmp_path: Path) -> None:
    """Another program may start etcd after the fence is lifted."""
    original = deployment.config_file.read_bytes()
    process.fence(LocalConnection(), deployment, "r1")
    process.lift_fence(LocalConnection(), deployment, "r1", {}, {})
    with deployment.log_file.open("a") as log:
        log.write('{"level":"fatal","msg":"now"}\n')
    assert "now (" in process.failure_reason(LocalConnection(), deployment, [tmp_path / "data"])
    process.restore_config(LocalConnection(), deployment, "r1")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["etcd.log", "etcd.yaml"]
    assert deployment.config_file.read_bytes() == original


JOURNAL = """#!/bin/sh
case "$1" in
_SYSTEMD_INVOCATION_ID=*) exec sed -n "s/^${1#*=} //p" DIRECTORY/journal;;
*) exec sed "s/^[^ ]* //" DIRECTORY/journal;;
esac
"""
SYSTEMD = """#!/bin/sh
case "$1" in
show) printf '%s\\n' LoadState=loaded ActiveState=failed Result=exit-code "InvocationID=$(cat DIRECTORY/invocation)";;
start) [ -e DIRECTORY/stuck ] || { echo b > DIRECTORY/invocation; echo 'b {"level":"fatal","msg":"now"}' >> DIRECTORY/journal; };;
esac
"""


class TestUnits:
    """A unit's journal covers all its starts, which are distinguished by systemd's invocation ID."""

    @pytest.fixture
    def directory(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
        """Stand-ins for systemctl and journalctl, with a unit that has already failed in invocation "a"."""
        for name, text in (("journalctl", JOURNAL), ("systemctl", SYSTEMD)):
            (tmp_path / name).write_text(text.replace("DIRECTORY", str(tmp_path)))
            (tmp_path / name).chmod(0o755)
        (tmp_path / "journal").write_text(f"a {OLD_FAILURE}a etcd.service: Failed\n")
        (tmp_path / "invocation").write_text("a\n")
        monkeypatch.setattr(commands, "PATH", f"{tmp_path}:{commands.PATH}")
        monkeypatch.setattr(system_systemd, "_invocation_path", lambda name: tmp_path / f"{name}.before")
        assert "last month" in systemd.failure_reason(
            LocalConnection(), SystemdDeployment(unit=f"{tmp_path.name}.service"), ()
        )
        return tmp_path

    def test_reason_comes_from_the_latest_invocation(self, directory: Path) -> None:
        deployment = SystemdDeployment(unit=f"{directory.name}.service")
        systemd.start(LocalConnection(), deployment, Path("etcd"))
        reason = systemd.failure_reason(LocalConnection(), deployment, ())
        assert reason.endswith(": now")
        assert "last month" not in reason

    def test_pending_start_does_not_report_the_previous_failure(self, directory: Path) -> None:
        """systemd may be waiting for another unit, or a start condition may have failed."""
        (directory / "stuck").touch()
        deployment = SystemdDeployment(unit=f"{directory.name}.service")
        systemd.start(LocalConnection(), deployment, Path("etcd"))
        reason = systemd.failure_reason(LocalConnection(), deployment, ())
        assert "systemd has not tried to start" in reason
        assert "last month" not in reason
