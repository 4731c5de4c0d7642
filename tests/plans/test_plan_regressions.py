"""Detecting that the plan after the re-survey is worse than the approved plan, and deriving the effective plan."""

from collections.abc import Callable
from dataclasses import fields, replace

import msgspec
import pytest

from requorum.base.messages.reasons import Reason, add_warnings
from requorum.plans import effective_plan
from requorum.plans.model import Plan, Restore, Step
from requorum.plans.recover import make_plan
from requorum.plans.regressions import find_regressions
from requorum.runs.engine import runbook
from requorum.runs.steps.common import resurvey
from requorum.survey.evidence.lineage import Lineage
from requorum.survey.evidence.model import MergedWal, Survey, WalSlice
from requorum.verdict.decide import decide
from requorum.verdict.model import Finding, Loss, RolledBackWrites, Source
from tests.helpers.evidence import db, log, member, replay_result, sound, survey

NONE_LOST = Loss(at_most=0, exact=True, why=(), unproven="")
BAD_DISK = Finding(code="disk-io-errors", level="danger", subject="m1", text="its disk gives errors")


def plan_of(evidence: Survey, **options: str) -> Plan:
    """Return the recovery plan for a survey."""
    return make_plan(evidence, decide(evidence), run="r1", bin_dir="/opt/etcd", **options)  # type: ignore[arg-type]


def broken(*, last: int = 100) -> Survey:
    """Return three members that each have a damaged entry, and can be rebuilt with proven zero loss."""
    return survey(*(member(n, db(90), log(n, last, hole=50)) for n in (1, 2, 3)))


def unproven() -> Survey:
    """Return three members that each have a damaged entry. Two of the WALs are also truncated."""
    ends = (member(2, db(90), log(2, 95, hole=50, end="cut")), member(3, db(90), log(3, 95, hole=50, end="cut")))
    return survey(member(1, db(90), log(1, 100, hole=50)), *ends)


REBUILD = plan_of(broken())
START = plan_of(survey(sound(1), sound(2), sound(3)))


def source_of(plan: Plan) -> Source:
    assert plan.source is not None
    return plan.source


def with_source(plan: Plan, **changes: object) -> Plan:
    """Return the plan with the given fields of its source changed."""
    return replace(plan, source=replace(source_of(plan), **changes))  # type: ignore[arg-type]


def with_dangers(plan: Plan, *dangers: Finding) -> Plan:
    """Return the plan with exactly these dangers."""
    return replace(
        plan, dangers=tuple(f"{danger.subject}: {danger.text}" for danger in dangers), danger_findings=dangers
    )


def with_last_member_fenced(plan: Plan) -> Plan:
    """Return the plan with its last member left fenced."""
    *others, last = plan.members
    return replace(plan, members=(*others, replace(last, role="leave fenced", why="its db is damaged")))


def restore_discarding(writes: int) -> Plan:
    """Return the plan to restore a stopped cluster."""
    restore = Restore(snapshot="/s.db", hash="", lineage=Lineage(), discarded=replace(NONE_LOST, at_most=writes))
    return replace(REBUILD, restore=restore, loss_at_most=writes)


REGRESSIONS: dict[str, tuple[Plan, Callable[[Plan], Plan], str]] = {
    "kind": (START, lambda _: REBUILD, "'start as is'"),
    "source": (REBUILD, lambda plan: with_source(plan, id="m2: bare db"), "m2: bare db"),
    "file": (REBUILD, lambda plan: with_source(plan, db="/other/db"), "now uses the file /other/db"),
    "entry": (REBUILD, lambda plan: with_source(plan, to_index=99), "now ends at entry 99"),
    "revision": (REBUILD, lambda plan: with_source(plan, revision=99), "ends at revision 99"),
    "exact": (REBUILD, lambda plan: with_source(plan, revision_exact=False), "is no longer known"),
    "loss": (
        REBUILD,
        lambda plan: replace(with_source(plan, loss=replace(NONE_LOST, at_most=3)), loss_at_most=3),
        "3 writes lost",
    ),
    "unknown loss": (
        REBUILD,
        lambda plan: replace(with_source(plan, loss=replace(NONE_LOST, at_most=-1)), loss_at_most=-1),
        "now: unknown number of writes lost",
    ),
    "discarded": (restore_discarding(2), lambda _: restore_discarding(3), "discards 3 writes, but you approved 2"),
    "rollback": (
        START,
        lambda plan: replace(plan, rolled_back_writes=(RolledBackWrites(run="r0", writes=3),)),
        "run r0",
    ),
    "proof": (REBUILD, lambda plan: replace(plan, unproven="1 of 3 logs were read"), "no longer proven"),
    "bump": (REBUILD, lambda plan: replace(plan, bump=1_000_000), "bumped by 1000000"),
    "members": (START, with_last_member_fenced, "m3 would now stay fenced: its db is damaged"),
    "fewer members": (START, lambda plan: replace(plan, members=plan.members[:2]), "m3 would no longer be a member"),
    "warnings": (
        START,
        lambda plan: add_warnings(plan, Reason(code="revision-not-bumped", text="cannot raise")),
        "cannot raise",
    ),
    "dangers": (START, lambda plan: with_dangers(plan, BAD_DISK), "its disk gives errors"),
}


