"""A systemd cluster loads no code of the other kinds of deployment."""

import json
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import requorum
from tests.inventories import SCHEMA, write

OTHER_KINDS = re.compile(
    r"requorum\.(hosts\.workloads"
    r"|deployments\.(process|existing|workload)\.(?!values)"
    r"|deployments\.(container|staticpod)\.(driver|manual_commands|discovery|options)"
    r"|deployments\.helper_surroundings"
    r"|deployments\.distributions\.(?!model|detect))"
)
"""Every host is still checked for a distribution, for kubelet, and for a control plane in containers."""
SCRIPT = """
import json, os, sys
from requorum.hosts.system import commands
commands.PATH = os.environ["PATH"]
from requorum.deployments.container import engines
engines._DIRECTORIES = (commands.PATH,)
from requorum.cli.main import main
sys.argv[0] = "requorum"
try:
    main()
finally:
    with open("modules.json", "w") as file:
        json.dump(sorted(sys.modules), file)
"""
"""Runs requorum with only the test's programs, so that it asks neither this machine's systemd nor its engines."""
SYSTEMCTL = """#!/bin/sh
[ "$1" = show ] || exit 0
root=${0%/bin/systemctl}
for word; do
    case $word in
        show | -*) ;;
        etcd.service) printf '%s\\n' LoadState=loaded ActiveState=failed UnitFileState=enabled \\
            "FragmentPath=$root/etcd.service" \\
            "ExecStart={ path=$root/bin/etcd ; argv[]=$root/bin/etcd ; ignore_errors=no }" \\
            "EnvironmentFiles=$root/etcd.env (ignore_errors=no)" '' ;;
        *) printf 'LoadState=not-found\\n\\n' ;;
    esac
done
"""


@pytest.mark.parametrize(("command", "sign"), [("survey", "m1"), ("recover --yes --confirm test", "--snapshot FILE")])
def test_systemd_cluster_imports_no_other_kind(tmp_path: Path, command: str, sign: str) -> None:
    with socket.socket() as refusing:  # bound but not listening, so the member is down
        refusing.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{refusing.getsockname()[1]}"
        urls = ("LISTEN_CLIENT_URLS", "ADVERTISE_CLIENT_URLS", "LISTEN_PEER_URLS", "INITIAL_ADVERTISE_PEER_URLS")
        variables = ["NAME=m1", f"DATA_DIR={tmp_path}/data", *(f"{name}={url}" for name in urls)]
        files = {
            "requorum.yaml": SCHEMA + "cluster: test\nhosts:\n  node1: {roles: [etcd], local: true}\n",
            "bin/systemctl": SYSTEMCTL,
            "etcd.service": f"[Service]\nEnvironmentFile={tmp_path}/etcd.env\nExecStart={tmp_path}/bin/etcd\n",
            "etcd.env": "".join(f"ETCD_{variable}\n" for variable in variables),
        }
        inventory = write(tmp_path, files)
        (tmp_path / "bin/sh").symlink_to("/bin/sh")
        result = subprocess.run(
            [sys.executable, "-c", SCRIPT, *command.split(), "--inventory", str(inventory)],
            cwd=tmp_path,
            env={
                "HOME": str(tmp_path),
                "PATH": f"{tmp_path}/bin",
                "PYTHONPATH": str(Path(requorum.__file__).parents[1]),
            },
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
    modules = json.loads((tmp_path / "modules.json").read_text())
    assert sign in result.stdout + result.stderr, "the command must get as far as the member's data dir"
    assert "requorum.deployments.systemd.driver" in modules
    assert [name for name in modules if OTHER_KINDS.match(name)] == []
