"""A run that is killed, interrupted or disconnected can be resumed or rolled back from any machine."""

import os
import signal
import time

import pytest

from .world import World, break_all_members, suspend, unsuspend

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

REFUSED, MIDWAY = 4, 7
PHASES = (
    "stop services",
    "fence",
    "look again",
    "build source",
    "restore beside",
    "ship",
    "set aside",
    "move in",
    "configure",
    "start",
    "prove",
    "save snapshot",
    "start services",
)
KILL_DELAYS = (0.0, 0.03, 0.1)
"""The delays between the start of a step and the kill, in seconds."""


def test_killed_in_every_phase_and_resumed_elsewhere(world: World) -> None:
    """Each resume runs on a new machine that has only the inventory.

    A short phase can end before the kill aimed at the previous phase arrives. That kill then counts for both phases,
    which may happen at most three times.
    """
    break_all_members(world)
    before = world.fingerprints()
    yes = world.yes
    child = world.start("recover", *yes, "-o", "json")
    run = ""
    started: set[str] = set()
    kills = 0
    for number, phase in enumerate(PHASES):
        if phase in started:
            continue
        child.wait_for_step(phase)
        time.sleep(KILL_DELAYS[number % len(KILL_DELAYS)])
        child.kill()
        kills += 1
        started |= child.started_steps()
        run = run or world.run_name()
        child = world.resume_elsewhere(run, yes)
    assert kills >= len(PHASES) - 3
    report = world.end(child).answer
    assert report["verdict"] == "rebuild"
    world.assert_recovered(report)
    assert {name: world.set_aside_data(run, name) for name in before} == before
    listed = world.requorum("runs", "-o", "json").answer
    assert [row["state"] for row in listed["runs"] if row["run"] == run] == ["finished"]


def test_killed_midway_and_rolled_back_elsewhere(world: World) -> None:
    """The rollback restores the dbs, WALs, configuration and units byte for byte."""
    break_all_members(world, autostart=False)
    before = world.host_states()
    yes = world.yes
    for phase in ("restore beside", "set aside", "move in", "configure", "start services"):
        child = world.start("recover", *yes, "-o", "json")
        child.wait_for_step(phase)
        time.sleep(KILL_DELAYS[1])
        child.kill()
        run = world.run_name()
        world.another_machine()
        world.requorum("rollback", run, "--take-over", *yes)
        assert world.host_states() == before, f"killed in '{phase}'"
        assert world.left_over() == [], f"killed in '{phase}'"
        world.another_machine()
    world.assert_recovered(world.recover())


def test_recovery_survives_a_temporary_network_outage(world: World) -> None:
    """Packets to one host are silently dropped for 20 seconds. The run continues, or stops and can be resumed."""
    break_all_members(world)
    yes = world.yes
    child = world.start("recover", *yes, "-o", "json")
    child.wait_for_step("restore beside")
    suspend(child)
    world.lab.block("node2")
    unsuspend(child)
    time.sleep(20)
    world.lab.unblock("node2")
    ended = world.end(child, codes=(0, MIDWAY))
    if ended.code == MIDWAY:
        assert f"requorum resume {world.run_name()}" in ended.err
        ended = world.requorum("resume", world.run_name(), *yes, "-o", "json")
    world.assert_recovered(ended.answer)


def test_recovery_survives_ssh_being_killed_repeatedly(world: World) -> None:
    """The step is retried, or the run stops and can be resumed. No other failure is allowed."""
    break_all_members(world)
    yes = world.yes
    child = world.start("recover", *yes, "-o", "json")
    for phase in ("fence", "build source", "restore beside", "set aside", "configure", "start", "start services"):
        if not child.reaches(phase):
            world.end(child, codes=(MIDWAY,))
            child = world.start("resume", world.run_name(), *yes, "-o", "json")
            child.wait_for_step(phase)
        for pid, command in child.ssh_processes():
            if world.lab.host("node2").address in command:
                os.kill(pid, signal.SIGKILL)
    ended = world.end(child, codes=(0, MIDWAY))
    if ended.code == MIDWAY:
        ended = world.requorum("resume", world.run_name(), *yes, "-o", "json")
    world.assert_recovered(ended.answer)


def test_ctrl_c_suggests_resume_and_allows_a_rollback(world: World) -> None:
    break_all_members(world, autostart=False)
    before = world.host_states()
    yes = world.yes
    for phase in ("fence", "look again", "build source", "restore beside"):
        child = world.start("recover", *yes, "-o", "json")
        child.wait_for_step(phase)
        child.process.send_signal(signal.SIGINT)
        ended = world.end(child, codes=(MIDWAY,))
        assert f"requorum resume {world.run_name()}" in ended.err
        world.requorum("rollback", world.run_name(), *yes)
        assert world.host_states() == before, f"interrupted in '{phase}'"
        assert world.left_over() == []


def test_second_operator_is_locked_out(world: World) -> None:
    break_all_members(world)
    yes = world.yes
    child = world.start("recover", *yes, "-o", "json")
    child.wait_for_step("build source")
    suspend(child)
    world.another_machine()
    try:
        world.fails("locked", "recover", *yes, code=8)
    finally:
        unsuspend(child)
    world.assert_recovered(world.end(child).answer)
