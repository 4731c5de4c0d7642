"""Limits that matter with thousands of nodes, and the errors of ssh and sudo."""

import json
import time
from contextlib import ExitStack
from dataclasses import replace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lab.datasets import nodeobjects
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.cli.render import power as render_power
from requorum.features.power.plans import shutdown
from requorum.features.power.steps import uncordon
from requorum.hosts.ssh import client, logins
from requorum.hosts.ssh.address import Address
from requorum.hosts.sweep import sweep
from requorum.plans.model import PlanHost
from requorum.reports.power import Shutdown
from requorum.runs.kubernetes import calls
from requorum.runs.kubernetes.objects import Object, fields_of
from requorum.runs.state import journal
from tests.features.power.test_shutdown_plan import RECORD, SERVING, plan_for
from tests.helpers.clusters import cluster

NAMES = tuple(f"{number:063}" for number in range(5000))
ADDRESS = Address(host="bastion.invalid", user="admin", key="~/.ssh/id_ed25519")


@pytest.fixture(scope="module")
def plan():
    """A forced shutdown in which no worker responds."""
    workers = tuple(
        PlanHost(name=name, roles=("worker",), address=replace(ADDRESS, host=name, via=ADDRESS)) for name in NAMES
    )
    shutdown_plan = plan_for(cluster(*SERVING), workers=workers, cordoned=NAMES, poweroff=True)
    return with_warnings(
        shutdown_plan, (Reason(code="worker-unreachable", subject=name, text=name * 4) for name in NAMES)
    )


def test_a_large_plan_can_be_read_back(plan, tmp_path, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path))
    plan = replace(plan, run="20260101-000000-abcd")
    journal.create(plan)
    assert journal.load_plan(plan.run).power == plan.power


def test_the_screen_shows_counts_and_the_etcd_hosts(plan, capsys):
    report = Shutdown(run="r", cluster="c", certificate=replace(RECORD, cordoned=NAMES), safe=(*NAMES, "last-host"))
    render_power.print_plan(plan)
    render_power.report_shutdown([report], "table", [])
    shown = capsys.readouterr().out + shutdown.announcement(plan)
    assert len(shown) < 20_000
    assert all(text in shown for text in ("4,970", "4,990", "last-host"))


def test_the_runbook_names_every_node_in_lines_that_a_terminal_accepts(plan):
    lines = uncordon.runbook_lines(plan, None)[1:]
    assert tuple(name for line in lines for name in line.split()[2:]) == NAMES
    assert max(map(len, lines)) < 4096


def test_selecting_fields_keeps_every_decoded_field():
    node = nodeobjects.node(1)
    selected = calls.select(node, fields_of(Object))
    assert msgspec.convert(selected, Object) == msgspec.convert(node, Object)
    assert len(json.dumps(selected)) * 20 < len(json.dumps(node))


KEYS = st.sampled_from(["metadata", "name", "spec", "replicas", "status", "conditions", "other"])


@given(
    st.recursive(
        st.none() | st.integers() | KEYS, lambda inner: st.lists(inner) | st.dictionaries(KEYS, inner), max_leaves=8
    )
)
def test_selecting_fields_accepts_any_json(value):
    selected = calls.select(value, fields_of(Object))
    try:
        expected = msgspec.convert(value, Object)
    except msgspec.ValidationError:
        return
    assert msgspec.convert(selected, Object) == expected


def test_a_login_waits_until_another_ends_or_is_overdue():
    limiter = logins.Limiter()
    limiter.record_success(100)
    with ExitStack() as stack:
        for _ in range(logins.SLOTS):
            stack.enter_context(limiter.slot())
        with pytest.raises(TimeoutError):
            stack.enter_context(limiter.slot(time.monotonic() + 0.05))
        for _ in range(30):
            limiter.record_success(0)
        stack.enter_context(limiter.slot())


def test_no_job_starts_after_the_deadline():
    visited = []
    results = sweep(dict.fromkeys(NAMES, Address(host="localhost", local=True)), visited.append, "", time.monotonic())
    assert (visited, len(results), {type(error) for error in results.values()}) == ([], len(NAMES), {TimeoutError})


@pytest.mark.parametrize(
    ("errors", "hint"),
    [
        ("sudo-rs: interactive authentication is required", "--ask-become-pass"),
        ("sudo-rs: Maximum 3 incorrect authentication attempts", "password is incorrect"),
        ("sudo: Authentication failed, try again.", "password is incorrect"),
        ("sudo: I'm sorry admin. I'm afraid I can't do that", "allowed to become root"),
        ("admin is not in the sudoers file.", "allowed to become root"),
    ],
)
def test_hints_for_sudo_and_sudo_rs(errors, hint):
    assert hint in client.error_hint(ADDRESS, errors)
