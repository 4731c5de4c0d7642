"""Every loss statement mentions the writes that a rollback set aside, until they are restored."""

from dataclasses import replace

import pytest

from requorum.hosts.connection import Connections
from requorum.plans import effective_plan
from requorum.runs.hooks import preparation
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import confirm
from requorum.runs.support.context import Context
from requorum.survey.evidence.leftovers import LeftoverRun, Leftovers
from requorum.survey.evidence.model import SnapshotEvidence
from requorum.verdict.decide import decide
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.summary import summarize
from requorum.verdict.model import RolledBackWrites
from tests.helpers.evidence import THREE, db, finding_codes, sound, survey
from tests.plans.test_plan_regressions import START, broken, plan_of

RUN = LeftoverRun(
    run="R-1",
    path="/w/R-1",
    cluster="demo",
    state="rolled back",
    holds=("rolled-back",),
    discarded=7,
    least_revision=100,
)
UNDO = LeftoverRun(
    run="R-2", path="/w/R-2", cluster="demo", state="finished", holds=(), source_db="/w/R-1/rolled-back.db"
)
SET_ASIDE_WRITES = (RolledBackWrites(run="R-1", writes=7),)
SOUND = survey(*map(sound, THREE))


def with_leftover_runs(evidence, *runs):
    return replace(evidence, members=tuple(replace(member, around=Leftovers(runs=runs)) for member in evidence.members))


def with_snapshot(path, revision, run=RUN):
    saved = SnapshotEvidence(path=path, host="", db=db(10, revision=revision, saved=True, path=path))
    return replace(with_leftover_runs(SOUND, run), snapshots=(saved,))


@pytest.mark.parametrize("evidence", [SOUND, broken()], ids=["start as is", "rebuild"])
def test_verdict_plan_and_hooks_report_the_set_aside_writes(evidence, tmp_path):
    evidence = with_leftover_runs(evidence, RUN)
    verdict, plan = decide(evidence), plan_of(evidence)
    assert (verdict.rolled_back_writes, plan.rolled_back_writes, plan.loss_at_most) == (
        SET_ASIDE_WRITES,
        SET_ASIDE_WRITES,
        0,
    )
    assert RUN.run in verdict.summary
    assert RUN.run in summarize(evidence, verdict).loss
    assert (
        effective_plan.apply_decision(START, effective_plan.make_decision(START, plan)).rolled_back_writes
        == SET_ASIDE_WRITES
    )
    facts = preparation.environment(Journal(directory=tmp_path, plan=plan), "apps")
    assert (facts["REQUORUM_HOOK_LOSS"], facts["REQUORUM_HOOK_LOST_MAX"]) == ("unknown", "")


@pytest.mark.parametrize("loss", [{}, {"unproven": "why"}, {"loss_at_most": 2}, {"loss_at_most": -1}])
def test_confirmation_prompt_mentions_the_set_aside_writes(loss, tmp_path):
    journal = Journal(directory=tmp_path, plan=replace(plan_of(with_leftover_runs(SOUND, RUN)), **loss))
    with Connections({}) as connections:
        question = confirm.prompt_text(Context(journal=journal, connections=connections, ask=lambda _: False))
    assert rolled_back.format_caveat(SET_ASIDE_WRITES) in question


@pytest.mark.parametrize(
    ("runs", "expected"),
    [
        ((RUN, UNDO), {}),
        ((replace(RUN, undone=True),), {}),
        ((RUN, replace(UNDO, state="rolled back")), {"R-1": 7}),
        ((RUN, replace(UNDO, source_db="/w/R-1/proven.db")), {"R-1": 7}),
        ((RUN, replace(UNDO, state="rolled back", holds=("rolled-back",), discarded=2, undone=True)), {}),
    ],
    ids=["undone", "undo cleaned up", "undo rolled back", "snapshot from before the writes", "undo of the undo"],
)
def test_writes_are_reported_until_they_are_restored(runs, expected):
    assert rolled_back.writes_by_run(with_leftover_runs(SOUND, *runs)) == expected


@pytest.mark.parametrize(("revision", "short"), [(107, 0), (102, 5), (100, 7)])
def test_set_aside_data_brings_back_only_the_writes_that_it_holds(revision, short):
    path = "/w/R-1/rolled-back/member/snap/db"
    plan = plan_of(with_snapshot(path, revision), source_id=f"snapshot {path}")
    assert sum(aside.writes for aside in plan.rolled_back_writes) == short


def test_set_aside_data_that_is_not_chosen_stays_out_of_service():
    evidence = with_snapshot(UNDO.source_db, 107)
    disk = next(source for source in decide(evidence).sources if source.member)
    assert plan_of(evidence, source_id=disk.id).rolled_back_writes == SET_ASIDE_WRITES


@pytest.mark.parametrize(("path", "dangers"), [(UNDO.source_db, []), ("/backup.db", ["snapshot-ahead"])])
def test_only_set_aside_data_is_expected_to_be_ahead_of_the_disks(path, dangers):
    evidence = with_snapshot(path, 107)
    plan = plan_of(evidence, source_id=f"snapshot {path}")
    assert [finding.code for finding in plan.danger_findings] == dangers
    assert "snapshot-ahead" in finding_codes(decide(evidence))
    assert plan.unproven


def test_the_disks_lack_the_set_aside_writes_but_not_the_bump():
    bumped = replace(RUN, bumped_from=100, least_revision=1_000_100)
    evidence = replace(with_snapshot(UNDO.source_db, 1_000_107, bumped), verified=False)
    assert {source.loss.at_most for source in decide(evidence).sources if source.kind == "own log"} == {7}
