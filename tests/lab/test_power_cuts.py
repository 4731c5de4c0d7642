"""Power cuts during a recovery: nothing starts on partly restored data, and nothing is lost."""

from collections.abc import Callable, Sequence

import pytest

from requorum.plans.model import StepKind
from requorum.plans.recover import REBUILD
from requorum.runs.engine import registry
from requorum.runs.support.step_type import nothing_to_undo
from tests.limits import scaled_timeout

from .world import Child, World, break_all_members, suspend, unsuspend

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

USAGE, PARTLY, UNREACHABLE, MIDWAY = 2, 3, 5, 7
REPAIRS = ("put back keys", "change address", "renew certificates", "repair files", "update cluster")
IDLE = (*REPAIRS, "bring tools", "drop leased keys", "the operator's word", "hand back")
PHASES = [kind for _, kind, _ in REBUILD if kind not in IDLE]
"""The phases of a rebuild that have work to do in the lab."""
FENCED = PHASES[PHASES.index("look again") : PHASES.index("configure")]
"""The phases during which no service may start, even after a reboot."""
UNDONE = [kind for kind in reversed(PHASES) if registry.TYPES[kind].undo is not nothing_to_undo]
"""The phases that a rollback undoes, in rollback order."""


def phase_params() -> list[object]:
    """Return a test parameter for each phase, on units and on static pods. Image phases apply only to pods."""
    return [
        pytest.param(
            phase, pods, id=f"{phase}-{'static pods' if pods else 'units'}", marks=[pytest.mark.kubeadm] * pods
        )
        for pods in (False, True)
        for phase in PHASES
        if pods or not phase.endswith("images")
    ]


def assert_fenced(world: World) -> None:
    """Check that no host runs etcd or Kubernetes once it has finished booting."""
    for host in world.hosts:
        booted = world.lab.ssh(
            host.name, "systemctl is-system-running --wait", check=False, timeout=scaled_timeout(60)
        ).strip()
        assert booted in ("running", "degraded"), f"{host.name} has not finished booting: {booted!r}"
        units = ("etcd", "kubelet", "kube-apiserver")
        states = world.lab.ssh(host.name, f"systemctl is-active {' '.join(units)}", check=False).split()
        assert len(states) == len(units), f"{host.name} did not report each unit: {states}"
        assert set(states) <= {"inactive", "failed"}, f"{host.name} is not fenced: {states}"
        assert world.programs(host.name) == set()


def test_host_failure_stops_the_run_before_any_data_is_moved(world: World) -> None:
    """A host loses power while the db is copied to it. Its fence survives the reboot, and resume and rollback work."""
    break_all_members(world)
    yes = world.yes
    before = world.host_states()
    child = world.start("recover", *yes, "-o", "json")
    child.wait_for_step("restore beside")
    suspend(child)
    world.lab.cut("node2")
    unsuspend(child)
    ended = world.end(child, codes=(MIDWAY,))
    run = world.run_name()
    assert "node2" in ended.err
    assert "no member's data was changed" in ended.err
    assert f"requorum resume {run}" in ended.err
    world.lab.boot("node2")
    assert_fenced(world)
    now = world.fingerprints()
    assert {name: now[name] for name in before} == {name: picture.data for name, picture in before.items()}
    report = world.requorum("resume", run, *yes, "-o", "json").answer
    world.assert_recovered(report)
    world.requorum("rollback", run, *yes)
    assert world.host_states() == before
    assert world.left_over() == []


