"""Planning a merged WAL and comparing members' data, on synthetic evidence."""

from dataclasses import replace

import pytest

from requorum.hosts.connection import LocalConnection
from requorum.survey.compare.dbs import compare_all
from requorum.survey.evidence.majority import find_outvoted
from requorum.survey.evidence.merge_plan import MergePlan, plan_merges
from requorum.survey.evidence.model import (
    Comparison,
    DbEvidence,
    Fork,
    IndexRange,
    MemberValue,
    MergedWal,
    ReplayResult,
    Survey,
    WalAlignment,
    WalSlice,
)
from requorum.verdict.decide import decide
from requorum.verdict.loss.quorum_proof import start_loss
from tests.helpers import evidence
from tests.helpers.evidence import db, log, member, survey, voters


def single_plan(plans: tuple[MergePlan, ...]) -> MergePlan:
    (plan,) = plans
    return plan


def spans(plan: MergePlan) -> list[tuple[str, int, int]]:
    """Return the plan's slices as (member, first, last)."""
    return [(wal_slice.member, wal_slice.first, wal_slice.last) for wal_slice in plan.slices]


def test_intact_wals_need_no_merge() -> None:
    assert plan_merges([evidence.sound(1), evidence.sound(2), evidence.sound(3)]) == ()


def test_damaged_entry_is_taken_from_another_wal() -> None:
    """Raft's Log Matching property applies, because both WALs have the same term at a later entry."""
    plan = single_plan(plan_merges([member(1, db(90), log(1, 100, hole=95)), member(2, db(80, faults=1), log(2, 99))]))
    assert plan.follows == "m1"
    assert plan.base is not None
    assert plan.base.name == "m1"
    assert spans(plan) == [("m1", 91, 94), ("m2", 95, 95), ("m1", 96, 100)]
    assert plan.slices[1].proven
    assert "entry 99" in plan.slices[1].why


def test_gap_within_one_term_is_filled_by_an_entry_of_that_term() -> None:
    """m2's WAL ends at the damaged entry, so there is no later entry to match."""
    plan = single_plan(
        plan_merges([member(1, db(90), log(1, 100, hole=95)), member(2, db(80, faults=1), log(2, 95, first=95))])
    )
    assert plan.slices[1] == WalSlice(
        member="m2", first=95, last=95, why="fills a gap within term 2 of the most up-to-date WAL"
    )


def test_gap_at_a_term_change_is_unproven() -> None:
    """The missing entry could have come from either leader."""
    followed = log(1, 100, hole=95, terms=[(1, 2), (96, 4)])
    plan = single_plan(plan_merges([member(1, db(90), followed), member(2, db(80, faults=1), log(2, 95, first=95))]))
    assert [wal_slice.proven for wal_slice in plan.slices] == [True, False, True]
    other = log(2, 95, first=95, terms=[(95, 1)])
    assert plan_merges([member(1, db(90), followed), member(2, db(80, faults=1), other)]) == (), "terms never decrease"


def test_conflicting_tail_of_a_partitioned_leader_is_not_merged() -> None:
    followed = log(1, 100, hole=95, terms=[(1, 2), (91, 4)])
    cut_off = log(2, 97, commit=90, terms=[(1, 2), (91, 3)])
    assert plan_merges([member(1, db(94, term=4), followed), member(2, db(80, faults=1), cut_off)]) == ()


def test_wals_that_conflict_before_a_shared_entry_are_not_merged() -> None:
    """A cluster that was re-bootstrapped with its old token has the same IDs, but is a different Raft group."""
    followed = log(1, 100, hole=95, terms=[(1, 2)])
    impostor = log(2, 99, terms=[(1, 1), (50, 2)])
    plans = plan_merges([member(1, db(90), followed), member(2, db(80, faults=1), impostor)])
    assert [{wal_slice.member for wal_slice in plan.slices} for plan in plans] == [{"m2"}]  # m2's timeline only


def test_wals_that_start_at_the_first_entry_need_no_db() -> None:
    torn = [
        member(number, db(90, faults=1), log(number, 100, hole=hole)) for number, hole in ((1, 40), (2, 60), (3, 0))
    ]
    plan = single_plan(plan_merges(torn))
    assert plan.base is None
    assert (plan.from_index, plan.to_index) == (0, 100)


