"""The output about an interrupted run matches the run's real state."""

from dataclasses import replace

import pytest

from requorum.cli.render.progress import TextProgress
from requorum.cli.render.status import print_status
from requorum.operations.support.blockers import Blockers
from requorum.plans.model import PlanHost
from requorum.reports.runs import FenceRow
from requorum.reports.status import Item, Status
from requorum.runs.engine import hints, rollback_preview
from requorum.runs.state.journal import FINISHED, ROLLING_BACK
from requorum.runs.state.traces import Lock, RunStatus
from requorum.survey.evidence.model import Service
from tests.helpers import evidence
from tests.plans.test_plan import rebuild

from .test_replacement_hints import context_for

PLAN = rebuild()


def step_ids(kinds):
    return {step.id for phase in PLAN.phases for step in phase.steps if step.kind in kinds}


@pytest.mark.parametrize(
    ("done", "begun", "expected"),
    [
        ([], ["fence"], "etcd may be fenced on m1, m2"),
        (["fence"], [], "etcd is fenced on m1, m2"),
        (["fence"], ["configure"], "the fence may have been lifted on m1, m2"),
        (["fence", "configure"], [], "etcd is no longer fenced on m1, m2 and may be running"),
    ],
)
def test_fence_state_comes_from_the_journal(done, begun, expected):
    journal = context_for(PLAN).journal
    journal.done, journal.begun = dict.fromkeys(step_ids(done)), step_ids(done + begun)
    journal.absent[PLAN.member("m3").host] = "no route to host"
    assert hints.describe_changes(journal).split("; ")[1:] == [expected, "the state of the fence on m3 is unknown"]


@pytest.mark.parametrize(
    ("state", "host", "command"),
    [
        ("", "h2", "resume r1"),
        (ROLLING_BACK, "h1", "rollback r1"),
        (ROLLING_BACK, "h2", "fence --lift"),
        (FINISHED, "h1", "fence --lift"),
    ],
)
def test_manual_fence_waits_for_an_unfinished_run(monkeypatch, state, host, command):
    blockers = object.__new__(Blockers)
    blockers.options, blockers._neighbours, blockers.locks = (), {}, [Lock(host="h1", path="lock.json", run="r1")]
    blockers._standings = {"r1": RunStatus(state=state, hosts=("h1", "h2"), forgotten=False, agreed=False)}
    monkeypatch.setattr(blockers, "awaited", lambda _: None)
    assert blockers.releasing("fence-r0", host) == f"requorum {command}"


def test_status_prints_a_command_once_and_offers_a_rollback(capsys):
    blockers = object.__new__(Blockers)
    blockers.options, blockers._neighbours, blockers.locks, blockers.survey = (), {}, [], evidence.survey()
    blockers._standings = {"r1": RunStatus(state="", hosts=("h1",), forgotten=False, agreed=False)}
    lock = Item(kind="lock", host="h1", run="r1", what="locked", age_seconds=1, command="requorum resume r1")
    print_status(Status(cluster="c", items=(blockers.unfinished("r1"), lock), unreachable=()), wide=False)
    output = capsys.readouterr().out
    assert output.count("requorum resume r1") == output.count("requorum rollback r1") == 1


@pytest.mark.parametrize("on_host", [False, True])
def test_status_advice_does_not_depend_on_the_command_text(capsys, on_host):
    item = Item(kind="lock", host="h1", run="r1", what="locked", age_seconds=1, command="clear", on_host=on_host)
    print_status(Status(cluster="c", items=(item,), unreachable=()), wide=False)
    assert ("as root" in capsys.readouterr().out) == on_host


def test_preview_restores_a_manual_fence_and_starts_nothing():
    members = [replace(member, deployment=replace(member.deployment, fenced_by="fence-r0")) for member in PLAN.members]
    plan = replace(PLAN, members=tuple(members))
    kubelet = Service(unit="kubelet.service", active="inactive", wanted=True, fences=("fence-r0",))
    actions = [
        *rollback_preview._unfence_actions(context_for(plan), members[0]),
        *rollback_preview._service_actions(plan, PlanHost(name="h1", services=(kubelet,)), start=True),
    ]
    assert [f"{action.action} {action.what}" for action in actions] == [
        "restore etcd's configuration (etcd stays fenced)",
        "restore the earlier fence on kubelet.service",
    ]


def test_progress_explains_skipped_phases(capsys):
    progress = TextProgress()
    for number in (1, 13, 14):
        progress.phase(number, 18, "x")
    progress.pause()
    assert capsys.readouterr().err == "1/18 x\nphases 2 to 12 are already done or not needed\n13/18 x\n14/18 x\n"


def test_reports_keep_a_command_as_a_value():
    blockers = object.__new__(Blockers)
    blockers.options = ("-i", "my file")
    row = FenceRow(host="h1", ok=False, what="", command=blockers.typed("member", "replace", "-m1"))
    assert (type(row.command), row.command) == (str, "requorum member replace -i 'my file' -- -m1")
    assert [it.args for it in row.advice.commands] == [("member", "replace", "-i", "my file", "--", "-m1")]
