"""The journal: each event is on disk before the run continues, and a torn line does no harm."""

import dataclasses
import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from requorum.base.errors import RequorumError, StoppedMidway, UsageError
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.hosts.connection import Connections
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.ssh.address import HERE
from requorum.hosts.system import append_only
from requorum.plans import effective_plan
from requorum.plans.model import Plan, Step
from requorum.plans.recover import make_plan
from requorum.runs.engine import execute, runbook
from requorum.runs.state import journal, lock
from requorum.runs.state.journal import BEGIN, DONE, FAILED, FINISHED, ROLLED_BACK, ROLLING_BACK, UNDONE, Journal
from requorum.runs.steps.restore import build_snapshot
from requorum.runs.steps.restore.build_snapshot import BuiltSource
from requorum.runs.support.context import Context
from requorum.verdict.decide import decide
from requorum.verdict.model import Loss
from tests.helpers.evidence import db, disk_layout, log, member, peers, survey, voters
from tests.plans import test_plan

pytestmark = pytest.mark.timeout(60)
NO_TOOLS = Binaries(etcd="/none", etcdctl="/none", etcdutl="/none", version="3.5.30")


@pytest.fixture(autouse=True)
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A separate state directory for each test."""
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    return tmp_path / "state"


@pytest.fixture
def plan(tmp_path: Path) -> Plan:
    """A single-member plan whose paths are in the test's directory."""
    layout = dataclasses.replace(
        disk_layout(1), data_dir=str(tmp_path / "data"), work=str(tmp_path / "work"), wal_work=str(tmp_path / "work")
    )
    damaged = member(1, db(90, of=peers(1)), log(1, 100, hole=50, sets=voters((0, (1,)))), of=(1,))
    surveyed = survey(dataclasses.replace(damaged, place=layout))
    return make_plan(surveyed, decide(surveyed), run="r1", bin_dir="/none")


def step_of(plan: Plan, kind: str) -> Step:
    """Return the first step of the given kind."""
    return next(step for phase in plan.phases for step in phase.steps if step.kind == kind)