@pytest.mark.parametrize("begins", [3, None])
def test_wal_that_may_follow_a_restore_needs_a_db(begins: int | None) -> None:
    """The restored data is not in the WAL. If the start of the WAL is unreadable, a restore cannot be ruled out."""
    logs = [replace(log(number, 100), restored_at=begins) for number in (1, 2, 3)]
    assert plan_merges([member(number, db(90, faults=1), log) for number, log in enumerate(logs, 1)]) == ()


def test_db_from_another_timeline_is_not_used_as_the_base() -> None:
    """m3's db is the newest, but its last entry has a different term than in m1's WAL."""
    followed = log(1, 100, first=80)
    plan = single_plan(
        plan_merges(
            [
                member(1, db(90, faults=1), followed),
                member(2, db(90), log(2, 90)),
                member(3, db(95, term=1), log(3, 95)),
            ]
        )
    )
    assert plan.base is not None
    assert plan.base.name == "m2"


def test_unproven_slice_makes_the_loss_unproven() -> None:
    followed = log(1, 100, hole=95, terms=[(1, 2), (96, 4)])
    members = (member(1, db(90), followed), member(2, db(80, faults=1), log(2, 95, first=95)), evidence.lost(3))
    plan = single_plan(plan_merges(members))
    tail = ReplayResult(
        from_index=90, to_index=100, to_term=4, revision=100, writes=(IndexRange(first=91, last=100),), doubts=()
    )
    merged = MergedWal(follows="m1", base="m1", pieces=plan.slices, tail=tail)
    verdict = decide(replace(survey(*members), merged=(merged,)))
    source = verdict.sources[0]
    assert source.id == "merged log on m1's db"
    assert source.loss.unproven
    assert not source.loss.exact
    assert any("entry 95" in line for line in verdict.proof)


def test_wal_of_a_member_with_an_altered_db_is_replayed_onto_another_db() -> None:
    broken = replace(db(90), footing=WalAlignment(kind="altered", index=90, why="revision 7 differs from the WAL"))
    members = (member(1, broken, log(1, 100)), member(2, db(80), log(2, 85)), evidence.lost(3))
    plan = single_plan(plan_merges(members))
    assert spans(plan) == [("m2", 81, 85), ("m1", 86, 100)]
    tail = ReplayResult(
        from_index=80, to_index=100, to_term=2, revision=100, writes=(IndexRange(first=81, last=100),), doubts=()
    )
    merged = MergedWal(follows="m1", base="m2", pieces=plan.slices, tail=tail)
    verdict = decide(replace(survey(*members), merged=(merged,)))
    assert verdict.kind == "rebuild"
    assert (verdict.sources[0].id, verdict.sources[0].loss.at_most) == ("merged log on m2's db", 0)


@pytest.mark.parametrize(("last", "kind"), [(60, "undecided"), (100, "rebuild")])
def test_altered_db_ahead_of_the_replayable_wal_is_undecided(last: int, kind: str) -> None:
    """Only the operator can choose between keeping a wrong record and losing the writes after the gap in the WAL."""
    broken = replace(db(90), footing=WalAlignment(kind="altered", index=90, why="revision 7 differs from the WAL"))
    wal_slice = WalSlice(member="m1", first=1, last=last, why="the most up-to-date WAL")
    writes = (IndexRange(first=1, last=last),)
    tail = ReplayResult(from_index=0, to_index=last, to_term=1, revision=1 + last, writes=writes, doubts=())
    merged = MergedWal(follows="m1", base="", pieces=(wal_slice,), tail=tail)
    sole_member = member(1, broken, log(1, 100, sets=voters((0, (1,)))), of=(1,))
    verdict = decide(replace(survey(sole_member), merged=(merged,)))
    assert verdict.kind == kind, verdict.summary
    if kind == "undecided":
        assert verdict.rule == "H"
        assert verdict.rule_code == "altered-db-ahead"
        assert {"m1: db + own log", "m1: log from its first entry"} <= {source.id for source in verdict.sources}


def test_outvoted_db_makes_the_loss_unknown_only_if_it_matches_its_wal() -> None:
    """A db that was merely damaged implies no loss.

    If the db matches its WAL, etcd applied the entries differently on that member, which may then have acknowledged
    writes that the others lack.
    """
    damaged = survey_with_digests("a", "b", "a")
    verdict = decide(damaged)
    assert verdict.kind == "start as is"
    assert start_loss(verdict.basis).proven_none
    consistent = [
        replace(member, db=replace(member.db, of_its_log=True)) if isinstance(member.db, DbEvidence) else member
        for member in damaged.members
    ]
    verdict = decide(replace(damaged, members=tuple(consistent)))
    assert verdict.kind == "start as is"
    assert start_loss(verdict.basis).unknown_code == "data-diverged"
    assert any("m2 may have acknowledged writes that the other members lack" in line for line in verdict.proof)
    assert not any(source.loss.known for source in verdict.sources)


