"""Many logins through one real sshd, which serves as the bastion and as every host behind it."""

import os
import socket
import threading
from dataclasses import replace

from requorum.base.errors import Unreachable
from requorum.features.rehearsal.cluster import free_ports
from requorum.hosts.connection import Connections
from requorum.hosts.ssh import client, known_hosts
from requorum.hosts.ssh.address import Address
from requorum.hosts.sweep import sweep
from requorum.hosts.system import net
from requorum.operations.hosts import unavailable_hosts

from .test_ssh_and_sudo import SUDOERS, host

__all__ = ["host"]


def behind_bastion(host, *args):
    common = (f"-oUserKnownHostsFile={host.directory / 'known'}", "-oKexAlgorithms=curve25519-sha256")
    bastion = Address(host="127.0.0.1", port=host.port, user="admin", key=str(host.directory / "id"), ssh_args=common)
    return replace(bastion, via=bastion, ssh_args=(*args, *common))


def responds(connection):
    return connection.call(net.read_clock) > 0


def test_a_sweep_reaches_every_host_and_leaves_nothing_open(host):
    with host.sshd("127.0.0.1", ()):
        addresses = {f"w{number}": behind_bastion(host) for number in range(30)}
        threads, descriptors = set(threading.enumerate()), len(os.listdir("/dev/fd"))
        assert sweep(addresses, responds, "") == dict.fromkeys(addresses, True)
        assert len(os.listdir("/dev/fd")) <= descriptors
        for thread in set(threading.enumerate()) - threads:
            thread.join(60)
            assert not thread.is_alive()


def test_dropped_logins_and_key_fetches_are_retried(host):
    with host.sshd("127.0.0.1", ("MaxStartups=3",)):
        addresses = {f"w{number}": behind_bastion(host, f"-oHostKeyAlias=w{number}") for number in range(10)}
        known_hosts.confirm_new_keys(addresses, lambda _: True)
        with Connections(addresses) as connections:
            connections.start_logins(())
            assert unavailable_hosts(connections) == {}
        assert sweep(addresses, responds, "") == dict.fromkeys(addresses, True)


def test_a_login_that_is_always_dropped_is_reported_as_dropped(host):
    with host.sshd("127.0.0.1", ("MaxStartups=1",)):
        while True:  # until this connection is the one that sshd admits
            with socket.create_connection(("127.0.0.1", host.port)) as occupant:
                if occupant.recv(4) == b"SSH-":
                    address = behind_bastion(host)
                    results = sweep({"proxied": address, "direct": replace(address, via=None)}, responds, "")
                    break
    assert [type(error) for error in results.values()] == [client.LoginDropped] * 2


def test_other_failures_are_not_reported_as_dropped_logins(host):
    host.sh(f"echo 'admin ALL=(ALL) ALL' > {SUDOERS}; echo admin:right | chpasswd")
    (closed,) = free_ports(1)
    with host.sshd("127.0.0.1", ()):
        good = behind_bastion(host)
        addresses = {
            "host down": replace(good, port=closed),
            "bastion down": replace(good, via=replace(good.via, port=closed)),
            "bastion denies": replace(good, via=replace(good.via, user="etcd")),
            "wrong password": good,
        }
        results = sweep(addresses, responds, "wrong")
        assert sweep({"w": good}, responds, "right") == {"w": True}
    assert [type(error) for error in results.values()] == [
        client.NoResponse,
        client.CannotConnect,
        Unreachable,
        Unreachable,
    ]
    assert "Permission denied" in results["bastion denies"].message
    assert "password is incorrect" in results["wrong password"].hint
