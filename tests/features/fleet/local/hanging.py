"""A fleet whose ssh logins hang until the test releases them."""

import json
import os
from pathlib import Path

from requorum.features.fleet.definition import fleet_file
from requorum.features.fleet.engine import Task
from requorum.features.fleet.local.engine import LocalEngine
from requorum.operations.hosts import HostSelection
from tests.cli.process import wait_until

SSH = """#!/bin/sh
[ "$1" = -G ] && exit
cd "${0%/*}"
read -r command; read -r password; echo "$password" > password
echo $$ $PPID >> logins
while [ -e logins ] && [ ! -e released ]; do sleep 0.1; done
echo "Permission denied (publickey)." >&2
exit 255
"""


def write_fleet(root, hosts):
    """Write and load a fleet with one host per cluster. ``hosts`` maps names to the host's settings, or to None."""
    for name, host in hosts.items():
        if host:
            inventory = {
                "schema": "requorum/Inventory/v1",
                "cluster": name,
                "hosts": {"m1": {"roles": ["etcd"], **host}},
            }
            (root / f"{name}.yaml").write_text(json.dumps(inventory))
    entries = [{"inventory": f"{name}.yaml", "name": name} for name in hosts]
    (root / "fleet.yaml").write_text(json.dumps({"fleet": "test", "clusters": entries}))
    return fleet_file.load(root / "fleet.yaml")


def install_ssh(directory, script, monkeypatch):
    (directory / "ssh").write_text(script)
    (directory / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")


def stat(pid):
    """Return a process's state and parent. A process that is gone counts as a zombie."""
    try:
        state, parent = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[:2]
    except OSError:
        return "Z", 0
    return state, int(parent)


def wait_for_exit(*pids):
    wait_until(lambda: all(stat(pid)[0] == "Z" for pid in pids), "the processes have exited")


class HangingFleet:
    """The cluster "hung", and the clusters a to d, which fail at once because they have no inventory."""

    def __init__(self, root):
        self.root = root
        self.fleet = write_fleet(root, {"hung": {"address": "127.0.0.2"}, **dict.fromkeys("abcd")})

    def engine(self, parallel=2, **where):
        return LocalEngine(self.fleet, HostSelection(**where), parallel=parallel)

    def tasks(self, *names, timeout=0.0):
        clusters = {cluster.name: cluster for cluster in self.fleet.clusters}
        return [Task(operation="survey", cluster=clusters[name], batch="b1", timeout=timeout) for name in names]

    def logins(self):
        """Wait for a login, and return the process IDs of each ssh and its worker."""
        path = self.root / "logins"
        wait_until(lambda: path.exists() and path.read_text(), "ssh has started")
        return [tuple(map(int, line.split())) for line in path.read_text().splitlines()]

    def release(self):
        (self.root / "released").touch()
