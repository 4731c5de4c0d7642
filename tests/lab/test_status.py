"""``status`` on hosts with a control plane: image pins, and the fences of another cluster on the same hosts."""

import shlex

import pytest

from lab import podimages
from requorum.hosts.system.image_pins import PIN

from .world import fails_to_start

pytestmark = pytest.mark.timeout(1200)

EVENTS = ("--cluster", "events")


def listed(world, kind, *words):
    return [item for item in world.requorum("status", *words, "-o", "json").answer["items"] if item["kind"] == kind]


def typed(world, items, *more, codes=(0,)):
    """Run the command that the items suggest, which must be the same for all of them."""
    (command,) = {item["command"] for item in items}
    return world.end(world.start(*shlex.split(command)[1:], *more, inventory=False), codes=codes)


def test_fence_of_another_cluster_is_lifted_only_through_that_cluster(up):
    world = up(events=True, hosts=1)
    name = world.survey(*EVENTS)["verdict"]["cluster"]
    world.requorum("fence", *EVENTS, "--yes", "--confirm", name)
    foreign = listed(world, "fence")
    assert shlex.split(foreign[0]["command"])[1:4] == ["status", *EVENTS]
    world.requorum("fence", "--lift")
    assert [item["what"] for item in listed(world, "fence")] == [item["what"] for item in foreign]
    typed(world, typed(world, foreign, "-o", "json").answer["items"])
    assert listed(world, "fence") == listed(world, "fence", *EVENTS) == []


def test_run_of_another_cluster_is_not_treated_as_abandoned(up):
    world = up(events=True, hosts=1)
    name = world.survey(*EVENTS)["verdict"]["cluster"]
    world.lab.ssh("node1", "systemctl stop etcd-events")
    child = world.start("recover", *EVENTS, "--yes", "--confirm", name)
    child.wait_for_step("preflight")
    child.kill()
    run = world.run_name()
    assert listed(world, "unfinished-run") == []
    world.fails("run-unfinished", "fence", "--lift", "--run", run)
    items = typed(world, listed(world, "fence"), "-o", "json").answer["items"]
    typed(world, items, "--yes", "--confirm", name, codes=(0, 3))
    assert listed(world, "fence") == []


@pytest.mark.kubeadm
def test_pins_are_listed_until_their_command_removes_them(up):
    world = up(kubeadm=True, hosts=1)
    image, forgotten = podimages.names(world.lab.options)["etcd"], "20260101-000000-abcd"
    world.lab.ssh("node1", f"ctr -n k8s.io images label {image} {PIN}=pinned requorum/pinned-by-{forgotten}=true")
    (pin,) = listed(world, "image-pin")
    assert (pin["run"], pin["paths"]) == (forgotten, [image])
    typed(world, [pin])
    assert listed(world, "image-pin") == []

    fails_to_start(world)
    yes = world.yes
    child = world.start("recover", *yes)
    child.wait_for_step("preflight")
    child.kill()
    (pin,) = listed(world, "image-pin")
    assert (pin["run"], image in pin["paths"]) == (world.run_name(), True)
    typed(world, [pin], *yes, codes=(0, 3))
    assert listed(world, "image-pin") == []