def test_quick_survey_compares_revisions_of_dbs_at_the_same_index() -> None:
    """A quick survey only bounds the revision after replay, but a db's revision at its own index is exact."""
    doubts = ("the entries were not decoded",)
    members = [member(number, db(90, revision=90 - number % 2), log(number, 100), doubts=doubts) for number in (1, 2)]
    (comparison,) = compare_all(
        [*members, member(3, db(80), log(3, 90), doubts=doubts)], lambda _: LocalConnection(), in_full=False
    )
    assert comparison.what == "the revision after entry 90"
    assert [(result.member, result.value) for result in comparison.stands] == [("m1", "89"), ("m2", "90")]


def survey_with_digests(*values: str) -> Survey:
    """Return a survey of three intact members whose records have the given digests."""
    results = tuple(MemberValue(member=f"m{number}", value=value) for number, value in enumerate(values, 1))
    compared = (Comparison.records(90, results),)
    return replace(survey(evidence.sound(1), evidence.sound(2), evidence.sound(3)), compared=compared)


def test_outvoted_member_is_reported_and_not_started() -> None:
    verdict = decide(survey_with_digests("a", "b", "a"))
    assert verdict.start is not None
    assert verdict.start.members == ("m1", "m3")
    assert "data-diverged" in evidence.finding_codes(verdict, "m2")
    assert verdict.differences


def test_a_tie_is_left_to_the_operator() -> None:
    verdict = decide(survey_with_digests("a", "b"))
    assert verdict.kind == "undecided"
    assert "a on m1, b on m2" in verdict.tie
    assert verdict.sources, "the operator has to choose from something"
    assert find_outvoted(survey_with_digests("a", "a", "a").compared) == ({}, "")


def test_verdict_reports_etcd_versions_with_known_bugs() -> None:
    verdict = decide(replace(survey(evidence.sound(1)), etcd_version="3.5.1"))
    assert "known-etcd-bugs" in evidence.finding_codes(verdict)


def test_tie_is_resolved_if_one_db_contradicts_its_wal() -> None:
    tied = survey_with_digests("a", "b")
    first = tied.members[0]
    assert isinstance(first.db, DbEvidence)
    altered = WalAlignment(kind="altered", index=90, why="revision 7 differs from the WAL")
    altered_member = replace(first, db=replace(first.db, footing=altered))
    verdict = decide(replace(tied, members=(altered_member, *tied.members[1:])))
    assert (verdict.kind, verdict.tie) == ("start as is", "")
    assert verdict.start is not None
    assert "m1" not in verdict.start.members


@pytest.mark.parametrize("last", [99, 100])
def test_a_plan_follows_a_remaining_member_if_a_removed_one_leads(last: int) -> None:
    sets = voters((0, (1, 2, 3)), (96, (2, 3)))
    removed = member(1, db(90, faults=1), log(1, 100, commit=98, sets=sets))
    remaining = member(2, db(90), log(2, last, commit=98, hole=95, sets=sets))
    assert ("m2", last) in [(plan.follows, plan.to_index) for plan in plan_merges([removed, remaining])]


def test_complete_files_of_a_removed_member_do_not_replace_a_plan() -> None:
    sets = voters((0, (1, 2, 3)), (96, (2, 3)))
    removed = member(1, db(90), log(1, 100, sets=sets))
    remaining = member(2, db(80), log(2, 100, hole=95, sets=sets))
    plans = [plan for plan in plan_merges([removed, remaining]) if plan.follows == "m2"]
    assert [(plan.base and plan.base.name, plan.to_index) for plan in plans] == [("m1", 100), ("m2", 100)]


@pytest.mark.parametrize(("fork", "filled"), [(99, True), (96, False), (92, False)])
def test_diverged_wal_fills_a_gap_only_if_the_two_agree_after_it(fork: int, filled: bool) -> None:
    members = [member(1, db(90), log(1, 100, hole=95)), member(2, db(80), log(2, 100))]
    plans = plan_merges(members, forks=[Fork(index=fork, term=2, groups=(("m1",), ("m2",)))])
    assert [spans(plan) for plan in plans] == [[("m1", 91, 94), ("m2", 95, 95), ("m1", 96, 100)]] * filled
