"""The settings of a real etcd are found in its process, its start-up messages and its data dir."""

import json
import shutil
import subprocess

import pytest

from lab.tools import etcds
from requorum.base.runtime.polling import wait_until
from requorum.base.shell.expansion import UNKNOWN
from requorum.deployments.systemd import observation
from requorum.features.rehearsal.cluster import free_ports
from requorum.hosts.connection import LocalConnection
from requorum.hosts.etcd_programs import binaries

HOST = LocalConnection()
OTHERS = [("3.4.23", "capnslog"), ("3.4.23", "zap"), ("3.6.16", "zap"), ("3.7.3", "zap")]


@pytest.mark.parametrize("by_file", [False, True])
@pytest.mark.parametrize(
    ("version", "logger"), [("", "zap"), *(pytest.param(*other, marks=pytest.mark.versions) for other in OTHERS)]
)
def test_all_sources_agree(tmp_path, etcd_dir, version, logger, by_file):
    program = shutil.copy((etcds.directory_for(version) if version else etcd_dir) / "etcd", tmp_path / "store")
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    urls = {"advertise-client-urls": client, "initial-advertise-peer-urls": peer}
    directories = {"data-dir": f"{tmp_path}/my data", "wal-dir": f"{tmp_path}/wal"}
    flags = {**urls, **directories, "listen-client-urls": client, "listen-peer-urls": peer, "logger": logger}
    flags["initial-cluster"] = f"m1={peer}"
    expected = {"name": "m1", **urls, **directories}
    if by_file:
        (tmp_path / "config").write_text(json.dumps({**flags, "name": "m1"}))
        flags = expected = {"config-file": f"{tmp_path}/config"}
    log, argv = tmp_path / "log", [program, *(f"--{name}={value}" for name, value in flags.items())]
    with log.open("w") as output, subprocess.Popen(argv, env={"ETCD_NAME": "m1"}, stderr=output) as process:
        try:
            assert wait_until(lambda: "published " in log.read_text(), 60, 0.1)
            running = observation.from_process(HOST, process.pid)
        finally:
            process.kill()
    journal = "\n".join(json.dumps({"MESSAGE": line}) for line in reversed(log.read_text().splitlines()))
    for observed in (running, observation.from_journal(HOST, journal)):
        assert expected.items() <= set(observed.values)
    written = {"name": UNKNOWN, **{name: url.replace("127.0.0.1", UNKNOWN) for name, url in urls.items()}}
    assert dict(observation.from_membership(HOST, written | directories).values) == {"name": "m1", **urls}


def test_wrapper_named_etcd_is_not_run_to_find_the_version(tmp_path, etcd_dir):
    (tmp_path / "etcd").write_text(f"#!/bin/sh\ntouch {tmp_path}/ran\n")
    (tmp_path / "etcd").chmod(0o755)
    (tmp_path / "etcd.real").symlink_to(etcd_dir / "etcd")
    assert binaries.find([tmp_path], server=f"{tmp_path}/etcd.real").etcd == f"{tmp_path}/etcd.real"
    assert binaries.find([tmp_path, etcd_dir], server="etcd").etcd == str(etcd_dir / "etcd")
    assert not (tmp_path / "ran").exists()
