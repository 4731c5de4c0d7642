"""Generated config files, flags and variables mean the same to requorum and to a real etcd."""

import json
import os
import subprocess
import tempfile
from collections import Counter
from pathlib import Path

import pytest

from lab.tools import etcds
from requorum.base.errors import RequorumError
from requorum.deployments import configfile, settings
from requorum.deployments.systemd import unitsettings
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.connection import LocalConnection
from tests.fixtures import hostfiles

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(900)]
SAMPLES = [
    pytest.param("", 30, id="sample"),
    *(pytest.param(version, 300, marks=pytest.mark.versions) for version in ("3.4.23", "3.5.16", "3.6.16", "3.7.3")),
]
FIXED = {
    "logger": "zap",
    "listen-peer-urls": "http://127.0.0.1:0",
    "listen-client-urls": "http://127.0.0.1:0",
    "advertise-client-urls": "http://127.0.0.1:1",
    "initial-cluster": "nobody=http://127.0.0.1:1",
}
"""etcd logs its settings and then exits, because it is not in the initial cluster."""
CHANGES = {"initial-cluster-state": "existing", "initial-cluster-token": "1e3", "quota-backend-bytes": "4096000"}


def parse_with_etcd(etcd, args, variables):
    """Return the settings that etcd logs, or None if it rejects them."""
    with tempfile.TemporaryDirectory() as cwd:
        result = subprocess.run([etcd, *args], env=variables, cwd=cwd, capture_output=True, timeout=60, check=False)
    log = {
        row["msg"]: row for row in (json.loads(line) for line in result.stderr.splitlines() if line.startswith(b"{"))
    }
    row = log.get("starting an etcd server")
    tls = log.get("starting with peer TLS", {}).get("tls-info", "")
    return row and {
        **{key: row[key] for key in ("name", "force-new-cluster", "initial-cluster-state", "initial-cluster-token")},
        "data-dir": os.path.join("/", row["data-dir"]),
        "wal-dir": os.path.join("/", row["wal-dir"] or row["member-dir"] + "/wal"),
        "quota-backend-bytes": str(row["quota-backend-bytes"]),
        "peers": sorted(row["initial-advertise-peer-urls"]),
        "certificate": tls.removeprefix("cert = ").partition(", key = ")[0],
    }


def parse_with_requorum(args, variables):
    unit = SystemdDeployment(unit="etcd.service", argv=("etcd", *args), environment=tuple(variables.items()))
    try:
        config = unitsettings.read_config(LocalConnection(), unit)
    except RequorumError:
        return None
    hazards = {hazard.kind for hazard in config.hazards}
    if hazards & {"invalid-value", "shadowed"} or not all(setting.known_in for setting in config.settings):
        return None
    return {
        "name": config.name,
        "force-new-cluster": "force-new-cluster" in hazards,
        "initial-cluster-state": config.state,
        "initial-cluster-token": config.token,
        "data-dir": config.data_dir,
        "wal-dir": config.wal_dir,
        "quota-backend-bytes": str(config.quota),
        "peers": sorted(config.peer_urls),
        "certificate": "".join(config.certificates),
    }


@pytest.mark.slow
@pytest.mark.parametrize(("version", "count"), SAMPLES)
def test_config_files_are_parsed_and_edited_as_etcd_reads_them(
    tmp_path: Path, etcd_dir: Path, version: str, count: int
) -> None:
    etcd, path, accepted = (
        (etcds.directory_for(version) if version else etcd_dir) / "etcd",
        tmp_path / "etcd.yaml",
        Counter(),
    )
    args = [f"--config-file={path}"]
    for rng in hostfiles.cases(count):
        raw = hostfiles.etcd_config(rng, FIXED)
        path.write_bytes(raw)
        expected = parse_with_etcd(etcd, args, {})
        if expected and not expected["name"].isprintable():
            expected = None  # requorum rejects such a name on purpose, because it appears in commands and reports
        assert parse_with_requorum(args, {}) == expected, raw
        accepted[bool(expected)] += 1
        if expected:
            path.write_bytes(configfile.edit(raw, CHANGES, str(path)))
            assert parse_with_etcd(etcd, args, {}) == expected | CHANGES, raw
    print(f"{accepted[True]} accepted, {accepted[False]} rejected")
    assert accepted[True] > count / 4


@pytest.mark.parametrize(("version", "count"), SAMPLES)
def test_flags_and_variables_are_parsed_like_etcd(etcd_dir: Path, version: str, count: int) -> None:
    etcd, accepted = (etcds.directory_for(version) if version else etcd_dir) / "etcd", Counter()
    for rng in hostfiles.cases(count):
        args, variables = hostfiles.etcd_command(rng)
        variables |= {settings.variable_name(name): value for name, value in FIXED.items()}
        expected = parse_with_etcd(etcd, args, variables)
        assert parse_with_requorum(args, variables) == expected, (args, variables)
        accepted[bool(expected)] += 1
    print(f"{accepted[True]} accepted, {accepted[False]} rejected")
    assert accepted[True] > count / 5