@pytest.mark.parametrize("name", REGRESSIONS)
def test_each_regression_is_reported_once(name: str) -> None:
    approved, change, expected = REGRESSIONS[name]
    assert find_regressions(approved, approved) == ()
    sentences = find_regressions(approved, change(approved))
    assert any(expected in sentence for sentence in sentences), sentences
    if name != "kind":
        assert len(sentences) == 1, sentences


@pytest.mark.parametrize(
    "name", [name for name in REGRESSIONS if name not in ("kind", "source", "file", "fewer members")]
)
def test_improvement_is_not_a_regression(name: str) -> None:
    approved, change, _ = REGRESSIONS[name]
    assert find_regressions(change(approved), approved) == ()


def test_different_source_is_a_regression_unless_it_loses_less() -> None:
    lossy = replace(with_source(REBUILD, loss=replace(NONE_LOST, at_most=3)), loss_at_most=3)
    other = with_source(REBUILD, id="m2: bare db")
    assert find_regressions(lossy, other) == ()
    assert find_regressions(replace(lossy, loss_at_most=-1), other) == ()
    assert any("m2: bare db" in sentence for sentence in find_regressions(REBUILD, other))


def test_approved_merged_wal_is_kept_when_another_source_becomes_as_good():
    """m3's host has no Python, so its own replay is exact only after fencing."""

    def evidence(doubts):
        wal = log(3, 100, hole=50)
        behind = (member(n, db(90), log(n, 95, hole=50)) for n in (1, 2))
        pieces = (WalSlice(member="m3", first=91, last=100, why="same term"),)
        merged = MergedWal(follows="m3", base="m2", pieces=pieces, tail=replay_result(db(90), wal))
        return replace(survey(*behind, member(3, db(80), wal, doubts=doubts)), merged=(merged,))

    approved, fenced = plan_of(evidence(("the revision is an upper bound",))), evidence(())
    assert (approved.source.member, plan_of(fenced).source.member) == ("m2", "m3")
    current = resurvey.replan(approved, fenced, resurvey.decide_again(approved, fenced))
    assert current.source == approved.source
    assert find_regressions(approved, current) == ()


def test_revision_below_an_inexact_bound_is_not_a_regression() -> None:
    assert find_regressions(with_source(REBUILD, revision_exact=False, revision=110), REBUILD) == ()


def test_warnings_and_dangers_are_compared_by_code_and_subject() -> None:

    def worded(text: str) -> Plan:
        plan = add_warnings(START, Reason(code="member-off", subject="m3", text=text))
        return with_dangers(plan, replace(BAD_DISK, text=text))

    assert find_regressions(worded("the log ends at 5"), worded("something else entirely")) == ()


def test_the_same_problem_on_another_member_is_new() -> None:
    """Members whose names differ only in a number are different members."""
    approved = with_dangers(START, BAD_DISK)
    assert len(find_regressions(approved, with_dangers(START, BAD_DISK, replace(BAD_DISK, subject="m2")))) == 1
    off = [add_warnings(START, Reason(code="member-off", subject=name, text=f"{name} is off")) for name in ("m2", "m3")]
    assert find_regressions(*off) == ("m3 is off",)


def test_additional_finding_with_the_same_code_is_new() -> None:
    """Approving one lost timeline or hazardous setting does not approve a second."""
    lost = Reason(code="divergent-writes-lost", text="lost")
    assert find_regressions(add_warnings(START, lost), add_warnings(START, lost, lost))
    setting = replace(BAD_DISK, code="hazardous-setting", name="unsafe-no-fsync")
    assert find_regressions(with_dangers(START, setting), with_dangers(START, replace(setting, name="shadowed")))


