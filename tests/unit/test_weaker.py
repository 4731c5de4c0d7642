"""What the last look promises less than the plan that was agreed to, field by field; and the plan that is in force then."""

from collections.abc import Callable
from dataclasses import fields, replace

import msgspec
import pytest

from requorum.evidence.model import Survey
from requorum.procedures import effective_plan
from requorum.procedures.model import Plan, Step
from requorum.procedures.recover import make_plan
from requorum.procedures.regressions import find_regressions
from requorum.reasons import Reason, add_warnings
from requorum.run.engine import runbook
from requorum.verdict.decide import decide
from requorum.verdict.model import Finding, Loss, RolledBackWrites, Source

from .evidence import db, log, member, sound, survey

NONE_LOST = Loss(at_most=0, exact=True, why=(), unproven="")
BAD_DISK = Finding(code="disk-io-errors", level="danger", subject="m1", text="its disk gives errors")


def plan_of(those: Survey, **more: str) -> Plan:
    """The plan for a survey."""
    return make_plan(those, decide(those), run="r1", tools="/opt/etcd", **more)  # type: ignore[arg-type]


def broken(*, last: int = 100) -> Survey:
    """Three members with a damaged entry each: rebuilt, nothing lost, proven."""
    return survey(*(member(n, db(90), log(n, last, hole=50)) for n in (1, 2, 3)))


def unproven() -> Survey:
    """The same, and the ends of two logs are gone."""
    ends = (member(2, db(90), log(2, 95, hole=50, end="cut")), member(3, db(90), log(3, 95, hole=50, end="cut")))
    return survey(member(1, db(90), log(1, 100, hole=50)), *ends)


REBUILD = plan_of(broken())
START = plan_of(survey(sound(1), sound(2), sound(3)))


def source_of(plan: Plan) -> Source:
    """The source of a rebuild."""
    assert plan.source is not None
    return plan.source


def with_source(plan: Plan, **changes: object) -> Plan:
    """The plan with another source."""
    return replace(plan, source=replace(source_of(plan), **changes))  # type: ignore[arg-type]


def with_dangers(plan: Plan, *dangers: Finding) -> Plan:
    """Return the plan with exactly these dangers."""
    return replace(plan, dangers=tuple(f"{one.subject}: {one.text}" for one in dangers), danger_findings=dangers)


def left_behind(plan: Plan) -> Plan:
    """The plan without its last member."""
    *others, last = plan.members
    return replace(plan, members=(*others, replace(last, role="leave fenced", why="its db is damaged")))


LESS: dict[str, tuple[Plan, Callable[[Plan], Plan], str]] = {
    "kind": (START, lambda _: REBUILD, "'start as is'"),
    "source": (REBUILD, lambda plan: with_source(plan, id="m2: bare db"), "m2: bare db"),
    "file": (REBUILD, lambda plan: with_source(plan, db="/other/db"), "now uses the file /other/db"),
    "entry": (REBUILD, lambda plan: with_source(plan, to_index=99), "now ends at entry 99"),
    "revision": (REBUILD, lambda plan: with_source(plan, revision=99), "reaches only revision 99"),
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
    "rollback": (
        START,
        lambda plan: replace(plan, rolled_back_writes=(RolledBackWrites(run="r0", writes=3),)),
        "run r0",
    ),
    "proof": (REBUILD, lambda plan: replace(plan, unproven="1 of 3 logs were read"), "no longer proven"),
    "bump": (REBUILD, lambda plan: replace(plan, bump=1_000_000), "bumped by 1000000"),
    "members": (START, left_behind, "m3 would now stay fenced: its db is damaged"),
    "fewer members": (START, lambda plan: replace(plan, members=plan.members[:2]), "m3 would no longer be a member"),
    "warnings": (
        START,
        lambda plan: add_warnings(plan, Reason(code="revision-not-bumped", text="cannot raise")),
        "cannot raise",
    ),
    "dangers": (START, lambda plan: with_dangers(plan, BAD_DISK), "its disk gives errors"),
}


@pytest.mark.parametrize("name", LESS)
def test_each_field(name: str) -> None:
    """Each thing that is less is told by itself, and alone; as good as agreed is no complaint."""
    agreed, change, expected = LESS[name]
    assert find_regressions(agreed, agreed) == ()
    sentences = find_regressions(agreed, change(agreed))
    assert any(expected in sentence for sentence in sentences), sentences
    if name != "kind":
        assert len(sentences) == 1, sentences


@pytest.mark.parametrize("name", [name for name in LESS if name not in ("kind", "source", "file", "fewer members")])
def test_more_is_not_less(name: str) -> None:
    """The way back is never told: what is better than agreed is taken."""
    agreed, change, _ = LESS[name]
    assert find_regressions(change(agreed), agreed) == ()


def test_a_source_that_loses_less() -> None:
    """Another source is no complaint where it loses fewer writes; where it loses as many it is another source."""
    some = replace(with_source(REBUILD, loss=replace(NONE_LOST, at_most=3)), loss_at_most=3)
    other = with_source(REBUILD, id="m2: bare db")
    assert find_regressions(some, other) == ()
    assert find_regressions(replace(some, loss_at_most=-1), other) == ()
    assert any("m2: bare db" in sentence for sentence in find_regressions(REBUILD, other))


def test_what_was_a_bound_may_come_to_less() -> None:
    """A revision that was known as a bound only (the db was held by a process) is no promise."""
    assert find_regressions(with_source(REBUILD, revision_exact=False, revision=110), REBUILD) == ()


