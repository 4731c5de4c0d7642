"""Every step type supports planning, runbook output, execution, journaling and rollback."""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import get_args

import msgspec
import pytest

from requorum.base.errors import UsageError
from requorum.features.power.plans import shutdown, startup
from requorum.hosts.connection import Connections
from requorum.plans import recover
from requorum.plans import replace as replacing
from requorum.plans.model import Phase, Plan, Step, StepKind
from requorum.plans.outlines import STAGE_EARLY
from requorum.runs.engine import execute, registry, rollback, runbook
from requorum.runs.state import journal
from requorum.runs.steps.restore import copy_aside
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType, nothing_to_undo
from tests.plans import test_plan

KINDS = set(get_args(StepKind))
OUTLINES = {
    "start as is": recover.START,
    "rebuild": recover.REBUILD,
    "replace member": replacing.REPLACE,
    "restore": STAGE_EARLY,
}


def test_each_step_kind_has_one_complete_type_in_its_own_module() -> None:
    types = {kind: registry.TYPES[kind] for kind in KINDS}
    assert len({step_type.do.__module__ for step_type in types.values()}) == len(KINDS)
    for kind, step_type in types.items():
        assert step_type.kind == kind
        assert step_type.description
        assert not step_type.description.endswith(".")
        assert step_type.do.__module__ == step_type.runbook_lines.__module__
        assert (step_type.undo is nothing_to_undo) == (not step_type.undo_title), kind
        assert set(msgspec.to_builtins(msgspec.json.schema(step_type.result))), "the result must be serializable"


def test_each_step_kind_is_used_and_phase_titles_are_unique() -> None:
    outlines = [*OUTLINES.values(), shutdown.SHUTDOWN, startup.STARTUP]
    assert {kind for outline in outlines for _, kind, _ in outline} == KINDS
    for outline in outlines:
        titles = [title for title, _, _ in outline]
        assert len(set(titles)) == len(titles)


@pytest.mark.parametrize("name", OUTLINES)
def test_fence_and_steps_that_move_data_can_be_undone(name: str) -> None:
    """The start step is exempt, because undoing the configure step also stops etcd."""
    for _, kind, _ in OUTLINES[name]:
        if registry.TYPES[kind].moves_data and kind != "start":
            assert registry.TYPES[kind].undo is not nothing_to_undo, kind
    assert registry.TYPES["fence"].undo is not nothing_to_undo


def plans() -> list[Plan]:
    """Return sample plans for a rebuild and a start as is."""
    return [test_plan.rebuild(), test_plan.start_as_is(), test_plan.rebuild(wal_apart=True)]


@pytest.mark.parametrize("plan", plans())
def test_every_step_has_runbook_commands(plan: Plan) -> None:
    for phase in runbook.with_commands(plan).phases:
        for step in phase.steps:
            assert step.commands, step.id


def test_unknown_step_kind_is_rejected() -> None:
    with pytest.raises(KeyError):
        registry.type_of(Step(id="1", kind="unheard of", member=""))  # type: ignore[arg-type]


# -- a toy step, through plan, runbook, execution, journal and rollback ----------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class BellResult:
    """The toy step's result: how many times the bell was rung."""

    times: int


def toy_step_type(bell: Path) -> StepType[None, BellResult]:
    """Return a step type that appends a line to ``bell``. It borrows the existing kind "ship"."""

    def do(_: Context, __: None) -> BellResult:
        with bell.open("a") as file:
            file.write("ding\n")
        return BellResult(times=len(bell.read_text().splitlines()))

    def undo(_: Context, __: None) -> None:
        bell.unlink(missing_ok=True)

    return StepType(
        kind="ship",
        description="rings a bell",
        runbook_lines=lambda _, __: (f"echo ding >> {bell}",),
        do=do,
        result=BellResult,
        undo=undo,
        undo_title="silence the bell",
    )


class RecordingProgress:
    """A progress listener that records its events."""

    def __init__(self) -> None:
        self.events: list[str] = []

    def phase(self, _: int, __: int, title: str) -> None:
        self.events.append(title)

    def step(self, step: Step, state: str, _: str) -> None:
        self.events.append(f"{step.id} {state}")


