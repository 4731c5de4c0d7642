"""The local engine gives each task one result, whatever happens to its process."""

import logging
import os
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from requorum.features.fleet import results
from requorum.features.fleet.local.worker import CALL_LOGGER, Assignment, without_prompts
from requorum.features.fleet.model import key_of
from requorum.hosts.parallel import Task as Background
from requorum.hosts.system import commands
from requorum.operations.credentials import EtcdAuth, resolve
from requorum.operations.hosts import HostSelection
from tests.cli.process import wait_until
from tests.limits import scaled_timeout

from .hanging import stat, wait_for_exit


def ignore(_cluster, _activity):
    pass


def in_background(engine, tasks, working=ignore):
    return Background(lambda: [*engine.run(tasks, working)], daemon=True)


@pytest.mark.slow
def test_hung_cluster_takes_one_slot_and_tasks_are_taken_only_when_there_is_room(hanging):
    engine, taken = hanging.engine(), []
    run = engine.run((taken.append(task) or task for task in hanging.tasks("hung", *"abcd")), ignore)

    assert [(next(run).cluster, len(taken)) for _ in "abcd"] == [("a", 2), ("b", 3), ("c", 4), ("d", 5)]
    hanging.logins()
    assert hanging.engine().running() == {("survey", key_of("hung"))}
    hanging.release()
    assert [*run] == [results.load(engine.records, "survey", "hung")]
    assert engine.running() == set()


@pytest.mark.slow
def test_timeout_is_stored(hanging):
    engine = hanging.engine()
    (result,) = engine.run(hanging.tasks("hung", timeout=0.01), ignore)
    assert (result.state, result.exit_code) == ("timed-out", 5)
    assert results.load(engine.records, "survey", "hung") == result


@pytest.mark.slow
@pytest.mark.parametrize("frozen", [False, True])
def test_timeout_ends_the_worker_and_its_ssh(hanging, frozen):
    run = in_background(hanging.engine(), hanging.tasks("hung", timeout=scaled_timeout(2)))
    ssh, worker = hanging.logins()[0]
    if frozen:
        os.kill(worker, signal.SIGSTOP)
    assert [result.state for result in run.result()] == ["timed-out"]
    wait_for_exit(ssh, worker)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, pytest.param(signal.SIGTERM, marks=pytest.mark.slow)])
def test_killed_worker_costs_only_its_own_row(hanging, number):
    engine = hanging.engine(parallel=1)
    run = in_background(engine, hanging.tasks("hung", "a"))
    os.kill(hanging.logins()[0][1], number)
    killed, other = run.result()
    assert (killed.state, other.code) == ("failed", "usage")
    assert results.is_retryable(results.load(engine.records, "survey", "hung"))


@pytest.mark.slow
def test_killed_template_process_is_replaced(hanging):
    run = in_background(hanging.engine(parallel=1), hanging.tasks("hung", "a"))
    template = stat(hanging.logins()[0][1])[1]
    os.kill(template, signal.SIGKILL)
    wait_for_exit(template)
    hanging.release()
    assert [result.exit_code for result in run.result()] == [5, 2]


@pytest.mark.slow
def test_second_command_waits_for_the_same_task(hanging):
    first, seen = in_background(hanging.engine(), hanging.tasks("hung")), []
    hanging.logins()
    second = in_background(hanging.engine(), hanging.tasks("hung"), lambda _, text: seen.append(text))
    wait_until(lambda: seen, "the second worker has started")
    assert seen[0].startswith("waiting for an earlier command")
    assert len({worker for _, worker in hanging.logins()}) == 1
    hanging.release()
    assert first.result()[0].state == second.result()[0].state == "unreachable"


@pytest.mark.slow
def test_closing_the_results_stops_the_workers(hanging):
    engine = hanging.engine()
    run = engine.run(hanging.tasks("hung", "a"), ignore)
    next(run)
    pids = hanging.logins()[0]
    run.close()
    wait_for_exit(*pids)
    assert results.load(engine.records, "survey", "hung").finished == ""


@pytest.mark.slow
def test_sudo_password_reaches_ssh_but_no_argv_environment_record_or_log(hanging, state, caplog):
    caplog.set_level(logging.DEBUG, CALL_LOGGER)
    answers = ["correct-horse"]
    run = in_background(hanging.engine(password=answers.pop), hanging.tasks("hung", "a"))
    visible = [
        Path(f"/proc/{pid}/{name}").read_bytes() for pid in hanging.logins()[0] for name in ("cmdline", "environ")
    ]
    hanging.release()
    run.result()
    visible += [caplog.text.encode(), *(path.read_bytes() for path in state.rglob("*.json"))]
    assert (hanging.root / "password").read_text() == "correct-horse\n"
    assert b"correct-horse" not in b"".join(visible)
    assert "hung: this machine" in {record.host for record in caplog.records}


def test_etcd_password_is_asked_for_once():
    answers = {"admin": "correct-horse"}
    where = without_prompts(HostSelection(etcd_auth=EtcdAuth(user="admin", ask=True, prompt=answers.pop)))
    assert [resolve(where.etcd_auth, {}).password for _ in range(2)] == ["correct-horse"] * 2


@pytest.mark.slow
def test_unusable_state_directory_fails_each_row_before_any_login(hanging, state):
    state.touch()
    found = [*hanging.engine().run(hanging.tasks("hung", "a"), ignore)]
    assert [(result.state, str(state) in result.summary) for result in found] == [("failed", True)] * 2
    assert not (hanging.root / "logins").exists()


@pytest.mark.slow
def test_ps_reports_the_process_tree_on_systems_without_proc():
    assert commands._parents_from_ps()[os.getpid()] == (os.getppid(), os.getpgrp())


@pytest.mark.parametrize(("operation", "timeout", "expected"), [("plan", 5, 65), ("plan", 0, 0), ("recover", 5, 0)])
def test_timeout_allows_for_booting_hosts_and_never_applies_to_a_recovery(hanging, operation, timeout, expected):
    task = replace(hanging.tasks("a")[0], operation=operation, timeout=timeout, wait=60)
    assignment = Assignment(
        task=task, records=hanging.engine().records, where=HostSelection(), logins=1, log_calls=False
    )
    assert assignment.timeout == expected
