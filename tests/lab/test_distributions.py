"""A distribution's files on real hosts block a recovery only if the hosts have no etcd of their own."""

import pytest

from .world import break_all_members

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(900), pytest.mark.slow]

DB = "/var/lib/rancher/k3s/server/db"


def test_remains_are_ignored_and_a_server_is_refused(up):
    world = up(no_python=("node2",))
    for host in world.hosts:
        world.lab.ssh(host.name, f"mkdir -p {DB}/etcd/member")
    break_all_members(world, autostart=False)
    world.assert_recovered(world.recover())

    for host in world.hosts:
        world.lab.ssh(
            host.name, "systemctl stop etcd && rm /etc/systemd/system/etcd.service && systemctl daemon-reload"
        )
    report = world.requorum("survey", "-o", "json").answer
    assert [member["distribution_data"] for member in report["survey"]["members"]] == [DB] * 3
    assert (report["verdict"]["kind"], report["verdict"]["refusal_code"]) == ("undecided", "distribution-managed")
    world.fails("distribution-managed", "init")
    world.fails("distribution-managed", "recover", "--yes", "--confirm", report["verdict"]["cluster"])