@pytest.fixture
def bell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Register the toy step for one test, and return the file that it writes."""
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setitem(registry.TYPES, "ship", toy_step_type(tmp_path / "bell"))
    return tmp_path / "bell"


def new_context(plan: Plan) -> Context:
    """Return the context of a new run that has no hosts."""
    run_journal = journal.create(plan)
    return Context(journal=run_journal, connections=Connections({}), ask=lambda _: True)


def test_new_step_type_works_from_plan_to_rollback(bell: Path) -> None:
    steps = tuple(Step(id=f"0{number}-ship", kind="ship", member="") for number in (1, 2))
    phases = tuple(Phase(title=f"ring {step.id}", steps=(step,)) for step in steps)
    plan = replace(test_plan.rebuild(), members=(), phases=phases)
    assert f"echo ding >> {bell}" in runbook.as_text(plan)
    context, progress = new_context(plan), RecordingProgress()
    execute.execute(context, progress)
    assert bell.read_text() == "ding\nding\n"
    reloaded = journal.load("r1")
    assert reloaded.state == journal.FINISHED
    assert registry.TYPES["ship"].result_in(reloaded) == BellResult(times=1), "the first step of this kind"
    execute.execute(replace(context, journal=reloaded), progress)
    assert bell.read_text() == "ding\nding\n", "completed steps are not repeated"
    rollback.roll_back(replace(context, journal=reloaded), progress)
    assert not bell.exists()
    assert progress.events[-6:] == [
        "silence the bell",
        "02-ship begins",
        "02-ship undone",
        "silence the bell",
        "01-ship begins",
        "01-ship undone",
    ]
    assert journal.load("r1").undone == {"01-ship", "02-ship"}


def test_invalid_result_in_the_journal_is_a_usage_error(bell: Path) -> None:
    step = Step(id="01-ship", kind="ship", member="")
    plan = replace(test_plan.rebuild(), members=(), phases=(Phase(title="ring", steps=(step,)),))
    context = new_context(plan)
    context.journal.write(journal.DONE, step.id, result={"times": "many"})
    with pytest.raises(UsageError, match="cannot read the result of step '01-ship'"):
        registry.TYPES["ship"].result_in(journal.load("r1"))
    assert bell.parent.is_dir()


# -- runs started by an older release ----------------------------------------------------------------------------------


OLD_ROLLBACKS = {
    "rebuild": (
        test_plan.rebuild(),
        [
            ("stop what writes to etcd", "stop services"),
            ("fence again, and stop what was started", "configure"),
            ("set the restored data aside", "move in"),
            ("put the old data back", "set aside"),
            ("put the configuration back", "fence"),
            ("bring the rest back", "stop services"),
        ],
    ),
    "start as is": (
        test_plan.start_as_is(),
        [
            ("fence again, and stop what was started", "configure"),
            ("put the copies back", "configure"),
            ("put the configuration back", "fence"),
        ],
    ),
}


@pytest.mark.parametrize("name", OLD_ROLLBACKS)
def test_rollback_started_by_an_older_release_resumes_in_order(name: str, bell: Path) -> None:
    """Older releases recorded each undone step as "title: step ID". Those steps must not be undone again."""
    plan, order = OLD_ROLLBACKS[name]
    plan = replace(
        plan, phases=tuple(phase for phase in plan.phases if phase.steps[0].kind not in ("ship", "join anew"))
    )
    run_journal = journal.create(plan)
    for phase in plan.phases:
        for step in phase.steps:
            run_journal._apply({"event": journal.BEGIN, "step": step.id})
    pending = [kind.undo_title for kind, _ in rollback.pending_steps(plan, run_journal)]
    for title, kind in order:
        steps = [step for phase in plan.phases for step in phase.steps if step.kind == kind]
        if not steps:
            continue
        for step in steps:
            run_journal._apply({"event": journal.UNDONE, "step": f"{title}: {step.id}"})
        pending = pending[1:]
        assert [step_type.undo_title for step_type, _ in rollback.pending_steps(plan, run_journal)] == pending, title
    assert pending == []
    assert bell.parent.is_dir()


def test_copy_is_not_restored_if_etcd_was_never_unfenced(bell: Path) -> None:
    """The copy may be incomplete, and the original data is unchanged."""
    plan = test_plan.start_as_is()
    context = new_context(replace(plan, members=()))
    copy_aside.undo(context, plan.member("m1"))
    assert bell.parent.is_dir()