def test_finding_without_a_code_is_always_new() -> None:
    """Nothing shows that two such warnings are the same, so the operator is asked."""
    plan = with_dangers(replace(START, warnings=("edited by hand",)), replace(BAD_DISK, code=""))
    assert len(find_regressions(plan, plan)) == 2


def test_dangers_are_not_compared_if_an_old_plan_did_not_record_them() -> None:
    assert find_regressions(replace(START, dangers=None), with_dangers(START, BAD_DISK)) == ()


def test_new_danger_on_a_member_that_stays_fenced_is_ignored() -> None:
    approved = replace(START, members=tuple(replace(member, role="leave fenced") for member in START.members[:1]))
    assert approved.members[0].name == BAD_DISK.subject
    assert find_regressions(approved, with_dangers(approved, BAD_DISK)) == ()
    assert len(find_regressions(START, with_dangers(START, BAD_DISK))) == 1


def test_truncated_wals_report_the_lost_proof_and_the_revision_bump() -> None:
    current = plan_of(unproven(), source_id=source_of(REBUILD).id)
    sentences = find_regressions(REBUILD, replace(current, named=False))
    assert any("no longer proven" in sentence for sentence in sentences)
    assert any("bumped by" in sentence for sentence in sentences)


def steps(plan: Plan) -> list[Step]:
    return [step for phase in plan.phases for step in phase.steps]


class TestEffectivePlan:
    """Applying the re-survey's decision to the approved plan."""

    def decided(self, approved: Plan, current: Plan) -> Plan:
        """Return the effective plan, after serializing the decision as the journal does."""
        decision = effective_plan.make_decision(approved, current, ("something",), ("m1",))
        decoded = msgspec.convert(msgspec.to_builtins(decision), effective_plan.Decision)
        assert decoded == decision
        return effective_plan.apply_decision(approved, decoded)

    def test_unchanged_decision_keeps_the_plan(self) -> None:
        for plan in (START, REBUILD):
            assert self.decided(plan, plan) == plan

    def test_outcome_comes_from_the_resurvey_and_identity_from_the_approved_plan(self) -> None:
        current = replace(plan_of(unproven()), run="other", members=REBUILD.members, hosts=(), made="later")
        plan = self.decided(REBUILD, current)
        kept_fields = {
            "run",
            "made",
            "cluster",
            "cluster_id",
            "tools",
            "etcd_version",
            "members",
            "snapshots",
            "powered_off",
        }
        kept_fields |= {"phases", "hosts", "replaces", "joins", "seen_revision", "schema"}
        for field in fields(Plan):
            expected = getattr(REBUILD if field.name in kept_fields else current, field.name)
            assert field.name == "phases" or getattr(plan, field.name) == expected, field.name
        assert plan.bump == 1_000_000
        text = runbook.as_text(plan)
        assert "--bump-revision 1000000" in text
        assert [step.id for step in steps(plan)] == [step.id for step in steps(REBUILD)]

    def test_switch_to_a_rebuild_replaces_only_the_steps_after_the_resurvey(self) -> None:
        plan = self.decided(START, REBUILD)
        kinds = [phase.steps[0].kind for phase in plan.phases]
        assert kinds.index("look again") < kinds.index("build source") < kinds.index("set aside")
        assert "copy aside" not in kinds
        ids = [step.id for step in steps(plan)]
        assert len(set(ids)) == len(ids)
        before = [step.id for step in steps(START)]
        assert ids[: before.index("03-look-again") + 1] == before[: before.index("03-look-again") + 1]
        assert {member.role for member in plan.members} == {"restore"}
        assert plan.token == "requorum-r1"

    def test_member_that_became_unfit_is_unlocked_but_not_started(self) -> None:
        current = plan_of(survey(sound(1), sound(2), member(3, db(90), log(3, 100, hole=50))))
        plan = self.decided(START, current)
        assert not [step.id for step in steps(plan) if step.member == "m3" and step.kind in ("start", "configure")]
        assert [step.id for step in steps(plan) if step.member == "m3" and step.kind == "unlock"]

    def test_control_plane_warning_survives_the_resurvey(self) -> None:
        """The re-survey covers only the members, so it cannot produce this warning again."""
        warning = Reason(code="control-plane-not-stopped", subject="cp1", text="restart it")
        approved = add_warnings(START, warning, Reason(code="member-off", subject="m3", text="replace it"))
        effective = self.decided(approved, START)
        assert (effective.warning_reasons, effective.warnings) == ((warning,), ("restart it",))
