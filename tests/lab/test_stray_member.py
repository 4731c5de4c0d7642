"""Roll back a "start as is" recovery when one host dies before its member is fenced again."""

import shlex

import pytest

from tests.cli.process import finding_codes

pytestmark = pytest.mark.timeout(1500)


@pytest.mark.parametrize("pods", [False, pytest.param(True, marks=pytest.mark.kubeadm)])
def test_other_members_stay_fenced_until_a_rebuild_and_the_host_can_rejoin(up, pods):
    world = up(kubeadm=pods)
    world.write_until_cut()
    world.no_autostart()
    world.lab.boot()
    yes = world.yes
    started = world.recover(codes=(0, 3))
    assert started["verdict"] == "start as is"
    world.lab.cut("node3")
    rollback = ("rollback", started["run"], "--discard-writes", 100000, *yes, "-o", "json")
    report = world.requorum(*rollback, codes=(3,), seconds=400).answer
    assert (len(report["held"]), report["running"]) == (2, [])

    args = shlex.split(report["go_on"])[1:]
    rebuilt = world.end(world.start(*args, *yes, "-o", "json", inventory=False), codes=(3,), seconds=400).answer
    assert (rebuilt["verdict"], rebuilt["predicted_lost_max"]) == ("rebuild", 0)
    world.wait_running("node1", "node2")
    assert world.left_over("node1", "node2") == []

    world.lab.boot("node3")
    world.requorum("member", "replace", world.member("node3"), "--wait", "2m", *world.yes, codes=(0, 3), seconds=400)
    world.wait_running(*world.disks)
    assert world.left_over() == []
    world.audit_writes()
    checked = world.end(world.start("check", "-o", "json"), codes=(0, 3), no_error_line=True).answer
    assert finding_codes(checked, "danger") == []
