"""Check which flags and feature gates each real etcd version accepts, and which settings prevent it from starting."""

import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from lab.tools import etcds
from requorum.deployments import flagnames, hazards
from requorum.verdict.checks.settings import is_unknown_to

pytestmark = [pytest.mark.versions, pytest.mark.etcd, pytest.mark.timeout(300)]
NEWEST = {"3.4": "3.4.23", "3.5": "3.5.30", "3.6": "3.6.16", "3.7": "3.7.3"}


def run_etcd(version: str, *args: str, cwd: Path, env: dict[str, str] | None = None) -> tuple[int, str]:
    """Run etcd, and return its exit code and combined output."""
    argv: Sequence[str | Path] = [etcds.directory_for(version) / "etcd", *args]
    result = subprocess.run(
        argv, check=False, capture_output=True, text=True, timeout=20, cwd=cwd, env={"PATH": "/bin", **(env or {})}
    )
    return result.returncode, result.stderr + result.stdout


@pytest.mark.parametrize("version", [*NEWEST.values(), "3.5.1", "3.5.16"])
def test_flag_table_matches_etcd(version: str, tmp_path: Path) -> None:
    """Boolean flags are recognized by the error that an invalid value causes."""

    def ask(flag: str) -> tuple[str, bool, bool]:
        _, text = run_etcd(version, f"--{flag}=\x01", "--version", cwd=tmp_path)
        return flag, "not defined" not in text, "invalid boolean" in text

    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(ask, sorted(flagnames.KNOWN)))
    assert [
        flag for flag, known, _ in results if known is is_unknown_to(hazards._setting(flag, "", "", "flag"), version)
    ] == []
    assert [
        flag for flag, known, is_boolean in results if known and is_boolean is not (flag in flagnames.BOOLEANS)
    ] == []
    assert not list(tmp_path.iterdir()), "etcd must not have started"


@pytest.mark.parametrize("minor", ["3.6", "3.7"])
def test_feature_gate_table_matches_etcd(minor: str, tmp_path: Path) -> None:
    gates = [gate for _, names in flagnames._GATES_IN for gate in names.split()]
    status = {
        gate: run_etcd(NEWEST[minor], f"--feature-gates={gate}=true", "--version", cwd=tmp_path)[0] for gate in gates
    }
    assert {gate for gate in gates if status[gate] == 0} == {g for g in gates if minor in flagnames.gate_known_in(g)}


@pytest.mark.parametrize("minor", NEWEST)
@pytest.mark.parametrize("value", ["m1", ""])
def test_etcd_rejects_a_setting_given_as_both_variable_and_flag(minor: str, value: str, tmp_path: Path) -> None:
    args = ("--name=m1", f"--data-dir={tmp_path}/d", "--listen-peer-urls=http://192.0.2.1:1")
    status, text = run_etcd(NEWEST[minor], *args, cwd=tmp_path, env={"ETCD_NAME": value})
    assert status
    assert "shadowed" in text
    assert not (tmp_path / "d").exists()


@pytest.mark.parametrize("minor", NEWEST)
def test_version_flag_validates_other_flags_without_starting_etcd(minor: str, tmp_path: Path) -> None:
    args = ("--version", "--name=m1", f"--data-dir={tmp_path}/d", "--config-file=/nowhere", "--force-new-cluster")
    assert run_etcd(NEWEST[minor], *args, cwd=tmp_path, env={"ETCD_NAME": "x"})[0] == 0
    status, text = run_etcd(NEWEST[minor], *args, "--no-such-flag", cwd=tmp_path)
    assert status
    assert "no-such-flag" in text.splitlines()[0]
    assert not list(tmp_path.iterdir())
