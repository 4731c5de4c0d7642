"""ssh logins are limited for each bastion, across processes."""

import shutil
import time

import pytest

from lab.machines import rootfs
from requorum.features.fleet.engine import Task
from requorum.features.fleet.local.engine import LocalEngine
from requorum.hosts.ssh import client, config, known_hosts
from requorum.hosts.ssh.address import Address
from requorum.hosts.ssh.logins import SharedSlots
from requorum.operations.hosts import HostSelection
from tests.features.backups import sshd

from .hanging import install_ssh, write_fleet

pytestmark = pytest.mark.root
CONFIG = """
Host gate
  HostName 127.0.0.9
  Port 2222
Host inner
  ProxyJump gate
Host loop1
  ProxyJump loop2
Host loop2
  ProxyJump loop1
"""


@pytest.fixture(autouse=True)
def ssh_config(tmp_path, monkeypatch):
    rootfs.install_programs({"ssh": "openssh-client"})
    path = tmp_path / "ssh_config"
    path.write_text(CONFIG)
    install_ssh(tmp_path, f'#!/bin/sh\nexec {shutil.which("ssh")} -F {path} "$@"\n', monkeypatch)
    return path


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        ((), "node:22"),
        (("-J", "gate"), "127.0.0.9:2222"),
        (("-J", "admin@127.0.0.9:2222,other"), "127.0.0.9:2222"),
        (("-J", "inner"), "127.0.0.9:2222"),
        (("-o", "ProxyCommand=ssh -W %h:%p -q %r@gate"), "127.0.0.9:2222"),
        (("-o", "ProxyCommand=exec ssh gate nc %h %p"), "127.0.0.9:2222"),
        (("-o", "ProxyCommand=tunnel %h"), "tunnel %h"),
        (("-J", "loop1"), "loop1"),
        (("-o", "Invalid=1"), "node"),
    ],
)
def test_first_hop(args, expected):
    assert config.first_hop(Address(host="node", ssh_args=args)) == expected


def test_jump_host_is_looked_up_in_the_same_config_file(tmp_path):
    (tmp_path / "other").write_text(CONFIG.replace("2222", "2223"))
    assert config.first_hop(Address(host="inner", ssh_args=("-F", f"{tmp_path}/other"))) == "127.0.0.9:2223"


def test_busy_bastion_delays_only_its_own_hosts():
    slots = SharedSlots(limit=1, hold_seconds=600)
    with (
        slots.hold(Address(host="node", via=Address(host="gate"))),
        slots.hold(Address(host="direct"), deadline=0),
        pytest.raises(TimeoutError),
        slots.hold(Address(host="inner"), deadline=0),
    ):
        pass


def test_login_to_a_dead_host_gives_up_its_slot(state):
    slots = SharedSlots(limit=1, hold_seconds=0.05)
    with slots.hold(Address(host="inner")), slots.hold(Address(host="inner"), time.monotonic() + 60):
        assert len([*state.glob("logins/*")]) == 1


def test_unusable_state_directory_does_not_prevent_logins(state):
    state.touch()
    with SharedSlots(limit=1).hold(Address(host="inner"), deadline=0):
        assert state.is_file()


@pytest.mark.slow
@pytest.mark.parametrize(("logins", "overloaded"), [(1, False), pytest.param(50, True, marks=pytest.mark.slow)])
def test_limit_keeps_a_real_bastion_below_max_startups(tmp_path, ssh_config, logins, overloaded):
    with sshd.running("-o", "MaxStartups=2") as bastion, sshd.running() as node:
        ssh_config.write_text(
            f"User node\nHost hidden\nProxyJump gate\nHost gate\nInclude {bastion.root}/ssh_config\n"
            f"Host * !gate\nInclude {node.root}/ssh_config\n"
        )
        for server in (bastion, node):
            shutil.chown(server.root / "ssh_config", 0)  # ssh checks the owner of an included file
        routes = [
            {"address": "hidden"},
            {"address": "n1", "ssh_args": ["-o", "ProxyCommand=" + client.proxy_command(Address(host="gate"))]},
            {"address": "n2", "ssh_args": ["-J", "gate"]},
        ]
        fleet = write_fleet(tmp_path, {f"c{number}": route for number, route in enumerate(routes * 2)})
        tasks = [Task(operation="survey", cluster=cluster, batch="b1") for cluster in fleet.clusters]
        found = [*LocalEngine(fleet, HostSelection(), logins=logins).run(tasks, lambda *_: None)]

        assert ("MaxStartups" in (bastion.root / "log").read_text()) == overloaded
        assert overloaded or (bastion.root / "log").read_text().count("Accepted publickey") == len(tasks), found


@pytest.mark.slow
def test_a_key_is_fetched_after_a_drop_behind_a_slow_bastion(tmp_path, ssh_config):
    """The host ``dead`` is dropped every time, which must not keep the fetches going."""
    proxy, known = tmp_path / "proxy", tmp_path / "known"
    with sshd.running() as server:
        proxy.write_text(
            f'if [ "$1" = dead ] || mkdir {tmp_path}/dropped; then exec sleep {client.DROP_SECONDS}; fi\n'
            f"exec {server.root}/debian/bin/busybox nc 127.0.0.1 {server.port}\n"
        )
        ssh_config.write_text(f"ProxyCommand sh {proxy} %h\nUserKnownHostsFile {known}\n")
        known_hosts.confirm_new_keys({name: Address(host=name) for name in ("busy", "dead")}, lambda _: True)
    assert [line.split()[0] for line in known.read_text().splitlines()] == ["busy"]
