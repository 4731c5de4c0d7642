"""Hosts that lose their power, again, while they are recovered: nothing starts on half of it, and nothing is lost."""

from collections.abc import Callable, Sequence

import pytest

from requorum.procedures.model import StepKind
from requorum.procedures.recover import REBUILD
from requorum.run.engine import registry
from requorum.run.support.step_type import nothing_to_undo
from tests.limits import patient

from .world import Child, World, fails_to_start, frozen, thawed

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

USAGE, PARTLY, UNREACHABLE, MIDWAY = 2, 3, 5, 7
PHASES = [kind for _, kind, _ in REBUILD if kind not in ("bring tools", "the operator's word")]
"""Of a rebuild: every one that has something to do here."""
FENCED = PHASES[PHASES.index("look again") : PHASES.index("configure")]
"""Those in which nothing may start, whatever boots."""
UNDONE = [kind for kind in reversed(PHASES) if registry.TYPES[kind].undo is not nothing_to_undo]
"""What a rollback takes back, in its order."""


def rows() -> list[object]:
    """Each phase on units and on static pods; only pods have images."""
    return [
        pytest.param(
            phase, pods, id=f"{phase}-{'static pods' if pods else 'units'}", marks=[pytest.mark.kubeadm] * pods
        )
        for pods in (False, True)
        for phase in PHASES
        if pods or not phase.endswith("images")
    ]


def fenced(world: World) -> None:
    """Check that no host runs etcd or Kubernetes once it has finished booting."""
    for host in world.hosts:
        booted = world.lab.ssh(
            host.name, "systemctl is-system-running --wait", check=False, timeout=patient(60)
        ).strip()
        assert booted in ("running", "degraded"), f"{host.name} has not finished booting: {booted!r}"
        units = ("etcd", "kubelet", "kube-apiserver")
        states = world.lab.ssh(host.name, f"systemctl is-active {' '.join(units)}", check=False).split()
        assert len(states) == len(units), f"{host.name} did not report each unit: {states}"
        assert set(states) <= {"inactive", "failed"}, f"{host.name} is not fenced: {states}"
        assert world.programs(host.name) == set()


def test_a_host_that_dies_midway_stops_the_run_at_its_barrier(world: World) -> None:
    """A host loses its power while the snapshot is shipped: no data is moved anywhere, the fence holds over the reboot,
    resume finishes the job, and a rollback afterwards puts everything back.
    """
    fails_to_start(world)
    yes = world.yes
    before = world.picture()
    child = world.start("recover", *yes, "-o", "json")
    child.wait_for_step("ship")
    frozen(child)
    world.lab.cut("node2")
    thawed(child)
    ended = world.end(child, codes=(MIDWAY,))
    run = world.run_name()
    assert "node2" in ended.err
    assert "no member's data was changed" in ended.err
    assert f"requorum resume {run}" in ended.err
    world.lab.boot("node2")
    fenced(world)
    now = world.fingerprints()
    assert {name: now[name] for name in before} == {name: picture.data for name, picture in before.items()}
    report = world.requorum("resume", run, *yes, "-o", "json").answer
    world.whole(report)
    world.requorum("rollback", run, *yes)
    assert world.picture() == before
    assert world.left_over() == []


@pytest.mark.parametrize(("phase", "pods"), rows())
def test_the_power_fails_in_every_phase(up: Callable[..., World], phase: StepKind, pods: bool) -> None:
    """One host loses its power in the middle of a phase, and the run is taken back: everything is as it was. Then all do,
    every other time the operator's machine as well, and somebody else finishes the run: nothing is lost. Where the phase has
    something to undo, the power fails in that as well.
    """
    world, turn = up(kubeadm=pods), PHASES.index(phase) + pods
    fails_to_start(world)
    before, yes = world.picture(), world.yes
    _cut_in(world, world.start("recover", *yes, "-o", "json"), phase, world.hosts[turn % 3].name)
    if phase != "lock":
        world.requorum("rollback", world.run_name(), *yes, "--discard-writes", 1_000_000)
    assert world.picture() == before
    assert world.left_over() == []
    _cut_in(world, world.start("recover", *yes, "-o", "json"), phase, operator=turn % 2 == 0)
    if phase in FENCED:
        fenced(world)
    if phase == "lock":  # nothing was begun
        world.another_machine()
        world.whole(world.recover())
    else:
        world.whole(world.end(world.resume_elsewhere(world.run_name(), yes)).answer)
    if phase in UNDONE:
        _cut_in_rollback(world, yes, phase, world.hosts[(UNDONE.index(phase) + pods) % 3].name)
        assert world.picture() == before
        assert world.left_over() == []


def _cut_in(world: World, child: Child, phase: str, *hosts: str, operator: bool = False, event: str = "begin") -> None:
    """Cut the power of these hosts (of all, if none is named) once the phase has begun, and boot them when the run has ended."""
    child.wait_for_step(phase, event)
    frozen(child)
    world.lab.cut(*hosts)
    if operator:
        child.kill()
    else:
        thawed(child)
        world.end(child, codes=(0, PARTLY, UNREACHABLE, MIDWAY))
    world.lab.boot(*hosts)


def _cut_in_rollback(world: World, yes: Sequence[str], phase: StepKind, host: str) -> None:
    """All hosts and the operator's machine lose their power while a phase of a finished run is taken back, and one host again
    while somebody else goes on, to the end.
    """
    back = ["rollback", world.run_name(), "--take-over", "--discard-writes", 1_000_000, *yes]
    _cut_in(world, world.start(*back), phase, operator=True, event="undone")
    world.another_machine()
    again = world.start(*back)
    if again.reaches(phase, "undone"):  # else all hosts had come so far when the power went
        _cut_in(world, again, phase, host, event="undone")
    else:
        world.end(again)
    world.requorum(*back, codes=(0, USAGE))  # it may have been at its end


@pytest.mark.kubeadm
def test_one_run_through_all_power_cuts(up: Callable[..., World]) -> None:
    """Static pods. Everything loses its power in each phase of one run, and then of its rollback: what a cut leaves behind is
    still there at the next."""
    world, cuts = up(kubeadm=True), []
    fails_to_start(world)
    before, yes = world.picture(), world.yes
    child = world.start("recover", *yes, "-o", "json")
    for phase in PHASES[1:]:
        if _passed(child, phase, "begin"):
            continue
        cuts.append(phase)
        _cut_in(world, child, phase, operator=True)
        child = world.start("resume", world.run_name(), *yes, "-o", "json")
    world.whole(world.end(child).answer)
    back = ["rollback", world.run_name(), "--discard-writes", 1_000_000, *yes]
    child = world.start(*back)
    for phase in UNDONE:
        if not _passed(child, phase, "undone") and child.reaches(phase, "undone"):
            cuts.append(phase)
            _cut_in(world, child, phase, operator=True, event="undone")
            child = world.start(*back)
    world.end(child, codes=(0, USAGE))
    print("cut in:", cuts)
    assert world.picture() == before
    assert world.left_over() == []


def _passed(child: Child, phase: str, event: str) -> bool:
    """Whether the process before this one had come to a phase already: the power does not go at once."""
    steps = (line["step"] for line in child.journal()[: child.known] if line["event"] == event)
    return any(step.split("/")[0].partition("-")[2] == phase.replace(" ", "-") for step in steps)
