"""etcd-events beside the main etcd: two clusters on the same hosts, recovered at the same time, with one kubelet between them."""

import json
from collections.abc import Callable

import pytest

from lab.kubespray import SERVICES

from .world import World

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

WARNED = 3


def active(world: World, unit: str) -> list[str]:
    """The hosts on which a unit runs."""
    said = {host.name: world.lab.ssh(host.name, f"systemctl is-active {unit}", check=False) for host in world.hosts}
    return [name for name, state in said.items() if state.strip() == "active"]


def both_down(up: Callable[..., World]) -> tuple[World, list[str]]:
    """A lab whose two clusters do not run, and the names of its hosts."""
    world = up(events=True)
    names = [host.name for host in world.hosts]
    with world.writing():
        pass
    for name in names:
        world.lab.ssh(name, "systemctl stop etcd etcd-events")
    return world, names


def test_what_both_need_stopped_stays_so_until_both_have_ended(up: Callable[..., World]) -> None:
    """A run of the main cluster waits; one of etcd-events comes and goes: kubelet and the API servers stay stopped, it says for
    whom, and they come back with the last. A fence that a person lifts meanwhile is put back before data moves."""
    world, names = both_down(up)
    main = world.start("recover", *world.yes, "-o", "json")
    main.wait_for_step("preflight", "done")
    main.kill()
    run = world.run_name()
    events = ("--cluster", "events")
    cluster = world.survey(*events)["verdict"]["cluster"]
    assert "-events-" in cluster
    again = world.start("recover", *events, "--yes", "--confirm", cluster, "-o", "json")
    report = world.end(again, codes=(WARNED,)).answer
    held = [warning for warning in report["warnings"] if f"still fenced by run {run}" in warning]
    assert len(held) == len(names) * len(SERVICES), report["warnings"]
    assert active(world, "etcd-events") == names
    for unit in (*SERVICES, "etcd"):
        assert active(world, unit) == [], unit
    fence = f"/etc/systemd/system/kubelet.service.d/90-requorum-fence-{run}.conf"
    world.lab.ssh(names[0], f"rm {fence}; systemctl daemon-reload; systemctl start kubelet")
    assert active(world, "kubelet") == names[:1]
    resumed = world.resume_elsewhere(run, world.yes)
    resumed.wait_for_step("start")
    assert active(world, "kubelet") == []
    world.end(resumed)
    for unit in (*SERVICES, "etcd"):
        assert active(world, unit) == names, unit
    assert world.left_over() == []
    world.audited()
    (listed,) = world.requorum("runs", "-o", "json").answer["on_hosts"]
    assert (listed["run"], listed["state"]) == (run, "finished"), "of a machine that has not begun it"
    world.machines = 1
    known = world.end(world.start("runs", "-o", "json", inventory=False)).answer["runs"]
    assert [one["state"] for one in known] == ["finished"] * 2, "where it was begun, and ended elsewhere"


def test_both_in_one_go(up: Callable[..., World]) -> None:
    """One command recovers both; kubelet is stopped once for both, and comes back once."""
    world, names = both_down(up)
    clusters = [world.survey(*words)["verdict"]["cluster"] for words in ((), ("--cluster", "events"))]
    began = "journalctl -u kubelet -o cat --no-pager | grep -c ^Started"
    before = {name: int(world.lab.ssh(name, began, check=False)) for name in names}
    done = world.requorum(
        "recover", "--cluster", "all", "--yes", "--confirm", ",".join(clusters), "-o", "json", codes=(0,)
    )
    first, end = json.JSONDecoder().raw_decode(done.out)
    second = json.loads(done.out[end:])
    assert [first["cluster"], second["cluster"]] == clusters
    for unit in (*SERVICES, "etcd", "etcd-events"):
        assert active(world, unit) == names, unit
    assert {name: int(world.lab.ssh(name, began)) - before[name] for name in names} == dict.fromkeys(names, 1)
    assert world.left_over() == []
    world.audited()
    world.fails("nothing-to-recover", "recover", "--cluster", "all", "--yes", "--confirm", ",".join(clusters))