def read_events(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def test_new_journal_is_empty_and_keeps_its_plan(plan: Plan) -> None:
    created = journal.create(plan)
    reloaded = journal.load("r1")
    assert reloaded.plan == plan
    assert (reloaded.done, reloaded.begun, reloaded.undone, reloaded.state) == ({}, set(), set(), "")
    assert created.path.read_bytes() == b""
    runs, faults = journal.all_runs()
    assert ([journal.plan.run for journal in runs], faults) == (["r1"], [])


def test_events_and_results_survive_a_reload(plan: Plan) -> None:
    created = journal.create(plan)
    step = step_of(plan, "build source")
    created.write(BEGIN, step.id, "m1")
    assert step.id in journal.load("r1").begun
    assert journal.load("r1").done == {}
    created.write(DONE, step.id, "m1", result={"path": "é\n"})
    created.write(FAILED, "x", "m1", why="no")
    created.write(UNDONE, "y", "m1")
    reloaded = journal.load("r1")
    assert reloaded.done[step.id] == {"path": "é\n"}
    assert build_snapshot.STEP.result_in(reloaded, "m1") == BuiltSource(path="é\n")
    assert build_snapshot.STEP.result_in(reloaded, "m2") is None
    assert reloaded.undone == {"y"}
    assert reloaded.last_activity == created.last_activity
    for state in (FINISHED, ROLLING_BACK, ROLLED_BACK):
        created.write(state)
        assert journal.load("r1").state == state


def test_rollback_from_another_machine_overrides_the_local_state(plan: Plan) -> None:
    created = journal.create(plan)
    created.write(FINISHED)
    member_journal = Path(plan.members[0].place.work) / "r1" / "journal.jsonl"
    member_journal.parent.mkdir(parents=True)
    for event in (ROLLING_BACK, ROLLED_BACK):
        line = {"at": "2026-01-01T00:00:00+00:00", "event": event, "step": "", "member": ""}
        append_only.append_durably(member_journal, json.dumps(line).encode() + b"\n")
    assert journal.load("r1").state == ROLLED_BACK


@pytest.mark.parametrize("left", [1, 10, 40])
def test_torn_last_line_is_ignored_and_then_truncated(plan: Plan, left: int) -> None:
    created = journal.create(plan)
    created.write(BEGIN, "a")
    first_line = created.path.read_bytes()
    created.write(BEGIN, "b")
    created.path.write_bytes(created.path.read_bytes()[: len(first_line) + left])
    reloaded = journal.load("r1")
    assert reloaded.begun == {"a"}
    reloaded.write(BEGIN, "c")
    assert journal.load("r1").begun == {"a", "c"}


def test_listing_runs_does_not_truncate_a_line_being_written(plan: Plan) -> None:
    created = journal.create(plan)
    created.write(BEGIN, "a")
    with created.path.open("ab") as file:
        file.write(b'{"at": "", "event": "begin", "step": "b"')
        file.flush()
        journal.all_runs()
        file.write(b"}\n")
    assert journal.load("r1").begun == {"a", "b"}


@pytest.mark.parametrize("torn", [b"{", b"\0" * 30])
def test_member_journal_recovers_from_a_torn_line(plan: Plan, torn: bytes) -> None:
    created = journal.create(plan)
    work = Path(plan.members[0].place.work) / "r1"
    work.mkdir(parents=True)
    created.write(BEGIN, "a", "m1")
    member_journal = work / "journal.jsonl"
    assert read_events(member_journal) == read_events(created.path)
    with member_journal.open("ab") as file:
        file.write(torn)
    journal.load("r1").write(BEGIN, "b", "m1")
    assert [record["step"] for record in map(json.loads, member_journal.read_text().splitlines()[-1:])] == ["b"]


@pytest.mark.parametrize("bad", [b"nonsense\n", b"[]\n", b"3\n", b'{"event": "done"}\n', b"\xff\n"])
def test_invalid_line_causes_a_usage_error_or_leaves_the_events_intact(plan: Plan, bad: bytes) -> None:
    created = journal.create(plan)
    created.write(BEGIN, "a")
    with created.path.open("ab") as file:
        file.write(bad)
    try:
        reloaded = journal.load("r1")
    except UsageError as err:
        assert "line 2" in str(err)  # noqa: PT017 - either outcome is acceptable
    else:
        assert reloaded.begun == {"a"}


@pytest.mark.parametrize("name", ["none", "", "..", "../r1", "r1/../r1", "/"])
def test_unknown_or_invalid_run_id_is_a_usage_error(plan: Plan, name: str) -> None:
    journal.create(plan)
    with pytest.raises(UsageError):
        journal.load(name)


def test_unreadable_plan_is_reported_and_the_listing_continues(plan: Plan) -> None:
    created = journal.create(plan)
    shutil.copytree(created.directory, created.directory.with_name("r2"))
    (created.directory / "plan.json").write_text("{}")
    with pytest.raises(UsageError, match="cannot be read"):
        journal.load("r1")
    runs, faults = journal.all_runs()
    assert runs == []
    assert len(faults) == 2


class StepObserver:
    """A progress listener that passes each step event to ``on_step``."""

    def __init__(self, on_step: Callable[[Step, str], None]) -> None:
        self.on_step = on_step

    def phase(self, number: int, total: int, title: str) -> None:
        pass

    def step(self, step: Step, state: str, detail: str) -> None:
        self.on_step(step, state)


def run_plan(created: Journal, observer: StepObserver) -> None:
    """Execute the journal's plan on this machine."""
    with Connections({"host1": HERE}) as connections:
        context = Context(journal=created, connections=connections, local_binaries=NO_TOOLS, ask=lambda _: True)
        execute.execute(context, observer)


def with_phases(plan: Plan, *kinds: str) -> Plan:
    """Return the plan with only the phases of the given step kinds."""
    return dataclasses.replace(plan, phases=tuple(phase for phase in plan.phases if phase.steps[0].kind in kinds))


def after_resurvey(created: Journal, result: object) -> Journal:
    """Record ``result`` for the re-survey step, and return the reloaded journal."""
    step = step_of(created.agreed, "look again")
    created.write(BEGIN, step.id)
    created.write(DONE, step.id, result=result)
    return journal.load("r1")


def test_resurvey_decision_updates_the_plan_and_keeps_the_approved_one(plan: Plan) -> None:
    assert plan.source is not None
    loss = Loss(at_most=7, exact=False, why=("three entries cannot be read",), unproven="1 of 3 logs")
    replanned = dataclasses.replace(
        plan,
        source=dataclasses.replace(plan.source, loss=loss),
        bump=1_000_000,
        loss_at_most=7,
        unproven="1 of 3 logs",
        least_revision=5,
    )
    replanned = with_warnings(replanned, [Reason(code="loss-unproven", text="1 of 3 logs")])
    created = journal.create(plan)
    decided = effective_plan.make_decision(plan, replanned, ("more may be lost",), ("m1",))
    reloaded = after_resurvey(created, {"decision": msgspec.to_builtins(decided), "source": None, "least_revision": 5})
    assert reloaded.plan == created.plan
    assert (reloaded.plan.bump, reloaded.plan.loss_at_most, reloaded.plan.least_revision) == (1_000_000, 7, 5)
    assert (reloaded.plan.unproven, reloaded.plan.warning_reasons) == (replanned.unproven, replanned.warning_reasons)
    assert reloaded.plan.source == replanned.source
    assert reloaded.agreed == plan
    assert reloaded.decision == decided
    assert "--bump-revision 1000000" in runbook.as_text(reloaded.plan)


def test_resurvey_result_from_an_earlier_release_is_applied(plan: Plan) -> None:
    """Earlier releases recorded only the source and the revision, so the rest of the plan is unchanged."""
    assert plan.source is not None
    grown = dataclasses.replace(plan.source, to_index=101, revision=101)
    result = {"verdict": "rebuild", "summary": "", "source": msgspec.to_builtins(grown), "least_revision": 101}
    reloaded = after_resurvey(journal.create(plan), result)
    assert reloaded.plan == dataclasses.replace(plan, source=grown, least_revision=101)
    assert reloaded.decision is None


def test_invalid_resurvey_result_is_a_usage_error(plan: Plan) -> None:
    created = journal.create(plan)
    with pytest.raises(UsageError, match="cannot read the result of step '03-look-again'"):
        after_resurvey(created, {"decision": {"kind": "burn it"}})


def test_step_is_journaled_before_it_is_reported_as_done(plan: Plan) -> None:
    created = journal.create(with_phases(plan, "lock", "unlock"))
    reported: list[tuple[str, str]] = []

    def on_step(step: Step, state: str) -> None:
        events = [(line["event"], line["step"]) for line in read_events(created.path)]
        if state == "done":
            assert events[-2:] == [(BEGIN, step.id), (DONE, step.id)]
        reported.append((step.kind, state))

    run_plan(created, StepObserver(on_step))
    assert reported == [("lock", "begins"), ("lock", "done"), ("unlock", "begins"), ("unlock", "done")]
    assert read_events(created.path)[-1]["event"] == FINISHED
    assert not lock.path_of(plan.members[0]).exists()


def test_no_step_runs_if_the_journal_is_unwritable(plan: Plan) -> None:
    created = journal.create(with_phases(plan, "lock", "unlock"))
    created.path.unlink()
    created.path.mkdir()
    with pytest.raises(RequorumError):
        run_plan(created, StepObserver(lambda step, state: None))
    assert not lock.path_of(plan.members[0]).exists()


def test_failed_step_is_journaled_and_stops_the_run(plan: Plan) -> None:
    created = journal.create(with_phases(plan, "lock", "fence", "set aside", "unlock"))
    with pytest.raises(StoppedMidway) as caught:
        run_plan(created, StepObserver(lambda step, state: None))
    assert [line["event"] for line in read_events(created.path)] == [BEGIN, DONE, BEGIN, FAILED]
    assert read_events(created.path)[-1]["why"]
    assert "Runbook for the remaining steps" in caught.value.changed
    assert "requorum resume r1" in caught.value.hint
    assert "no member's data was changed" in caught.value.changed


def test_resuming_with_all_steps_done_finishes_and_leaves_no_lock(plan: Plan) -> None:
    created = journal.create(with_phases(plan, "lock", "unlock"))
    for kind in ("lock", "unlock"):
        created.write(BEGIN, step_of(created.plan, kind).id)
        created.write(DONE, step_of(created.plan, kind).id)
    run_plan(journal.load("r1"), StepObserver(lambda step, state: None))
    assert journal.load("r1").state == FINISHED
    assert not lock.path_of(plan.members[0]).exists()


@pytest.mark.slow
def test_journal_truncated_at_any_byte_is_readable_and_appendable(plan: Plan) -> None:
    created = journal.create(plan)
    steps = [step for phase in plan.phases for step in phase.steps][:6]
    for step in steps:
        created.write(BEGIN, step.id, step.member, local_only=True)
    raw = created.path.read_bytes()
    for size in range(len(raw)):
        created.path.write_bytes(raw[:size])
        reloaded = journal.load("r1")
        assert reloaded.begun == {step.id for step in steps[: raw[:size].count(b"\n")]}
        reloaded.write(ROLLING_BACK, local_only=True)
        assert read_events(created.path)[-1]["event"] == ROLLING_BACK


def test_member_journal_is_trusted_only_for_its_own_steps(tmp_path: Path) -> None:
    """An event that concerns the whole run counts only if a majority of the members recorded it."""
    plan = test_plan.rebuild()
    members = tuple(
        dataclasses.replace(member, place=dataclasses.replace(member.place, work=str(tmp_path / member.name)))
        for member in plan.members
    )
    plan = dataclasses.replace(plan, run="r1", members=members)
    journal.create(plan)
    ids = {name: f"11-set-aside/{name}" for name in ("m1", "m2", "m3")}

    def write(name: str, event: str, step: str = "", member: str = "") -> None:
        path = tmp_path / name / "r1" / "journal.jsonl"
        path.parent.mkdir(parents=True, exist_ok=True)
        line = {"at": "2026-01-01T00:00:00+00:00", "event": event, "step": step, "member": member}
        append_only.append_durably(path, json.dumps(line).encode() + b"\n")

    for name, id_ in ids.items():
        write("m1", DONE, id_, name)
        write("m1", BEGIN, id_, "m1")
        write(name, BEGIN, f"01-lock/{name}", name)
    write("m1", ROLLED_BACK)
    reloaded = journal.load("r1")
    assert set(reloaded.done) == {ids["m1"]}
    assert reloaded.begun == {ids["m1"], *(f"01-lock/{name}" for name in ids)}
    assert reloaded.state == ""
    write("m2", ROLLED_BACK)
    assert journal.load("r1").state == ROLLED_BACK
