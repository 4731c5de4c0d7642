"""Check, power off and wake many workers behind a bastion, with few file descriptors.

A second sshd on node1 simulates all workers. A wrapper counts the calls of ``systemctl poweroff``, and stops that sshd
when the last worker is powered off.
"""

import json
import os
import sys
from datetime import UTC, datetime, timedelta

from ruamel.yaml import YAML

from lab.programs import path_without_venv

LIVE = [f"worker{number}" for number in range(40)]
DEAD = [f"dead{number}" for number in range(30)]
SYSTEMCTL = f"""#!/bin/sh
case "$*" in *poweroff*)
  echo >> /var/poweroffs
  count=$(wc -l < /var/poweroffs)
  [ "$count" -lt {len(LIVE)} ] && exit 0
  [ "$count" = {len(LIVE)} ] && exec /usr/bin/systemctl kill --kill-whom=main workers;;
esac
exec /usr/bin/systemctl "$@"
"""
SILENT = 'import socket, time; server = socket.create_server(("", 2223)); time.sleep(900)'


def add_workers(world, names, port):
    inventory = YAML().load(world.inventory)
    hosts = inventory["all"]["hosts"]
    added = {
        name: {**hosts["node1"], "ansible_port": port, "ansible_ssh_extra_args": "-oHostKeyAlias=node1"}
        for name in names
    }
    inventory["all"]["hosts"] = {**added, **hosts}
    group = inventory["all"]["children"]["kube_node"]
    group["hosts"] = {**dict.fromkeys(names), **group["hosts"]}
    YAML().dump(inventory, world.inventory)


def requorum(world, *args, code):
    argv = ["prlimit", "--nofile=64", sys.executable, "-m", "requorum", *args, "-i", world.inventory, "-o", "json"]
    env = {**os.environ, "REQUORUM_STATE_DIR": str(world.folder / "state"), "PATH": path_without_venv()}
    result = world.lab.operator(argv, env=env, capture_output=True, text=True, cwd=world.folder, timeout=600)
    assert result.returncode == code, result.stderr
    return json.loads(result.stdout)


def test_unresponsive_workers_do_not_block_powering_off_the_others(up):
    world = up(hosts=1, jump=True)
    yes, root = world.yes, world.lab.host("node1").root
    world.lab.ssh("node1", "sudo systemd-run --unit=workers -p KillMode=process /usr/sbin/sshd -D -p 2222")
    world.lab.ssh("node1", f"sudo systemd-run python3 -c '{SILENT}'")
    (root / "usr/local/sbin/systemctl").write_text(SYSTEMCTL)
    (root / "usr/local/sbin/systemctl").chmod(0o755)
    add_workers(world, LIVE, 2222)
    requorum(world, "shutdown", "--dry-run", f"--back-by={datetime.now(UTC).date() + timedelta(days=2)}", code=0)

    add_workers(world, ["asleep"], 2224)
    requorum(world, "startup", *yes, "--wake", "touch woken-{host}", code=0)
    assert [path.name for path in world.folder.glob("woken-*")] == ["woken-asleep"]

    # These are listed first, and their full timeouts would exceed the time allowed for the workers.
    add_workers(world, DEAD, 2223)
    report = requorum(world, "shutdown", *yes, "--poweroff", "--within=120", code=3)
    assert len((root / "var/poweroffs").read_text()) == len(LIVE) + 1
    assert (set(report["off"]), set(report["safe"])) == ({*LIVE, "node1"}, {*DEAD, "asleep"})