@pytest.mark.parametrize(("phase", "pods"), phase_params())
def test_power_cut_in_every_phase_allows_rollback_and_resume(
    up: Callable[..., World], phase: StepKind, pods: bool
) -> None:
    """First one host loses power during the phase, and the run is rolled back.

    Then all hosts lose power, as does the operator's machine in every second case, and the run is resumed elsewhere. If
    the phase has anything to undo, the power also fails during its rollback.
    """
    world, turn = up(kubeadm=pods), PHASES.index(phase) + pods
    break_all_members(world)
    before, yes = world.host_states(), world.yes
    _cut_power_during(world, world.start("recover", *yes, "-o", "json"), phase, world.hosts[turn % 3].name)
    if phase != "lock":
        world.requorum("rollback", world.run_name(), *yes, "--discard-writes", 1_000_000)
    assert world.host_states() == before
    assert world.left_over() == []
    _cut_power_during(world, world.start("recover", *yes, "-o", "json"), phase, operator=turn % 2 == 0)
    if phase in FENCED:
        assert_fenced(world)
    if phase == "lock":  # the run never started
        world.another_machine()
        world.assert_recovered(world.recover())
    else:
        world.assert_recovered(world.end(world.resume_elsewhere(world.run_name(), yes)).answer)
    if phase in UNDONE:
        _cut_power_during_rollback(world, yes, phase, world.hosts[(UNDONE.index(phase) + pods) % 3].name)
        assert world.host_states() == before
        assert world.left_over() == []


def _cut_power_during(
    world: World, child: Child, phase: str, *hosts: str, operator: bool = False, event: str = "begin"
) -> None:
    """Cut the power to ``hosts`` (by default all) when the phase starts, and boot them once requorum has exited."""
    child.wait_for_step(phase, event)
    suspend(child)
    world.lab.cut(*hosts)
    if operator:
        child.kill()
    else:
        unsuspend(child)
        world.end(child, codes=(0, PARTLY, UNREACHABLE, MIDWAY))
    world.lab.boot(*hosts)


def _cut_power_during_rollback(world: World, yes: Sequence[str], phase: StepKind, host: str) -> None:
    """Roll back a finished run, cutting the power twice while ``phase`` is being undone.

    The first cut hits all hosts and the operator's machine. The second hits ``host`` while another machine continues.
    """
    rollback = ["rollback", world.run_name(), "--take-over", "--discard-writes", 1_000_000, *yes]
    _cut_power_during(world, world.start(*rollback), phase, operator=True, event="undone")
    world.another_machine()
    retry = world.start(*rollback)
    if retry.reaches(phase, "undone"):  # otherwise all hosts had undone the phase before the cut
        _cut_power_during(world, retry, phase, host, event="undone")
    else:
        world.end(retry)
    world.requorum(*rollback, codes=(0, USAGE))  # the rollback may have finished already


@pytest.mark.kubeadm
def test_single_run_and_its_rollback_survive_a_power_cut_in_every_phase(up: Callable[..., World]) -> None:
    """The effects of the power cuts accumulate, because they all hit the same static pod cluster."""
    world, cuts = up(kubeadm=True), []
    break_all_members(world)
    before, yes = world.host_states(), world.yes
    child = world.start("recover", *yes, "-o", "json")
    for phase in PHASES[1:]:
        if _already_reached(child, phase, "begin"):
            continue
        cuts.append(phase)
        _cut_power_during(world, child, phase, operator=True)
        child = world.start("resume", world.run_name(), *yes, "-o", "json")
    world.assert_recovered(world.end(child).answer)
    rollback = ["rollback", world.run_name(), "--discard-writes", 1_000_000, *yes]
    child = world.start(*rollback)
    for phase in UNDONE:
        if not _already_reached(child, phase, "undone") and child.reaches(phase, "undone"):
            cuts.append(phase)
            _cut_power_during(world, child, phase, operator=True, event="undone")
            child = world.start(*rollback)
    world.end(child, codes=(0, USAGE))
    print("cut in:", cuts)
    assert world.host_states() == before
    assert world.left_over() == []


def _already_reached(child: Child, phase: str, event: str) -> bool:
    """Return whether an earlier process already reached the phase, which can happen because a power cut takes time."""
    steps = (line["step"] for line in child.journal()[: child.known] if line["event"] == event)
    return any(step.split("/")[0].partition("-")[2] == phase.replace(" ", "-") for step in steps)
