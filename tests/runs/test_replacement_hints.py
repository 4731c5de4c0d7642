"""Errors about a member replacement describe its real state and suggest only commands that work."""

from dataclasses import replace
from pathlib import Path

import pytest

from requorum.base.errors import Refused, StoppedMidway
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.hosts.connection import Connections
from requorum.hosts.ssh.address import HERE
from requorum.plans.choices import Exclusions
from requorum.plans.replace import replace_plan
from requorum.runs.engine import hints, rollback
from requorum.runs.state.journal import FINISHED, Journal
from requorum.runs.steps.common import confirm
from requorum.runs.steps.replace import promote
from requorum.runs.support.context import Context
from requorum.verdict.decide import decide
from tests.helpers.clusters import cluster, serving, stopped
from tests.helpers.evidence import TOOLS


def plan_for(*members, **options):
    survey = cluster(*members)
    return replace_plan(survey, decide(survey), "m3", run="r1", bin_dir="/opt", **options)


def replacement():
    return plan_for(serving(1), serving(2), stopped(3))


def removal():
    pod = StaticPodDeployment(image="etcd:3.5.30-0")
    return plan_for(*(replace(serving(n), deployment=pod) for n in (1, 2)), exclusions=Exclusions(powered_off=("m3",)))


def context_for(plan):
    connections = Connections({member.host: HERE for member in plan.members})
    return Context(journal=Journal(directory=Path("none"), plan=plan), connections=connections, ask=lambda _: False)


@pytest.mark.parametrize("make_plan", [replacement, removal])
def test_finished_run_suggests_cleanup_but_not_rollback(make_plan):
    context = context_for(make_plan())
    context.journal.state = FINISHED
    context.journal.done = {step.id: None for step in context.steps()}
    with pytest.raises(Refused):
        rollback.require_reversible(context)
    assert "rollback" not in hints.hint(context.journal)
    assert "requorum cleanup r1" in hints.hint(context.journal)


@pytest.mark.parametrize(
    ("make_plan", "state"), [(replacement, "etcd is fenced on m3;"), (removal, "m3 is still a member;")]
)
def test_declined_confirmation_reports_only_existing_fences(make_plan, state):
    with pytest.raises(StoppedMidway) as caught:
        confirm.do(context_for(make_plan()), None)
    assert caught.value.changed.startswith(state)
    assert ("fence" in caught.value.hint) == ("fence" in state)


def test_removed_learner_suggests_rollback_and_new_replacement(tmp_path):
    etcdctl = tmp_path / "etcdctl"
    etcdctl.write_text("""#!/bin/sh\necho '{"members": [{"ID": 1}, {"ID": 2}]}'\n""")
    etcdctl.chmod(0o755)
    plan, tools = replacement(), replace(TOOLS, etcdctl=str(etcdctl))
    context = context_for(replace(plan, members=tuple(replace(member, tools=tools) for member in plan.members)))
    context.journal.begun = {step.id for step in context.steps()}
    with pytest.raises(StoppedMidway) as caught:
        promote.do(context, None)
    assert "resume" not in caught.value.hint
    assert "`requorum rollback r1`, then `requorum member replace m3`" in caught.value.hint
    rollback.require_reversible(context)
