"""Run ``requorum rehearse`` as a user would, with real clusters, real damage and an audit of acknowledged writes."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from lab.tools import etcds
from requorum.features.rehearsal.scenarios import DEFAULT, SCENARIOS, Scenario

SECONDS = 600
FIELDS = {
    "name",
    "verdict",
    "source",
    "acknowledged",
    "lost",
    "predicted_lost_max",
    "down_seconds",
    "passed",
}


def command(*args: str, etcd_dir: Path | None) -> list[str]:
    """Return the command line for ``requorum rehearse``."""
    flags = ["--etcd-dir", str(etcd_dir)] if etcd_dir else []
    return [sys.executable, "-m", "requorum.cli.main", "rehearse", *flags, *args]


def rehearse(*args: str, etcd_dir: Path | None, temp: Path) -> dict[str, Any]:
    """Run a rehearsal that must succeed and clean up, and return its report."""
    process = subprocess.run(
        command(*args, "-o", "json", etcd_dir=etcd_dir),
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
        env={**os.environ, "TMPDIR": str(temp)},
    )
    assert process.returncode == 0, process.stderr + process.stdout
    report = json.loads(process.stdout)
    assert isinstance(report, dict)
    assert report["schema"] == "requorum/Rehearsal/v1"
    assert not left_running(temp)
    assert list(temp.iterdir()) == [], "the rehearsal left files behind"
    return report


def left_running(directory: Path) -> list[str]:
    """Return the command lines of running processes that mention a directory."""
    command_lines = []
    for entry in Path("/proc").iterdir():
        try:
            line = (entry / "cmdline").read_bytes() if entry.name.isdigit() else b""
        except OSError:
            continue
        if os.fsencode(directory) in line:
            command_lines.append(line.replace(b"\0", b" ").decode())
    return command_lines


def assert_passed(result: dict[str, Any], scenario: Scenario) -> None:
    """Assert that a result meets its scenario's guarantees."""
    assert result.keys() >= FIELDS
    assert result["passed"] is True, result["why"]
    assert result["acknowledged"] >= 2000
    if scenario.snapshot or scenario.backup or scenario.archive or scenario.loss_unprovable:
        assert result["predicted_lost_max"] is None
        assert result["predicted_why"]
    else:
        assert result["lost"] <= result["predicted_lost_max"]
    if scenario.nothing_lost:
        assert result["lost"] == 0


@pytest.fixture
def temp(tmp_path: Path) -> Path:
    """An empty directory for temporary files."""
    directory = tmp_path / "tmp"
    directory.mkdir()
    return directory


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_scenario_passes_with_three_members(scenario: Scenario, etcd_dir: Path, temp: Path) -> None:
    report = rehearse("--scenario", scenario.name, etcd_dir=etcd_dir, temp=temp)
    assert_passed(report["scenarios"][0], scenario)


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_all_single_member_scenarios_pass(etcd_dir: Path, temp: Path) -> None:
    report = rehearse("--all", "--members", "1", etcd_dir=etcd_dir, temp=temp)
    chosen = [scenario for scenario in SCENARIOS if scenario.min_members == 1]
    assert [scenario["name"] for scenario in report["scenarios"]] == [scenario.name for scenario in chosen]
    for result, scenario in zip(report["scenarios"], chosen, strict=True):
        assert_passed(result, scenario)


@pytest.mark.etcd
@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_default_scenario_passes_on_every_version(version: str, temp: Path, tmp_path_factory) -> None:
    """Only etcd and etcdctl are installed."""
    installed = tmp_path_factory.mktemp("bin")
    for name in ("etcd", "etcdctl"):
        shutil.copy(etcds.directory_for(version) / name, installed)
    report = rehearse(etcd_dir=installed, temp=temp)
    assert report["etcd"] == version
    assert_passed(report["scenarios"][0], next(scenario for scenario in SCENARIOS if scenario.name == DEFAULT))


@pytest.mark.etcd
@pytest.mark.versions
@pytest.mark.slow
def test_etcd_on_the_path_is_used_by_default(temp: Path) -> None:
    """This is the etcd from PyPI. One scenario bumps the revision, which its etcdutl cannot do."""
    chosen = [scenario for scenario in SCENARIOS if scenario.name in (DEFAULT, "power-cut", "from-snapshot")]
    argv = command(
        *(word for scenario in chosen for word in ("--scenario", scenario.name)), "-o", "json", etcd_dir=None
    )
    env = {**os.environ, "PATH": f"{etcds.directory_for(etcds.WHEEL)}:/usr/bin:/bin", "TMPDIR": str(temp)}
    process = subprocess.run(argv, capture_output=True, text=True, timeout=SECONDS, check=False, env=env)
    assert process.returncode == 0, process.stderr + process.stdout
    report = json.loads(process.stdout)
    assert report["etcd"] == "3.5.1"
    assert [scenario["name"] for scenario in report["scenarios"]] == [scenario.name for scenario in chosen]
    for result, scenario in zip(report["scenarios"], chosen, strict=True):
        assert_passed(result, scenario)
    assert not left_running(temp)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=["ctrl-c", "sigterm"])
@pytest.mark.parametrize("after", [0.5, 3.5], ids=["under-load", "while-recovering"])
def test_interrupted_rehearsal_cleans_up_and_exits_with_130(
    number: signal.Signals, after: float, etcd_dir: Path, temp: Path
) -> None:
    argv = command("--scenario", "rollback", etcd_dir=etcd_dir)
    child = subprocess.Popen(
        argv,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        env={**os.environ, "TMPDIR": str(temp)},
        start_new_session=True,
    )
    try:
        deadline = time.monotonic() + 60
        while not any(temp.iterdir()):  # the rehearsal has started once its directory exists
            assert child.poll() is None, "the rehearsal exited during startup"
            assert time.monotonic() < deadline, "the rehearsal did not start"
            time.sleep(0.05)
        time.sleep(after)
        assert child.poll() is None, "the rehearsal finished before it could be interrupted"
        os.killpg(child.pid, number) if number == signal.SIGINT else child.send_signal(number)
        child.communicate(timeout=30)
    finally:
        child.kill()
        child.wait()
    assert child.returncode == 130
    assert not left_running(temp)
    assert list(temp.iterdir()) == []


def test_unknown_scenario_is_a_usage_error_that_suggests_list(etcd_dir: Path) -> None:
    process = subprocess.run(
        command("--scenario", "nonsense", etcd_dir=etcd_dir), capture_output=True, text=True, timeout=30, check=False
    )
    assert process.returncode == 2
    assert "--list" in process.stderr
