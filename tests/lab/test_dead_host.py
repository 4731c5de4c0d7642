"""A host dies during a recovery and returns after it. The suggested commands bring it fully back."""

import re

import pytest

from tests.cli.process import finding_codes

from .world import break_all_members, suspend, unsuspend

pytestmark = pytest.mark.timeout(1500)


@pytest.mark.parametrize(
    ("step", "command", "pods"),
    [
        ("preflight", "member replace etcd3", False),
        ("prove", "fence --lift", False),
        pytest.param("preflight", "member replace node3", True, marks=pytest.mark.kubeadm),
    ],
)
def test_suggested_command_restores_a_host_that_died_during_recovery(up, step, command, pods):
    world = up(kubeadm=pods)
    break_all_members(world)
    yes = world.yes
    child = world.start("recover", *yes)
    child.wait_for_step(step)
    suspend(child)
    world.lab.cut("node3")
    unsuspend(child)
    world.end(child, codes=(7,))
    run = world.run_name()
    report = world.requorum("resume", run, "--without", "node3", *yes, "-o", "json", codes=(3,), seconds=400).answer
    assert report["predicted_lost_max"] == 0
    world.wait_running("node1", "node2")

    world.lab.boot("node3")
    if step == "prove":
        world.lab.wait_healthy()
    checked = world.end(world.start("check", "--wait", "2m", "-o", "json"), codes=(1,), no_error_line=True).answer
    (finding,) = [candidate for candidate in checked["findings"] if candidate["code"] == "fence-left"]
    assert re.search(r"`requorum ([^`]*)`", finding["text"])[1] == command
    world.fails("member-fenced", "cleanup", run, *yes)

    world.requorum(*command.split(), *world.yes, seconds=400)
    world.wait_running(*world.disks)
    assert world.left_over() == []
    world.audit_writes()
    checked = world.end(world.start("check", "-o", "json"), codes=(0, 3), no_error_line=True).answer
    assert finding_codes(checked, "danger") == []
    world.requorum("cleanup", run, *yes)