def test_the_text_may_change() -> None:
    """A warning or a danger is the same while its code and its subject are."""

    def worded(text: str) -> Plan:
        plan = add_warnings(START, Reason(code="member-off", subject="m3", text=text))
        return with_dangers(plan, replace(BAD_DISK, text=text))

    assert find_regressions(worded("the log ends at 5"), worded("something else entirely")) == ()


def test_the_same_problem_on_another_member_is_new() -> None:
    """Members whose names differ only in a number are different members."""
    agreed = with_dangers(START, BAD_DISK)
    assert len(find_regressions(agreed, with_dangers(START, BAD_DISK, replace(BAD_DISK, subject="m2")))) == 1
    off = [add_warnings(START, Reason(code="member-off", subject=name, text=f"{name} is off")) for name in ("m2", "m3")]
    assert find_regressions(*off) == ("m3 is off",)


def test_one_more_of_a_kind_is_new() -> None:
    """A second lost timeline, or another dangerous setting, was not agreed to with the first."""
    lost = Reason(code="divergent-writes-lost", text="lost")
    assert find_regressions(add_warnings(START, lost), add_warnings(START, lost, lost))
    setting = replace(BAD_DISK, code="hazardous-setting", name="unsafe-no-fsync")
    assert find_regressions(with_dangers(START, setting), with_dangers(START, replace(setting, name="shadowed")))


def test_what_has_no_code_is_never_agreed_to() -> None:
    """Nothing shows that two such warnings are the same, so the operator is asked."""
    plan = with_dangers(replace(START, warnings=("edited by hand",)), replace(BAD_DISK, code=""))
    assert len(find_regressions(plan, plan)) == 2


def test_dangers_that_were_not_written_down() -> None:
    """A plan of a version before says nothing of dangers: none of them is new then."""
    assert find_regressions(replace(START, dangers=None), with_dangers(START, BAD_DISK)) == ()


def test_a_disk_that_is_not_used_may_get_worse() -> None:
    """etcd ran on it until it was fenced; the plan leaves it out, as the one before did."""
    agreed = replace(START, members=tuple(replace(member, role="leave fenced") for member in START.members[:1]))
    assert agreed.members[0].name == BAD_DISK.subject
    assert find_regressions(agreed, with_dangers(agreed, BAD_DISK)) == ()
    assert len(find_regressions(START, with_dangers(START, BAD_DISK))) == 1


def test_a_lost_proof_of_real_evidence() -> None:
    """Two logs lose their ends after the plan was made: proof and revision line are gone, and both are told."""
    now = plan_of(unproven(), source_id=source_of(REBUILD).id)
    sentences = find_regressions(REBUILD, replace(now, named=False))
    assert any("no longer proven" in sentence for sentence in sentences)
    assert any("bumped by" in sentence for sentence in sentences)


def steps(plan: Plan) -> list[Step]:
    """Every step."""
    return [step for phase in plan.phases for step in phase.steps]


class TestInForce:
    """The decision of the last look, put into the plan."""

    def decided(self, agreed: Plan, now: Plan) -> Plan:
        """The plan in force, after the decision went through a journal."""
        made = effective_plan.make_decision(agreed, now, ("something",), ("m1",))
        again = msgspec.convert(msgspec.to_builtins(made), effective_plan.Decision)
        assert again == made
        return effective_plan.apply_decision(agreed, again)

    def test_nothing_changed(self) -> None:
        """The same decision leaves the same plan, step by step."""
        for plan in (START, REBUILD):
            assert self.decided(plan, plan) == plan

    def test_every_field(self) -> None:
        """All that a run says of itself is the last look's; who its members are, where and how, is the plan's."""
        now = replace(plan_of(unproven()), run="other", members=REBUILD.members, hosts=(), made="later")
        plan = self.decided(REBUILD, now)
        ours = {"run", "made", "cluster", "cluster_id", "tools", "etcd_version", "members", "snapshots", "powered_off"}
        ours |= {"phases", "hosts", "replaces", "joins", "seen_revision", "schema"}
        for field in fields(Plan):
            wanted = getattr(REBUILD if field.name in ours else now, field.name)
            assert field.name == "phases" or getattr(plan, field.name) == wanted, field.name
        assert plan.bump == 1_000_000
        text = runbook.as_text(plan)
        assert "--bump-revision 1000000" in text
        assert [step.id for step in steps(plan)] == [step.id for step in steps(REBUILD)]

    def test_another_kind(self) -> None:
        """What was to be started as it is is rebuilt: all up to the last look is as it was, all behind it is new."""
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

    def test_one_stays_behind(self) -> None:
        """A member that cannot be started any more has no step behind the last look."""
        now = plan_of(survey(sound(1), sound(2), member(3, db(90), log(3, 100, hole=50))))
        plan = self.decided(START, now)
        assert not [step.id for step in steps(plan) if step.member == "m3" and step.kind in ("start", "configure")]
        assert [step.id for step in steps(plan) if step.member == "m3" and step.kind == "unlock"]

    def test_what_could_not_be_stopped_is_not_forgotten(self) -> None:
        """The last look is at the members alone; what was not stopped elsewhere is known from before."""
        warning = Reason(code="control-plane-not-stopped", subject="cp1", text="restart it")
        agreed = add_warnings(START, warning, Reason(code="member-off", subject="m3", text="replace it"))
        in_force = self.decided(agreed, START)
        assert (in_force.warning_reasons, in_force.warnings) == ((warning,), ("restart it",))
