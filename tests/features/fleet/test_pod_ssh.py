"""A pod logs in to a real sshd with only its Secret."""

import subprocess

import pytest

from requorum.base.errors import UsageError
from requorum.features.fleet.jobs import portable
from requorum.hosts.ssh import client
from tests.features.backups import sshd
from tests.features.fleet.pod_inputs import enter_pod, task_for, write_inventory

pytestmark = pytest.mark.root
ROUTES = ("direct", "jump", "command", "config")


@pytest.fixture(scope="module")
def server():
    with sshd.running() as running:
        yield running


def host_entry(route, port, config):
    config.write_text(
        f"HostName 127.0.0.1\nPort {port}\nUser vault\nIdentityFile /gone/site\nStrictHostKeyChecking no\n"
        "Host m1\nProxyJump outer,inner\n"
    )
    if route == "config":
        return {"ssh_args": ["-F", str(config)]}
    lax = "-o StrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null -i /gone/site"
    proxy = {
        "jump": ["-J", f"busybox@127.0.0.1:{port}"],
        "command": ["-o", f"ProxyCommand=/usr/bin/ssh {lax} -W %h:%p vault@127.0.0.1 -p {port}"],
    }
    return {"address": "127.0.0.1", "port": port, "user": "vault", "ssh_args": [*lax.split(), *proxy.get(route, ())]}


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize("route", ROUTES)
def test_login_needs_a_known_host_key(server, tmp_path, monkeypatch, route, known):
    path = write_inventory(tmp_path, hosts={"m1": host_entry(route, server.port, tmp_path / "config")})
    name = f"[127.0.0.1]:{server.port}" if known else "other"
    secret = {
        "site": (server.root / "key").read_text().strip().replace("\n", "\r\n"),
        "known_hosts": f"{name} {(server.root / 'host_key.pub').read_text()}",
        "config": "StrictHostKeyChecking no\nIdentityAgent none",
        # sshd allows six attempts, so the inventory's key must come before these.
        **{f"other-{number}": (server.root / "host_key").read_text() for number in range(7)},
    }
    (host,) = enter_pod(monkeypatch, tmp_path, task_for(path), secret).inventory().hosts
    (tmp_path / "config").unlink()
    argv = [*client.client_args(host.address, "none", master=False), "echo in"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    if known:
        assert (done.stdout, done.stderr) == ("in\n", "")
    else:
        assert "Host key verification failed" in done.stderr


def test_unreadable_ssh_config_is_an_error(tmp_path):
    path = write_inventory(tmp_path, hosts={"m1": {"ssh_args": ["-F", str(tmp_path / "missing")]}})
    with pytest.raises(UsageError):
        portable.encode(task_for(path))
