"""The verdict's rules, tested one at a time on synthetic evidence.

In these clusters, entry N writes revision N. By default, an intact member's db is at entry 90 and its WAL ends at entry
100.
"""

import dataclasses
import tracemalloc

import pytest

from requorum.survey.evidence.leftovers import CUT_OFF_LOG, LeftoverFile, LeftoverRun, Leftovers
from requorum.survey.evidence.model import (
    NOT_COMPARED,
    Comparison,
    DbEvidence,
    Fault,
    Fork,
    IndexRange,
    LogEvidence,
    MemberConfig,
    MemberEvidence,
    MemberValue,
    MergedWal,
    Peer,
    ProcessEvidence,
    ReplayResult,
    Survey,
    Unknown,
    WalAlignment,
    WalSlice,
)
from requorum.verdict import model
from requorum.verdict.cluster import force_new_cluster
from requorum.verdict.cluster.view import cluster_views
from requorum.verdict.decide import decide
from requorum.verdict.explain.text import cluster_name, loss_text
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.model import Loss, Source, Verdict
from tests.helpers.evidence import (
    CLUSTER,
    GONE,
    THREE,
    alive,
    db,
    fault,
    finding_codes,
    log,
    lost,
    member,
    peers,
    restored_alone,
    snapshot,
    sound,
    survey,
    voters,
)

FOREIGN = 0xBAD
INACCESSIBLE_SUMMARY = "2 of 3 members are serving and have a leader; m3 could not be inspected"
"""The whole summary, so that any added advice fails the test."""


def rebuild_source(verdict: Verdict) -> Source:
    """Assert that the verdict is a rebuild, and return its source."""
    assert verdict.kind == model.REBUILD, verdict.summary
    assert verdict.source is not None
    return verdict.source


def source_by_id(verdict: Verdict, name: str) -> Source:
    """Return the source with the given ID."""
    return next(source for source in verdict.sources if source.id == name)


def with_wal_gap(number: int, *, hole: int = 50, last: int = 100, at: int = 90) -> MemberEvidence:
    """Return a member with one damaged WAL entry, which prevents etcd from starting."""
    return member(number, db(at), log(number, last, hole=hole))


class TestStartAsIs:
    """Members start on their existing disks only if that cannot lose a write."""

    def test_all_intact_members_start_after_a_power_cut(self) -> None:
        verdict = decide(survey(sound(1), sound(2), sound(3, 98)))
        assert verdict.kind == model.START_AS_IS
        assert verdict.start is not None
        assert verdict.start.members == ("m1", "m2", "m3")
        assert verdict.start.left_behind == ()

    def test_single_member_starts_at_the_revision_that_its_wal_reaches(self) -> None:
        verdict = decide(survey(sound(1, of=(1,))))
        assert verdict.kind == model.START_AS_IS
        assert verdict.start is not None
        assert verdict.start.revision == 100

    def test_damaged_minority_is_left_out_with_a_reason(self) -> None:
        verdict = decide(survey(sound(1), with_wal_gap(2), sound(3)))
        assert verdict.start is not None
        assert verdict.start.members == ("m1", "m3")
        assert [left.member for left in verdict.start.left_behind] == ["m2"]
        assert (verdict.start.left_behind[0].code, verdict.start.left_behind[0].damaged) == ("wal-damaged", True)

    def test_damaged_majority_requires_a_rebuild(self) -> None:
        verdict = decide(survey(sound(1), with_wal_gap(2), with_wal_gap(3)))
        assert rebuild_source(verdict).loss.proven_none
        assert verdict.no_start_code == "no-quorum"

    def test_half_of_the_voters_is_not_a_quorum(self) -> None:
        four = (1, 2, 3, 4)
        verdict = decide(survey(sound(1, of=four), sound(2, of=four), lost(3, of=four), lost(4, of=four)))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "no-quorum"

    def test_learner_does_not_count_toward_quorum(self) -> None:
        sets = voters((0, (1, 2)), learners=(3,))
        members = [
            member(1, db(90), log(1, 100, sets=sets)),
            member(2, GONE, GONE),
            member(3, db(90), log(3, 100, sets=sets)),
        ]
        verdict = decide(survey(*members))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "no-quorum"
        assert "learner" in finding_codes(verdict, "m3")

    def test_possibly_uncommitted_membership_change_needs_a_quorum_of_both_voter_sets(self) -> None:
        sets = voters((0, (1, 2, 3)), (95, (1, 2, 3, 4, 5)))
        members = [member(n, db(90), log(n, 100, commit=94, sets=sets)) for n in (1, 2)]
        verdict = decide(survey(*members, lost(3)))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "no-quorum"

    def test_voter_set_replaced_before_the_lowest_commit_is_ignored(self) -> None:
        sets = voters((0, (1, 2, 3, 4, 5)), (50, (1, 2, 3)))
        members = [member(n, db(90), log(n, 100, commit=94, sets=sets)) for n in (1, 2)]
        verdict = decide(survey(*members, lost(3)))
        assert verdict.start is not None
        assert verdict.start.members == ("m1", "m2")

    def test_damaged_leader_with_newer_entries_requires_a_rebuild(self) -> None:
        """Starting the two intact members would discard the entries that only the leader has."""
        leader = member(1, db(90), log(1, 130, hole=40))
        verdict = decide(survey(leader, sound(2, 100), sound(3, 100)))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "newest-wal-unfit"
        assert rebuild_source(verdict).id == "m1: db + own log"
        assert rebuild_source(verdict).loss.at_most == 0

    def test_intact_leader_with_newer_entries_starts_first_with_one_follower(self) -> None:
        """If all three started together, the followers could elect one of themselves."""
        leader = member(1, db(90), log(1, 130, commit=100))
        verdict = decide(survey(leader, sound(2, 100), sound(3, 100)))
        assert verdict.start is not None
        assert "m1" in verdict.start.first
        assert len(verdict.start.first) == 2
        assert verdict.start.revision == 130

    def test_intact_majority_starts_if_the_third_disk_is_lost(self) -> None:
        """Without the leader's disk, there is no evidence that the two WALs lack entries."""
        verdict = decide(survey(lost(1), sound(2, 100), sound(3, 100)))
        assert verdict.start is not None
        assert verdict.start.members == ("m2", "m3")

    @pytest.mark.parametrize("case", ["term", "learner"])
    def test_most_up_to_date_wal_on_an_unfit_member_requires_a_rebuild(self, case: str) -> None:
        """A later term outranks a longer WAL, and a learner's WAL counts too."""
        if case == "term":
            third = member(3, db(90), log(3, 96, terms=[(1, 2), (95, 3)], hole=40))
            sets, commit = voters((0, (1, 2, 3))), 94
        else:
            sets = voters((0, (1, 2)), learners=(3,))
            third, commit = member(3, GONE, log(3, 104, commit=99, sets=sets)), 99
        members = [member(n, db(90), log(n, 100, commit=commit, sets=sets)) for n in (1, 2)]
        verdict = decide(survey(*members, third))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "newest-wal-unfit"

    @pytest.mark.parametrize("case", ["commit", "consistent index"])
    def test_commit_beyond_every_startable_wal_requires_a_rebuild(self, case: str) -> None:
        ahead = dataclasses.replace(db(120), footing=WalAlignment(kind="beyond", index=100, extra=20))
        third = member(3, db(90), log(3, 98, hole=40, commit=120)) if case == "commit" else member(3, ahead, GONE)
        verdict = decide(survey(sound(1), sound(2), third))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "commit-beyond-wals"

    @pytest.mark.parametrize("broken", [db(90, faults=1), db(90, gaps=(IndexRange(first=7, last=8),))])
    def test_member_with_a_damaged_or_incomplete_db_is_left_out(self, broken: DbEvidence) -> None:
        verdict = decide(survey(sound(1), sound(2), member(3, broken, log(3, 100))))
        assert verdict.start is not None
        assert [left.member for left in verdict.start.left_behind] == ["m3"]

    def test_db_ahead_of_its_wal_is_a_danger_and_never_starts(self) -> None:
        """etcd would skip new entries as already applied."""
        refusal = "it would swallow writes: the log ends at index 80, the db is at 90 already"
        bad = member(3, db(90), log(3, 80, refusals=(refusal,)))
        verdict = decide(survey(sound(1), sound(2), bad))
        assert verdict.start is not None
        assert "m3" not in verdict.start.members
        assert any(
            finding.level == "danger" and finding.code == "db-ahead-of-wal"
            for finding in verdict.findings
            if finding.subject == "m3"
        )

    def test_db_behind_its_consistent_index_is_rebuilt(self) -> None:
        """etcd 3.5.0 to 3.5.2 save the index separately from the data, so a db can lack entries marked as applied."""
        drifted = [member(n, db(90, applied=85), log(n, 100)) for n in (1, 2, 3)]
        verdict = decide(survey(*drifted))
        assert rebuild_source(verdict).kind == model.OWN_LOG
        assert (
            rebuild_source(verdict).from_index,
            rebuild_source(verdict).to_index,
            rebuild_source(verdict).revision,
        ) == (85, 100, 100)
        assert verdict.no_start_code == "no-member-fit"
        assert rebuild_source(verdict).loss.proven_none

    def test_newest_db_is_used_with_unknown_loss_if_no_wal_exists(self) -> None:
        verdict = decide(survey(*(member(n, db(90 + n), GONE) for n in (1, 2, 3))))
        assert rebuild_source(verdict).id == "m3: bare db"
        assert (rebuild_source(verdict).loss.unproven_code, rebuild_source(verdict).loss.unknown_code) == (
            "too-few-wals",
            "no-wal",
        )

    def test_copy_of_a_disk_does_not_count_toward_quorum(self) -> None:
        copy = dataclasses.replace(sound(1), name="copy of m1")
        verdict = decide(survey(sound(1), copy))
        assert verdict.kind == model.REBUILD
        assert rebuild_source(verdict).loss.unproven

    def test_minimum_revision_comes_from_the_most_up_to_date_wal(self) -> None:
        """That member starts first and is the only possible leader."""
        later = member(2, db(80), log(2, 91, terms=[(1, 2), (91, 3)]))
        verdict = decide(survey(member(1, db(80), log(1, 100, commit=80)), later, sound(3, 90, at=80)))
        assert verdict.start is not None
        assert verdict.start.revision == 91  # m2 is elected because its term is later, although its WAL is shorter
        lags = [member(n, db(80), log(n, last, commit=95)) for n, last in ((1, 100), (2, 97), (3, 95))]
        verdict = decide(survey(*lags))
        assert verdict.start is not None
        assert verdict.start.revision == 100
        assert set(verdict.start.first) == {"m1", "m2"}


class TestMembership:
    """Which disks belong to the cluster, and which voters are missing from the survey."""

    def test_disk_from_another_cluster_is_excluded(self) -> None:
        foreign = member(3, db(900, of=peers(7, 8, 9)), log(3, 900, cluster=FOREIGN, sets=voters((0, (3, 4, 5)))))
        verdict = decide(survey(sound(1), sound(2), foreign))
        assert verdict.cluster_id == CLUSTER
        assert verdict.start is not None
        assert verdict.start.members == ("m1", "m2")
        assert "other-cluster" in finding_codes(verdict, "m3")
        assert not any(source.member == "m3" for source in verdict.sources)

    def test_minority_cluster_with_more_data_is_undecided(self) -> None:
        """All members but one were restored from an old backup. Only the operator knows which data to keep."""
        before = member(3, db(900), log(3, 900, cluster=FOREIGN))
        verdict = decide(survey(sound(1), sound(2), before))
        assert (verdict.kind, verdict.rule) == (model.UNDECIDED, "A")
        assert verdict.rule_code == "minority-cluster-ahead"
        assert {source.member for source in verdict.sources} == {"m1", "m2", "m3"}
        assert not any(source.loss.known for source in verdict.sources)

    def test_data_only_on_a_removed_member_is_offered_but_not_chosen(self) -> None:
        removed = member(1, db(90), log(1, 96, commit=96, sets=voters((0, (1, 2, 3)), (96, (2, 3)))))
        verdict = decide(survey(removed))
        assert (verdict.kind, verdict.rule) == (model.UNDECIDED, "A")
        assert [source.id for source in verdict.sources] == ["m1: bare db"]
        assert not verdict.sources[0].loss.known

    def test_removed_member_is_a_source_if_its_db_matches_the_wal(self) -> None:
        """It has the only intact db, and the other members' WALs show which writes it lacks."""
        sets = voters((0, (1, 2, 3)), (96, (2, 3)))
        members = [member(n, db(90, of=peers(2, 3), faults=1), log(n, 100, commit=98, sets=sets)) for n in (2, 3)]
        removed = member(1, db(95), log(1, 96, commit=95))
        assert decide(survey(removed, *members)).rule == "A"
        assert isinstance(removed.db, DbEvidence)
        removed = dataclasses.replace(removed, db=dataclasses.replace(removed.db, of_its_log=True))
        verdict = decide(survey(removed, *members))
        assert verdict.kind == model.REBUILD
        assert [(source.id, source.loss.at_most) for source in verdict.sources] == [
            ("m1: db + own log", 4),
            ("m1: bare db", 5),
        ]
        assert verdict.sources[0].bump > 0

    def test_a_removed_member_is_not_started(self) -> None:
        sets = voters((0, (1, 2, 3)), (96, (2, 3)))
        members = [member(n, db(90, of=peers(2, 3)), log(n, 100, commit=98, sets=sets)) for n in (2, 3)]
        removed = member(1, db(90), log(1, 96, commit=95))
        verdict = decide(survey(removed, *members))
        assert not verdict.unsurveyed, "its disk was read"
        assert verdict.start is not None
        assert verdict.start.members == ("m2", "m3")
        assert "member-removed" in finding_codes(verdict, "m1")

    def test_members_unaware_of_a_removal_need_the_old_quorum(self) -> None:
        """Only m4 knows that m1's removal is committed, and m4 cannot start. m2 and m3 would need three votes of four."""
        every, left = (1, 2, 3, 4), (2, 3, 4)
        known = voters((90, left))  # m4 has no .snap file, so its voters come from its db
        members = [
            member(1, GONE, GONE, of=every),
            *(
                member(n, db(90, of=peers(*left)), log(n, last, commit=98, sets=voters((0, every), (99, left))))
                for n, last in ((2, 101), (3, 100))
            ),
            member(4, db(90, of=peers(*left)), log(4, 101, commit=99, sets=known, refusals=("entries are missing",))),
        ]
        verdict = decide(survey(*members))
        assert verdict.start is None
        assert verdict.kind == model.REBUILD

    def test_member_aware_of_its_own_removal_does_not_count_toward_quorum(self) -> None:
        """It would shut itself down."""
        known = log(1, 100, commit=100, sets=voters((0, THREE), (100, (2, 3))))
        members = [member(1, db(90), known), sound(3, 99), lost(2)]
        assert decide(survey(*members)).start is None

    def test_timeline_shared_with_a_removed_member_wins_over_a_forced_one(self) -> None:
        sets = voters((0, (1, 2, 3, 4)), (96, (2, 3, 4)))
        removed = member(1, db(90, of=peers(2, 3, 4)), log(1, 100, commit=96, sets=sets))
        members = [member(n, db(90, of=peers(2, 3, 4)), log(n, 100, commit=96, sets=sets)) for n in (2, 4)]
        alone = log(3, 100, terms=[(1, 2), (99, 3)], commit=99, sets=(*sets, *voters((97, (3, 4)), (98, (3,)))))
        alone = dataclasses.replace(alone, possible_writes=(IndexRange(first=1, last=96),))
        forced = member(3, db(90, of=peers(3)), alone)
        fork = Fork(index=97, term=2, groups=(("m1", "m2", "m4"), ("m3",)))
        verdict = decide(dataclasses.replace(survey(removed, members[0], forced, members[1]), forks=(fork,)))
        assert verdict.start is not None, verdict.summary
        assert verdict.start.members == ("m2", "m4")
        assert "member-removed" in finding_codes(verdict, "m1")
        assert "divergent-timeline" in finding_codes(verdict, "m3")

    @pytest.mark.parametrize("whole", [True, False])
    def test_removal_at_the_fork_point_of_a_forced_member_keeps_the_loss_proven(self, whole: bool) -> None:
        """There were four voters before the fork, so two complete WALs prove the loss.

        The members start as is only if they do not need the removed member.
        """
        sets = voters((0, (1, 2, 3, 4)), (96, (2, 3, 4)))
        removed_sets = sets if whole else sets[:1]
        removed = member(
            1, db(90, of=peers(2, 3, 4)), log(1, 100 if whole else 95, commit=95 + whole, sets=removed_sets)
        )
        members = [member(n, db(90, of=peers(2, 3, 4)), log(n, 100, commit=97, sets=sets)) for n in (2, 4)]
        alone = voters((0, (1, 2, 3, 4)), (96, (2, 3, 4)), (97, (3, 4)), (98, (3,)))
        forced_wal = log(3, 100, terms=[(1, 2), (99, 3)], commit=99, sets=alone)
        forced_wal = dataclasses.replace(forced_wal, possible_writes=(IndexRange(first=1, last=95),))
        forced = member(3, db(90, of=peers(3)), forced_wal)
        names = ("m1", "m2", "m4") if whole else ("m2", "m4")
        fork = Fork(index=96, term=2, groups=(names, ("m3",)))
        verdict = decide(dataclasses.replace(survey(removed, members[0], forced, members[1]), forks=(fork,)))
        assert (verdict.start is not None) == whole, verdict.summary
        assert verdict.basis is not None
        assert not verdict.basis.unproven

    def test_two_clusters_of_equal_size_are_undecided(self) -> None:
        sets = voters((0, (3, 4)))
        foreign = [member(n, db(90), log(n, 100, cluster=FOREIGN, sets=sets)) for n in (3, 4)]
        verdict = decide(survey(sound(1), sound(2), *foreign))
        assert verdict.kind == model.UNDECIDED
        assert verdict.rule_code == "clusters-equal"

    @pytest.mark.parametrize(("last", "ahead"), [(900, True), (50, False)])
    def test_a_tie_does_not_hide_a_smaller_cluster_that_is_ahead(self, last: int, ahead: bool) -> None:
        five = (1, 2, 3, 4, 5)
        disks = [(CLUSTER, 100), (CLUSTER, 100), (FOREIGN, 100), (FOREIGN, 100), (FOREIGN + 1, last)]
        members = [
            member(n, db(end - 10, of=peers(*five)), log(n, end, cluster=cluster, sets=voters((0, five))), of=five)
            for n, (cluster, end) in enumerate(disks, 1)
        ]
        verdict = decide(survey(*members))
        assert verdict.rule_code == "clusters-equal"
        assert ("m5's disk may have writes that they lack" in verdict.summary) == ahead
        assert any(source.revision == last and not source.last_resort for source in verdict.sources) == ahead

    @pytest.mark.parametrize("revision", [95, 110], ids=["lower", "higher"])
    def test_revision_does_not_decide_for_a_member_that_was_restored_alone(self, revision: int) -> None:
        restored = restored_alone(1, 80, revision, FOREIGN)
        stopped = decide(survey(restored, sound(2), sound(3)))
        assert stopped.rule_code == "minority-cluster-ahead"
        assert (stopped.sources[0].member, stopped.sources[-1].member) == ("m2", "m1")
        quorum = [dataclasses.replace(sound(n), live=alive(n)) for n in (2, 3)]
        live = dataclasses.replace(alive(71, leader=71, cluster=FOREIGN), revision=revision)
        serving = decide(survey(dataclasses.replace(restored, live=live), *quorum))
        assert (serving.rule_code, serving.outliers) == ("two-clusters-running", ())
        assert not any(source.loss.known for source in (*stopped.sources, *serving.sources))

    def test_accidental_one_member_clusters_do_not_outvote_a_real_member(self) -> None:
        impostors = [
            member(n, db(30), log(70 + n, 40, cluster=FOREIGN + n, sets=voters((0, (70 + n,))))) for n in (2, 3)
        ]
        verdict = decide(survey(sound(1), *impostors))
        assert verdict.cluster_id == CLUSTER
        assert rebuild_source(verdict).member == "m1"
        assert "other-cluster" in finding_codes(verdict, "m2")

    def test_writes_to_an_accidental_cluster_count_as_lost_unless_ruled_out(self) -> None:
        impostor = member(3, db(30), log(73, 40, cluster=FOREIGN, sets=voters((0, (73,))), near=38))
        verdict = decide(survey(sound(1), impostor, lost(2)))
        assert rebuild_source(verdict).member == "m1"
        assert (rebuild_source(verdict).loss.at_most, bool(rebuild_source(verdict).loss.unproven)) == (3, True)
        assert "m3 has writes that were made in another cluster" in " ".join(rebuild_source(verdict).loss.why)
        proven = decide(survey(sound(1), sound(2), impostor))
        assert proven.start is not None
        assert start_loss(proven.basis).at_most == 3, "a new cluster's operator may not know of these writes"
        old = [member(n, db(90), dataclasses.replace(log(n, 100), restored_at=None)) for n in (1, 2)]
        assert decide(survey(*old, impostor)).sources[0].loss.proven_none, (
            "the cluster has long run without these writes"
        )

    def test_later_writes_to_an_accidental_cluster_are_lost_but_do_not_block_the_start(self) -> None:
        member_db = dataclasses.replace(db(30), modified="2026-01-01 02:00:00 UTC")
        impostor = member(3, member_db, log(73, 40, cluster=FOREIGN, sets=voters((0, (73,))), near=38))
        verdict = decide(survey(sound(1), sound(2), impostor))
        assert verdict.start is not None
        assert (verdict.start.members, start_loss(verdict.basis).at_most) == (("m1", "m2"), 3)
        assert "lost: m3 has writes that were made in another cluster" in " ".join(verdict.proof)
        assert verdict.sources[0].loss.at_most == 3
        before = member(3, member_db, log(73, 40, cluster=FOREIGN, sets=voters((0, (71, 72, 73)))))
        assert start_loss(decide(survey(sound(1), sound(2), before)).basis).at_most == 40, "bootstrapped separately"
        same = tuple(MemberValue(member=f"m{number}", value="a") for number in (1, 3))
        rebuilt = Comparison.records(member_db.revision, same)
        evidence = dataclasses.replace(survey(sound(1), sound(2), before), compared=(rebuilt,))
        assert start_loss(decide(evidence).basis).at_most == 10, "rebuilt from m3's db, without the end of its WAL"

    def test_lone_one_member_cluster_is_undecided_if_three_members_are_expected(self) -> None:
        impostor = member(1, db(9), log(71, 9, cluster=FOREIGN, sets=voters((0, (71,)))))
        verdict = decide(survey(impostor, lost(2), lost(3)))
        assert verdict.kind == model.UNDECIDED
        assert verdict.rule_code == "lone-member"

    @pytest.mark.parametrize(
        ("token", "restored_at"), [("requorum-r1", 1), ("requorum-r1", None), ("requorum-r1", 0), ("other", 1)]
    )
    def test_one_member_cluster_is_expected_only_if_a_recovery_made_it(self, token, restored_at) -> None:
        config = dataclasses.replace(sound(1).config, token=token)
        wal = log(config.founder_id, 9, cluster=FOREIGN, sets=voters((0, (config.founder_id,))))
        alone = member(1, db(9), dataclasses.replace(wal, restored_at=restored_at))
        verdict = decide(survey(dataclasses.replace(alone, config=config), lost(2), lost(3)))
        assert (verdict.rule_code == "lone-member") == (token == "other" or restored_at == 0)

    @pytest.mark.parametrize("rebuilt", [FOREIGN, FOREIGN + 1])
    def test_record_of_a_run_shows_that_it_made_the_one_member_cluster(self, rebuilt) -> None:
        wal = dataclasses.replace(log(71, 9, cluster=FOREIGN, sets=voters((0, (71,)))), restored_at=1)
        run = LeftoverRun(run="r1", path="/w", cluster="c", state="finished", holds=(), rebuilt_cluster_id=rebuilt)
        left = Leftovers(runs=(run,))
        verdict = decide(survey(dataclasses.replace(member(1, db(9), wal), around=left), lost(2), lost(3)))
        assert (verdict.rule_code == "lone-member") == (rebuilt != FOREIGN)

    def test_disk_of_a_removed_member_is_excluded(self) -> None:
        sets = voters((0, (1, 2, 3)), (50, (1, 2)))
        members = [member(n, db(90), log(n, 100, sets=sets)) for n in (1, 2)]
        old = member(3, db(49), log(3, 49, commit=49, hole=20))
        verdict = decide(survey(*members, old))
        assert verdict.start is not None
        lowest = [member(n, db(90), log(n, 100, commit=60, sets=sets)) for n in (1, 2)]
        removed = member(3, db(55), log(3, 55, commit=55, sets=sets))
        verdict = decide(survey(*lowest, removed))
        assert "member-removed" in finding_codes(verdict, "m3")
        assert not any(source.member == "m3" for source in verdict.sources)

    def test_unsurveyed_voter_is_named_from_the_db(self) -> None:
        verdict = decide(survey(sound(1), sound(2)))
        assert verdict.unsurveyed == ("m3",)

    def test_host_with_a_lost_disk_is_identified_by_its_peer_url(self) -> None:
        assert decide(survey(sound(1), sound(2), lost(3))).unsurveyed == ()

    def test_host_with_a_lost_disk_is_identified_by_the_records_of_a_forced_out_member(self) -> None:
        sets = voters((0, THREE), (101, (1, 3)), (102, (1,)))
        forced = member(1, db(104, revision=100, of=peers(1)), log(1, 104, terms=[(1, 2), (103, 3)], sets=sets))
        members = [forced, lost(2), sound(3)]
        members = [dataclasses.replace(it, config=dataclasses.replace(it.config, initial_cluster="")) for it in members]
        assert decide(survey(*members)).unsurveyed == ()

    def test_removed_voter_is_not_asked_for_because_another_member_lags(self) -> None:
        before = (0, (1, 2, 3, 4))
        current = [member(n, db(90), log(n, 100, sets=voters(before, (80, (1, 2, 3))))) for n in (1, 2)]
        assert decide(survey(*current, sound(3, 70, at=60, of=before[1]))).unsurveyed == ()

    def test_member_forced_after_a_wal_repair_proves_nothing_alone(self) -> None:
        wal = dataclasses.replace(
            log(1, 100, hole=60), wal_dir="/d/member/wal/0000000000000000-0000000000000000.wal.broken"
        )
        verdict = decide(
            survey(member(1, dataclasses.replace(db(63, term=3, revision=59, of=peers(1)), removed=(2, 3)), wal))
        )
        assert len(verdict.unsurveyed) == 2
        assert not verdict.sources[0].loss.known

    def test_voter_with_a_possibly_uncommitted_removal_is_unsurveyed(self) -> None:
        sets = voters((0, (1, 2, 3)), (95, (1, 2)))
        members = [member(n, db(90), log(n, 100, commit=94, sets=sets), of=(1, 2)) for n in (1, 2)]
        assert decide(survey(*members)).unsurveyed == ("m3",)

    def test_wiped_initial_member_is_identified_by_its_urls_and_token(self) -> None:
        empty = lost(3)
        assert isinstance(empty.config, MemberConfig)
        initial_id = empty.config.founder_id
        sets = voters((0, (1, 2, initial_id)), (95, (1, 2)))
        members = [member(n, db(90), log(n, 100, commit=94, sets=sets), of=(1, 2)) for n in (1, 2)]
        assert decide(survey(*members)).unsurveyed == (f"{initial_id:x}",)
        assert decide(survey(*members, empty)).unsurveyed == ()

    def test_host_at_the_old_url_of_a_moved_member_does_not_account_for_it(self) -> None:
        empty = lost(4)
        assert isinstance(empty.config, MemberConfig)
        initial_id = empty.config.founder_id
        moved = Peer(id=initial_id, name="elsewhere", peer_urls=("http://10.0.0.99:2380",))
        members = []
        for n in (1, 2):
            voter = member(n, db(90), log(n, 100, commit=94, sets=voters((0, (1, 2, initial_id)))), of=(1, 2))
            assert isinstance(voter.db, DbEvidence)
            members.append(dataclasses.replace(voter, db=dataclasses.replace(voter.db, peers=(*voter.db.peers, moved))))
        assert decide(survey(*members, empty)).unsurveyed == ("elsewhere",)

    def test_member_without_a_wal_is_identified_from_its_db(self) -> None:
        verdict = decide(survey(sound(1), with_wal_gap(2), member(3, db(95), GONE)))
        assert verdict.unsurveyed == ()
        assert cluster_views(survey(member(3, db(95), GONE)))[0].voters == (1, 2, 3)


class TestLiveCluster:
    """A live cluster is never overwritten by a restore."""

    def test_all_members_serving_is_healthy(self) -> None:
        members = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2, 3)]
        assert decide(survey(*members)).kind == model.HEALTHY

    def test_damaged_member_is_replaced_if_a_quorum_is_serving(self) -> None:
        members = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
        verdict = decide(survey(*members, with_wal_gap(3)))
        assert verdict.kind == model.REPLACE_MEMBERS
        assert "m3" in verdict.summary

    def test_responding_members_without_a_leader_are_not_a_quorum(self) -> None:
        members = [dataclasses.replace(sound(n), live=alive(n, leader=0)) for n in (1, 2, 3)]
        assert decide(survey(*members)).kind == model.START_AS_IS

    def test_minority_that_reports_a_leader_is_undecided(self) -> None:
        verdict = decide(survey(dataclasses.replace(sound(1), live=alive(1)), with_wal_gap(2), with_wal_gap(3)))
        assert verdict.kind == model.UNDECIDED
        assert verdict.rule == "F"

    def test_live_one_member_cluster_is_not_the_quorum_of_three(self) -> None:
        impostor = member(
            1, db(9), log(71, 9, cluster=FOREIGN, sets=voters((0, (71,)))), live=alive(71, leader=71, cluster=FOREIGN)
        )
        assert decide(survey(impostor, lost(2), lost(3))).kind == model.UNDECIDED

    def test_live_accidental_clusters_are_not_discarded_automatically(self) -> None:
        impostors = [
            member(
                n,
                db(9),
                log(70 + n, 9, cluster=FOREIGN + n, sets=voters((0, (70 + n,)))),
                live=alive(70 + n, leader=70 + n, cluster=FOREIGN + n),
            )
            for n in (2, 3)
        ]
        verdict = decide(survey(sound(1), *impostors))
        assert (verdict.rule, verdict.sources[0].member) == ("B", "m1")
        assert verdict.rule_code == "other-cluster-running"
        verdict = decide(survey(sound(1), sound(2), impostors[1]))
        assert verdict.rule == "B", "m1 and m2 must not start while clients write to m3"

    def test_second_live_cluster_next_to_a_quorum_must_be_stopped(self) -> None:
        """Clients may write to either cluster."""
        members = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
        impostor = member(
            3, db(9), log(73, 9, cluster=FOREIGN, sets=voters((0, (73,)))), live=alive(73, leader=73, cluster=FOREIGN)
        )
        verdict = decide(survey(*members, impostor))
        assert (verdict.rule, verdict.rule_code) == ("C", "two-clusters-running")
        assert verdict.outliers == ("m3",), "the quorum must keep running"

    @pytest.mark.parametrize(("quorum", "seen"), [((1,), 0), ((1, 2), 5000)])
    def test_second_cluster_is_no_outlier_unless_the_others_suffice(self, quorum: tuple[int, ...], seen: int) -> None:
        members = [dataclasses.replace(sound(n), live=alive(n)) if n in quorum else sound(n) for n in (1, 2)]
        impostor = member(
            3, db(9), log(73, 9, cluster=FOREIGN, sets=voters((0, (73,)))), live=alive(73, leader=73, cluster=FOREIGN)
        )
        verdict = decide(dataclasses.replace(survey(*members, impostor), seen_revision=seen))
        assert (verdict.rule_code, verdict.outliers) == ("two-clusters-running", ())

    def test_intact_member_is_not_replaced_if_a_quorum_is_serving(self) -> None:
        members = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
        verdict = decide(survey(*members, sound(3, 95)))
        assert "m3 is stopped, but its disk is intact" in verdict.summary
        assert verdict.startable == ("m3",)
        running = ProcessEvidence(pids=(7,), commands=(), ports=(), locked=True)
        verdict = decide(survey(*members, dataclasses.replace(sound(3, 95), process=running)))
        assert "m3 is running but has no leader" in verdict.summary
        assert verdict.startable == ()

    def test_removed_member_needs_no_action_if_a_quorum_is_serving(self) -> None:
        sets, two = voters((0, THREE), (80, (1, 2))), peers(1, 2)
        members = [
            dataclasses.replace(
                member(n, db(95, of=two), log(n, 100, sets=sets)), live=dataclasses.replace(alive(n), members=two)
            )
            for n in (1, 2)
        ]
        verdict = decide(survey(*members, member(3, db(70), log(3, 80))))
        assert verdict.summary.endswith("m3 was removed from the cluster"), verdict.summary


class TestLoss:
    """The number of writes that a source loses, which is exact, an upper bound, unproven or unknown."""

    def test_majority_of_complete_wals_proves_zero_loss(self) -> None:
        loss = rebuild_source(decide(survey(with_wal_gap(1), with_wal_gap(2), lost(3)))).loss
        assert loss.proven_none
        assert loss.exact
        assert loss_text(loss) == "no write lost since this cluster was created at revision 1"

    def test_db_alone_loses_exactly_the_unapplied_writes(self) -> None:
        loss = source_by_id(decide(survey(with_wal_gap(1), with_wal_gap(2), lost(3))), "m1: bare db").loss
        assert (loss.at_most, loss.exact, loss.unproven) == (10, True, "")
        assert loss_text(loss) == "10 writes lost"

    def test_loss_after_an_unreadable_entry_is_an_upper_bound(self) -> None:
        verdict = decide(survey(*(with_wal_gap(n, hole=95) for n in (1, 2, 3))))
        loss = rebuild_source(verdict).loss
        assert rebuild_source(verdict).revision == 94
        assert (loss.at_most, loss.exact, loss.unproven) == (6, False, "")
        assert len(loss.why) == 2
        assert "cannot be read from any disk, it is assumed to be one lost write (1 in total)" in loss.why[0]
        assert loss_text(loss) == "at most 6 writes lost"

    def test_damaged_last_entry_counts_as_lost_if_committed(self) -> None:
        wal = log(1, 99, commit=100, sets=voters((0, (1,))), refusals=("entry 100 is damaged",))
        wal = dataclasses.replace(wal, unreadable=(IndexRange(first=100, last=100),))
        loss = rebuild_source(decide(survey(member(1, db(90, of=peers(1)), wal, of=(1,))))).loss
        assert loss.at_most == 1
        assert not loss.proven_none

    @pytest.mark.parametrize(("last", "at", "commit"), [(80, 90, 80), (95, 90, 97)])
    def test_wal_that_ends_before_its_db_or_commit_leaves_the_loss_unproven(
        self, last: int, at: int, commit: int
    ) -> None:
        wal = log(1, last, commit=commit, sets=voters((0, (1,))), refusals=("it would swallow writes",))
        verdict = decide(survey(member(1, db(at, of=peers(1)), wal, of=(1,))))
        loss = rebuild_source(verdict).loss
        assert not loss.proven_none
        assert loss.unproven_code == "too-few-wals"
        assert verdict.basis is not None
        assert not verdict.basis.witnesses[0].to_end

    def test_commit_beyond_every_wal_makes_the_loss_unknown(self) -> None:
        members = [member(n, db(90), log(n, 98, commit=100, hole=50)) for n in (1, 2)]
        loss = rebuild_source(decide(survey(*members, lost(3)))).loss
        assert not loss.known
        assert loss.unknown_code == "commit-beyond-wals"

    def test_entry_that_is_intact_in_another_wal_is_not_lost(self) -> None:
        verdict = decide(survey(with_wal_gap(1, hole=95), member(2, db(90), log(2, 100, hole=50)), lost(3)))
        assert rebuild_source(verdict).id == "m2: db + own log"
        assert rebuild_source(verdict).loss.proven_none

    def test_inexact_replay_gives_an_upper_bound(self) -> None:
        doubts = ("authentication is enabled",)
        verdict = decide(survey(*(member(n, db(90), log(n, 100, hole=50), doubts=doubts) for n in (1, 2, 3))))
        assert not rebuild_source(verdict).revision_exact
        assert not rebuild_source(verdict).loss.exact
        assert rebuild_source(verdict).loss.why

    def test_minority_of_wals_leaves_the_loss_unproven(self) -> None:
        loss = rebuild_source(decide(survey(sound(1), lost(2), lost(3)))).loss
        assert loss.at_most == 0
        assert not loss.proven_none
        assert loss.unproven_code == "too-few-wals"
        assert "(unproven)" in loss_text(loss)

    @pytest.mark.parametrize(("end", "proven"), [("clean", True), ("torn", True), ("cut", False), ("broken", False)])
    def test_only_wals_with_a_clean_or_torn_end_count_toward_the_proof(self, end: str, proven: bool) -> None:
        verdict = decide(survey(*(member(n, db(90), log(n, 100, hole=50, end=end)) for n in (1, 2)), lost(3)))
        assert bool(rebuild_source(verdict).loss.unproven) is not proven

    def test_learner_wal_does_not_count_toward_the_proof(self) -> None:
        sets = voters((0, (1, 2, 4)), learners=(3,))
        members = [member(1, db(90), log(1, 100, sets=sets)), member(3, db(90), log(3, 100, sets=sets))]
        assert rebuild_source(decide(survey(*members, lost(2), lost(4)))).loss.unproven_code == "too-few-wals"

    def test_half_of_an_even_number_of_voters_proves_the_loss(self) -> None:
        """Every quorum overlaps any half of the voters."""
        for count in (2, 4):
            sets = voters((0, tuple(range(1, count + 1))))
            read = [member(n, db(90), log(n, 100, sets=sets)) for n in range(1, count // 2 + 1)]
            left = [lost(n) for n in range(count // 2 + 1, count + 1)]
            assert rebuild_source(decide(survey(*read, *left))).loss.proven_none
            assert count == 2 or not rebuild_source(decide(survey(read[0], lost(2), *left))).loss.proven_none

    def test_loss_is_unknown_if_only_a_snapshot_remains(self) -> None:
        verdict = decide(survey(lost(1), lost(2), lost(3), snapshots=[snapshot(60)]))
        assert rebuild_source(verdict).kind == model.SNAPSHOT
        assert not rebuild_source(verdict).loss.known
        assert "unknown number of writes lost" in loss_text(rebuild_source(verdict).loss)

    def test_older_snapshot_ranks_below_the_disks(self) -> None:
        verdict = decide(survey(with_wal_gap(1), with_wal_gap(2), lost(3), snapshots=[snapshot(60)]))
        assert rebuild_source(verdict).kind == model.OWN_LOG
        assert source_by_id(verdict, "snapshot /backup.db").loss.at_most == 40

    def test_snapshot_from_another_cluster_is_refused(self) -> None:
        verdict = decide(survey(lost(1), lost(2), lost(3), snapshots=[snapshot(60, of=peers(7, 8, 9))]))
        assert verdict.kind == model.NOTHING
        assert "snapshot-other-cluster" in finding_codes(verdict, "/backup.db")

    def test_nothing_to_recover_without_disks_or_snapshots(self) -> None:
        assert decide(survey(lost(1), lost(2), lost(3))).kind == model.NOTHING
        assert decide(survey()).kind == model.NOTHING

    def test_longer_wal_of_a_deposed_leader_loses_the_later_term(self) -> None:
        old_leader = member(1, db(90), log(1, 105, hole=50, commit=90))
        later = [(1, 2), (96, 3)]
        new_leader = member(2, db(90, faults=1), log(2, 100, terms=later, hole=50))
        verdict = decide(survey(old_leader, new_leader, lost(3)))
        loss = source_by_id(verdict, "m1: db + own log").loss
        assert loss.at_most >= 5
        assert not loss.proven_none

    def test_overwritten_entries_of_a_deposed_leader_are_not_a_loss(self) -> None:
        """They were never acknowledged."""
        old_leader = member(1, db(90), log(1, 105, hole=50, commit=90))
        new_leader = member(2, db(90), log(2, 100, terms=[(1, 2), (96, 3)], hole=50))
        verdict = decide(survey(old_leader, new_leader, lost(3)))
        assert rebuild_source(verdict).id == "m2: db + own log"
        assert rebuild_source(verdict).loss.proven_none
        assert rebuild_source(verdict).loss.exact

    def test_entries_wrongly_marked_as_applied_are_lost_if_the_wal_is_damaged(self) -> None:
        drifted = [member(n, db(90, applied=85), log(n, 90, hole=86)) for n in (1, 2, 3)]
        loss = rebuild_source(decide(survey(*drifted))).loss
        assert loss.at_most == 5
        assert not loss.proven_none

    def test_memory_use_does_not_grow_with_the_index(self) -> None:
        """Real clusters reach hundreds of millions of entries."""
        members = [member(n, db(10, faults=1), log(n, 300_000, hole=50)) for n in (1, 2, 3)]
        tracemalloc.start()
        try:
            verdict = decide(survey(*members, snapshots=[snapshot(60)]))
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert rebuild_source(verdict).kind == model.SNAPSHOT
        assert peak < 4 << 20


class TestBump:
    """The revision bump ensures that no revision is ever reused."""

    def test_no_bump_for_a_proven_zero_loss(self) -> None:
        assert rebuild_source(decide(survey(with_wal_gap(1), with_wal_gap(2), with_wal_gap(3)))).bump == 0

    def test_minimum_bump_is_one_million(self) -> None:
        assert rebuild_source(decide(survey(*(with_wal_gap(n, hole=95) for n in (1, 2, 3))))).bump == 1_000_000

    def test_bump_grows_with_the_highest_index(self) -> None:
        """The bump is 1.2 times the number of entries between the source and the highest index on any disk."""
        members = [with_wal_gap(n, hole=95, last=3_000_090) for n in (1, 2, 3)]
        assert rebuild_source(decide(survey(*members))).bump == 3_600_000

    @pytest.mark.parametrize("third", [lost(3), member(3, db(90), GONE)])
    def test_bump_is_one_billion_if_a_voter_has_no_wal(self, third: MemberEvidence) -> None:
        """That voter may have issued any number of later revisions."""
        assert (
            rebuild_source(decide(survey(with_wal_gap(1, hole=95), with_wal_gap(2, hole=95), third))).bump
            == 1_000_000_000
        )

    def test_bump_is_one_billion_if_only_a_snapshot_remains(self) -> None:
        verdict = decide(survey(lost(1), lost(2), lost(3), snapshots=[snapshot(60)]))
        assert rebuild_source(verdict).bump == 1_000_000_000

    def test_unproven_zero_loss_is_bumped(self) -> None:
        assert rebuild_source(decide(survey(sound(1), lost(2), lost(3)))).bump == 1_000_000_000


class TestRefusal:
    """Refusals that apply even if the disks are intact."""

    def test_different_minor_version_is_refused_unless_a_start_upgrades_it(self) -> None:
        newer = [member(n, db(90, version="3.6.0"), log(n, 100)) for n in (1, 2, 3)]
        assert decide(survey(*newer)).refusal_code == "version-mismatch"
        members = [member(n, db(90, version="3.4.0"), log(n, 100)) for n in (1, 2, 3)]
        assert decide(survey(*members)).refusal == ""
        assert decide(survey(*members)).rebuild_refusal_code == "version-mismatch"
        assert decide(dataclasses.replace(survey(*members), etcd_version="")).refusal == ""

    def test_new_dbs_do_not_outvote_the_only_one_with_data(self) -> None:
        new = [member(number, db(0, revision=1, version=""), GONE) for number in (2, 3)]
        assert "db-contradicted" not in finding_codes(decide(survey(sound(1), *new)), "m1")

    def test_placeholder_cluster_version_is_ignored(self) -> None:
        """etcd records version 3.0.0 in a cluster's first seconds, until the members agree on a version."""
        young = dataclasses.replace(db(90), cluster_version="3.0.0")
        assert decide(survey(*(member(n, young, log(n, 100)) for n in (1, 2, 3)))).refusal == ""


class TestName:
    """The cluster name that the operator types to confirm."""

    @pytest.mark.parametrize(
        ("name", "number", "full"),
        [
            ("demo", CLUSTER, "demo-c0ffee00"),
            ("", CLUSTER, "c0ffee00"),
            ("demo", 0, "demo-00000000"),
            ("a", 1, "a-00000000"),
        ],
    )
    def test_name_ends_with_eight_digits_of_the_cluster_id(self, name: str, number: int, full: str) -> None:
        assert cluster_name(name, number) == full


def test_verdict_of_a_quick_survey_is_only_probable() -> None:
    quick = dataclasses.replace(survey(sound(1), sound(2), sound(3)), verified=False)
    assert decide(quick).probable
    assert not decide(survey(sound(1), sound(2), sound(3))).probable


def test_order_of_members_does_not_matter() -> None:

    def answer(evidence: Survey) -> tuple[str, str, Loss, int]:
        verdict = decide(evidence)
        return verdict.kind, rebuild_source(verdict).id, rebuild_source(verdict).loss, rebuild_source(verdict).bump

    members = (with_wal_gap(1, hole=95), member(2, db(92), log(2, 98, hole=50)), lost(3))
    assert answer(survey(*members)) == answer(survey(*reversed(members)))


def test_evidence_builders_produce_consistent_evidence() -> None:
    damaged = with_wal_gap(1, hole=95)
    assert isinstance(damaged.log, LogEvidence)
    assert [(run.first, run.last) for run in damaged.log.runs] == [(1, 94), (96, 100)]
    assert isinstance(damaged.tail, ReplayResult)
    assert (damaged.tail.from_index, damaged.tail.to_index, damaged.tail.revision) == (90, 94, 94)
    assert isinstance(lost(1).tail, Unknown)


def test_healthy_summary_names_a_voter_that_was_not_surveyed() -> None:
    verdict = decide(survey(*(dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2))))
    assert verdict.summary == "all 2 listed members are serving and have a leader; not surveyed: m3"


class TestEarlierIncarnation:
    """A snapshot from before the same members were re-bootstrapped."""

    @staticmethod
    def evidence(*, found: bool) -> Survey:
        """Return three new disks and an old snapshot with different records and a much higher revision."""
        saved = dataclasses.replace(snapshot(350, peers(1, 2, 3)), found=found)
        differ = Comparison.records(
            90,
            (MemberValue(member="m1", value="1f"), MemberValue(member=saved.name, value="2a")),
        )
        return dataclasses.replace(survey(sound(1), sound(2), sound(3), snapshots=[saved]), compared=(differ,))

    def test_snapshot_given_by_the_operator_makes_the_verdict_undecided(self) -> None:
        verdict = decide(self.evidence(found=False))
        assert (verdict.rule, verdict.kind) == ("H", model.UNDECIDED)
        assert verdict.rule_code == "given-snapshot-unverified"
        assert source_by_id(verdict, "snapshot /backup.db").last_resort

    def test_leftover_snapshot_is_a_danger_but_does_not_block_the_start(self) -> None:
        verdict = decide(self.evidence(found=True))
        assert verdict.kind == model.START_AS_IS
        assert any(
            finding.code == "snapshot-other-incarnation" for finding in verdict.findings if finding.level == "danger"
        )

    @pytest.mark.parametrize(("days", "kind"), [(1, model.UNDECIDED), (30, model.START_AS_IS)])
    def test_leftover_snapshot_must_be_decided_on_after_a_recent_bootstrap(self, days: int, kind: str) -> None:
        evidence, around = self.evidence(found=True), Leftovers(created=1e9)
        members = [dataclasses.replace(member, around=around, clock=1e9 + days * 86400) for member in evidence.members]
        assert decide(dataclasses.replace(evidence, members=tuple(members))).kind == kind


class TestInaccessibleMember:
    """A member that could not be inspected is not assumed to be empty or stopped."""

    @pytest.mark.parametrize("case", ["unreachable", "permission"])
    def test_replacement_is_not_advised(self, case: str) -> None:
        serving = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
        third = lost(3)
        if case == "unreachable":
            third = dataclasses.replace(third, reachable=False)
        else:
            denied = Unknown(code="denied", unknown="/var/lib/m3/member/snap/db: Permission denied")
            third = dataclasses.replace(third, db=denied, log=denied)
        verdict = decide(survey(*serving, third))
        assert verdict.kind == model.REPLACE_MEMBERS
        assert verdict.summary == INACCESSIBLE_SUMMARY


def test_deposed_leader_of_an_intermediate_term_does_not_block_the_start() -> None:
    """m2 led term 2 and replicated nothing. m1 was then validly elected in term 3 with a WAL from term 1."""
    first = member(1, db(90), log(1, 97, terms=[(1, 1), (97, 3)], commit=91))
    second = member(2, db(90, term=1), log(2, 96, terms=[(1, 1), (92, 2)], commit=91))
    third = member(3, db(90, term=1), log(3, 91, terms=[(1, 1)], commit=91))
    first = dataclasses.replace(first, db=db(90, term=1))
    verdict = decide(survey(first, second, third))
    assert (verdict.rule, verdict.kind) == ("I", model.START_AS_IS), verdict.summary


def restored(original: MemberEvidence, at: int) -> MemberEvidence:
    """Return the member with a WAL that a restore created at entry ``at``. 0 means that it started empty."""
    assert isinstance(original.log, LogEvidence)
    return dataclasses.replace(original, log=dataclasses.replace(original.log, restored_at=at))


def test_individually_restored_member_does_not_start() -> None:
    """A restore with the cluster's token keeps the IDs, so etcd would replay the others' entries onto the snapshot."""
    others = [restored(sound(n), 0) for n in (2, 3)]
    restored_member = restored(member(1, db(3, revision=95), log(1, 3, commit=3)), 3)
    verdict = decide(survey(restored_member, *others))
    assert verdict.start is not None
    assert verdict.start.members == ("m2", "m3")
    assert "wal-recreated" in finding_codes(verdict, "m1")
    alone = decide(survey(restored_member, others[0], lost(3)))
    assert alone.basis is not None
    assert alone.basis.read == 1  # the restored WAL cannot prove which writes were acknowledged earlier
    assert not alone.sources[0].loss.known
    assert decide(survey(*(restored(sound(n), 3) for n in (1, 2, 3)))).kind == model.START_AS_IS


@pytest.mark.parametrize("revision", [95, 190])
def test_individually_restored_member_that_rejoined_makes_the_loss_unknown(revision: int) -> None:
    """It applied the same entries to different data, whether or not its db was saved since. The other members start."""
    others = [restored(sound(n), 0) for n in (2, 3)]
    restored_member = restored(
        member(1, db(3 if revision == 95 else 100, revision=revision), log(1, 100, commit=99)), 3
    )
    verdict = decide(survey(restored_member, *others))
    assert verdict.start is not None, verdict.summary
    assert verdict.start.members == ("m2", "m3")
    assert start_loss(verdict.basis).unknown_code == "restored-member-joined"
    assert not any(source.loss.known for source in verdict.sources)


@pytest.mark.parametrize(("joined", "reached"), [(False, 6), (True, 6), (True, 80)])
def test_backup_restored_on_only_one_member_is_undecided(joined: bool, reached: int) -> None:
    """The other members started empty and form a majority, but only the restored member has the old data."""
    last = reached + 6 if joined else 3
    first = restored(member(1, db(last, revision=57 + last), log(1, last, commit=last)), 3)
    others = [restored(member(n, db(reached + 6, revision=reached), log(n, reached + 6)), 0) for n in (2, 3)]
    values = (
        MemberValue(member="m1", value="a"),
        MemberValue(member="m2", value="b"),
        MemberValue(member="m3", value="b"),
    )
    other = Comparison.records(min(60, reached), values)
    verdict = decide(dataclasses.replace(survey(first, *others), compared=(other,)))
    assert (verdict.rule, verdict.kind) == ("H", model.UNDECIDED), verdict.summary
    assert {source.member for source in verdict.sources} == {"m1", "m2", "m3"}
    assert not any(source.loss.known for source in verdict.sources)
    assert verdict.rule_code == "restored-on-one-member"


def test_live_forced_one_member_cluster_is_undecided() -> None:
    """Replacing the other members would discard their data."""
    only_m1 = peers(1)
    forced = member(1, db(104, of=only_m1), log(1, 104, sets=voters((101, (1,)))))
    forced = dataclasses.replace(
        forced, live=dataclasses.replace(alive(1), raft_index=104, revision=104, members=only_m1)
    )
    fork = Fork(index=100, term=2, groups=(("m1",), ("m2",)))
    verdict = decide(dataclasses.replace(survey(forced, sound(2), lost(3)), forks=(fork,)))
    assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED), verdict.summary
    assert verdict.rule_code == "live-cluster-forced"


def test_other_timelines_are_offered_if_the_longest_has_no_db() -> None:
    """After --force-new-cluster, m1's new entries were appended to learner m4's old ones.

    That gives m4 a timeline of its own, for which there is no usable db.
    """
    later = [(1, 2), (98, 4)]
    first = member(1, db(97, revision=95), log(1, 100, terms=later, sets=voters((0, THREE), (96, (1, 3)), (97, (1,)))))
    third = member(3, db(90, revision=90), log(3, 96, commit=95))
    fourth = member(4, lost(4).db, log(4, 100, terms=later, sets=voters((0, THREE), (97, (1, 2)), learners=(4,))))
    fork = Fork(index=96, term=2, groups=(("m1",), ("m3", "m4")))
    for members in ((first, lost(2), third, fourth), (fourth, first, third)):
        verdict = decide(dataclasses.replace(survey(*members), forks=(fork,)))
        assert verdict.kind == model.UNDECIDED, (verdict.rule, verdict.summary)
        assert {source.member for source in verdict.sources} == {"m1", "m3"}, verdict.summary


def test_loss_of_a_forced_timeline_is_proven_only_by_both_other_members() -> None:
    """After the fork point they have only a new leader's empty entry, so nothing else was acknowledged."""
    sets = voters((0, THREE), (100, (1, 3)), (101, (3,)))
    wal = log(3, 104, terms=[(1, 2), (102, 4)], sets=sets, commit=104)
    wal = dataclasses.replace(wal, possible_writes=(IndexRange(first=1, last=99),))
    forced = member(3, db(99, revision=98), wal)
    others = []
    for number in (1, 2):
        quiet = log(number, 100, terms=[(1, 2)], commit=99)
        quiet = dataclasses.replace(quiet, possible_writes=(IndexRange(first=1, last=99),))
        others.append(member(number, db(99, revision=98), quiet))
    fork = Fork(index=100, term=2, groups=(("m1", "m2"), ("m3",)))
    verdict = decide(dataclasses.replace(survey(*others, forced), forks=(fork,)))
    assert not verdict.sources[0].loss.unproven, (verdict.summary, verdict.proof)
    alone = decide(dataclasses.replace(survey(others[0], lost(2), forced), forks=(fork,)))
    assert alone.kind == model.UNDECIDED or all(source.loss.unproven for source in alone.sources)


def forced_member(number: int, *, after: int = 2) -> MemberEvidence:
    """Return a member that was started with --force-new-cluster.

    Entries 101 and 102 remove the other two members, and ``after`` entries follow in a later term.
    """
    sets = voters((0, THREE), (101, tuple(sorted({number, 3 if number != 3 else 2}))), (102, (number,)))
    forced = log(number, 102 + after, terms=[(1, 2), (103, 3)] if after else [(1, 2)], sets=sets)
    return member(number, db(102 + after, revision=100, of=peers(number)), forced)


def test_forced_member_without_a_fork_needs_both_other_wals_for_a_proof() -> None:
    """The other two members may have acknowledged entries that --force-new-cluster discarded."""
    alone = forced_member(1)
    intact = [sound(2), sound(3)]
    verdict = decide(survey(alone, *intact))
    assert not verdict.sources[0].loss.unproven, "neither WAL has later entries"
    for others in ([intact[0], lost(3)], [lost(2), lost(3)]):
        verdict = decide(survey(alone, *others))
        assert all(source.loss.unproven_code == "forced-member" for source in verdict.sources)
        assert verdict.basis.unproven_code == "forced-member"
        live = dataclasses.replace(alive(1), raft_index=104, revision=100, members=peers(1))
        serving = dataclasses.replace(alone, live=live)
        verdict = decide(survey(serving, *others))
        assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED), verdict.summary
        assert verdict.rule_code == "live-cluster-forced"


def test_unexplained_one_member_cluster_is_treated_as_forced() -> None:
    """Its WAL starts after the others left, and m2 still considers itself a member."""
    wal = dataclasses.replace(log(1, 300, first=201, sets=voters((200, (1,)))), reads_from=200)
    alone = member(1, db(300, revision=290, of=peers(1)), wal)
    verdict = decide(survey(alone, sound(2), lost(3)))
    m1_sources = [source for source in verdict.sources if source.member == "m1"]
    assert m1_sources
    assert all(source.loss.unproven_code == "forced-member" for source in m1_sources)
    serving = dataclasses.replace(alive(1), raft_index=300, revision=290, members=peers(1))
    verdict = decide(survey(dataclasses.replace(alone, live=serving), sound(2), lost(3)))
    assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED), verdict.summary
    by_itself = decide(survey(alone))
    assert not any(source.loss.unproven_code == "forced-member" for source in by_itself.sources)


def test_wiped_member_cannot_prove_what_a_forced_member_discarded() -> None:
    """m3 rejoined under its old ID with an empty disk, so its earlier entries are unknown."""
    second, third = sound(2), sound(3)
    assert isinstance(second.log, LogEvidence)
    assert isinstance(third.log, LogEvidence)
    second = dataclasses.replace(second, log=dataclasses.replace(second.log, founders=THREE))
    wiped = dataclasses.replace(third, log=dataclasses.replace(third.log, born_term=2))
    assert not decide(survey(forced_member(1), second, third)).sources[0].loss.unproven
    doubted = decide(survey(forced_member(1), second, wiped)).sources
    assert all(source.loss.unproven_code == "forced-member" for source in doubted)


def test_normal_removals_are_not_mistaken_for_force_new_cluster() -> None:
    """Other entries follow in the same term, between the removals or after the last one."""
    for sets in (voters((0, THREE), (90, (1, 2)), (102, (1,))), voters((0, THREE), (101, (1, 2)), (102, (1,)))):
        same_term = log(1, 104, sets=sets)
        verdict = decide(survey(member(1, db(104, of=peers(1)), same_term), sound(2), lost(3)))
        assert not any(source.loss.unproven_code == "forced-member" for source in verdict.sources)


@pytest.mark.parametrize("other", [4, 3])
def test_leader_without_a_possible_quorum_reveals_a_rolled_back_disk(other: int) -> None:
    """m3 was elected in term 4 with a WAL from term 2.

    That is impossible if both m1 and m2 had entries of term 3. If only m1 had them, m2 could have voted for m3.
    """
    deposed, elected = [(1, 1), (51, 3)], [(1, 1), (51, 2), (81, 4)]
    third = member(3, db(50, term=1), log(3, 100, terms=elected, commit=50))
    first = member(1, db(50, term=1), log(1, 53, terms=deposed, commit=50))
    second_end = (53, deposed) if other == 3 else (100, elected)
    second = member(2, db(50, term=1), log(2, second_end[0], terms=second_end[1], commit=50))
    verdict = decide(survey(first, second, third))
    doubted = "disk-rolled-back" in finding_codes(verdict)
    assert doubted == (other == 3)
    assert all(bool(source.loss.unproven) == (other == 3) for source in verdict.sources)


@pytest.mark.parametrize(("last", "unproven"), [(60, True), (100, False)])
def test_lagging_member_may_be_rolled_back_if_another_was_restored(last: int, unproven: bool) -> None:
    """A majority once had the committed entries, and nothing shows whether m2 was part of it."""
    alone = voters((0, (71, 72, 73)))
    restored = member(1, db(9, revision=50), log(71, 9, cluster=FOREIGN, sets=alone), of=THREE)
    evidence = survey(restored, member(2, db(50), log(2, last, commit=50)), member(3, db(90), log(3, 100, commit=99)))
    verdict = decide(evidence)
    assert ("disk-rolled-back" in finding_codes(verdict, "m2")) == unproven
    assert verdict.kind == ("rebuild" if unproven else "start as is")
    assert bool(verdict.sources[0].loss.unproven) == bool(unproven)


def test_record_that_a_forced_start_cut_from_the_wal_is_no_flipped_bit():
    altered = WalAlignment(kind="altered", index=100, why="revision 90 matches no WAL entry")
    wal = dataclasses.replace(log(1, 100, sets=voters((0, (1,)))), overwritten_writes=(90,))
    only = member(1, dataclasses.replace(db(100, revision=101), footing=altered), wal, of=(1,))
    tail = ReplayResult(
        from_index=0, to_index=100, to_term=2, revision=100, writes=(IndexRange(first=1, last=100),), doubts=()
    )
    merged = MergedWal(follows="m1", base="", pieces=(WalSlice(member="m1", first=1, last=100, why=""),), tail=tail)
    verdict = decide(dataclasses.replace(survey(only), merged=(merged,)))
    assert verdict.kind == model.UNDECIDED
    assert {source.revision for source in verdict.sources} == {100, 101}
    assert not any(source.loss.known for source in verdict.sources)


def test_db_ahead_of_a_wal_that_etcd_repaired_is_undecided() -> None:
    """The db seems to contradict the WAL, but the repair may have removed those entries and later ones."""
    altered = WalAlignment(kind="altered", index=100, why="revision 102 matches no WAL entry")
    wal = log(1, 100, sets=voters((0, (1,))))
    only = member(1, dataclasses.replace(db(100, revision=102), footing=altered), wal, of=(1,))
    tail = ReplayResult(
        from_index=0, to_index=100, to_term=2, revision=100, writes=(IndexRange(first=1, last=100),), doubts=()
    )
    merged = MergedWal(follows="m1", base="", pieces=(WalSlice(member="m1", first=1, last=100, why=""),), tail=tail)
    verdict = decide(dataclasses.replace(survey(only), merged=(merged,)))
    assert verdict.sources[0].loss.at_most == 0
    assert not verdict.sources[0].loss.unproven, "the WAL was not truncated"
    cut = LeftoverFile(path="/d/member/wal/0.wal.broken", kind=CUT_OFF_LOG, inside=True)
    only = dataclasses.replace(only, around=Leftovers(files=(cut,)))
    verdict = decide(dataclasses.replace(survey(only), merged=(merged,)))
    assert verdict.kind == "undecided"
    assert verdict.rule_code == "altered-db-ahead"
    assert verdict.sources[0].loss.at_most == 2
    assert verdict.sources[0].loss.unproven_code == "db-ahead-of-repair"
    assert verdict.basis.unproven_code == "db-ahead-of-repair"
    fault = Fault(path="db", offset=0, kind="meta", detail="meta page 1 has an invalid checksum")
    damaged = dataclasses.replace(only, db=dataclasses.replace(db(100, revision=102), faults=(fault,)))
    loss = decide(dataclasses.replace(survey(damaged), merged=(merged,))).sources[0].loss
    assert (loss.at_most, loss.unproven_code) == (2, "db-ahead-of-repair")


def test_loss_found_only_by_the_cross_check_is_shown_for_each_source() -> None:
    """If the two calculations disagree, the operator must choose from losses that no disk contradicts."""
    sets = voters((0, (1, 2, 3, 4)), (96, (2, 3, 4)))
    removed = member(1, db(90), log(1, 103, commit=96, sets=sets), of=(1, 2, 3, 4))
    left = member(4, db(90), log(4, 100, commit=96, sets=sets), of=(1, 2, 3, 4))
    values = (MemberValue(member="m1", value="a"), MemberValue(member="m4", value="a"))
    same = (Comparison.records(90, values),)
    verdict = decide(dataclasses.replace(survey(removed, lost(2), lost(3), left), compared=same))
    assert verdict.kind == "undecided"
    assert (verdict.rule, verdict.rule_code) == ("N", "rebuild-cross-check-failed")
    assert next(source for source in verdict.sources if source.id == "m4: db + own log").loss.at_most == 3
    assert "m1" in [source.member for source in verdict.sources], "m1 is excluded, but can still be chosen"


@pytest.mark.parametrize(("revision", "undecided"), [(120, True), (100, False)])
def test_disks_restored_from_newer_data_make_the_verdict_undecided(revision: int, undecided: bool) -> None:
    """They now belong to another cluster, but their snapshot may have writes that the remaining disk lacks."""
    restored = dataclasses.replace(
        log(71, 1, cluster=FOREIGN, sets=voters((0, (71,)))), restored_at=1, possible_writes=()
    )
    others = [member(number, db(1, revision=revision, of=peers(7)), restored, of=THREE) for number in (2, 3)]
    verdict = decide(survey(sound(1), *others))
    assert (verdict.kind == "undecided") == undecided
    assert (verdict.rule_code == "minority-cluster-ahead") == undecided
    assert all(source.loss.unproven for source in verdict.sources)
    assert all(not source.loss.known for source in verdict.sources) == undecided
    assert ({source.member for source in verdict.sources} >= {"m1", "m2"}) == undecided


@pytest.mark.parametrize(
    ("last", "end", "kind"), [(99, "clean", "start as is"), (100, "clean", "rebuild"), (100, "torn", "rebuild")]
)
def test_entries_only_on_a_learner_require_a_rebuild(last: int, end: str, kind: str) -> None:
    """A learner cannot be elected, so a start would discard those entries."""
    sets = voters((0, (1, 2, 3)), learners=(4,))
    of = peers(1, 2, 3, 4, learners=(4,))
    members = [
        member(1, db(90, of=of), log(1, 97, commit=96, sets=sets)),
        member(2, db(90, of=of), log(2, 99, commit=96, sets=sets, hole=95)),
        member(3, db(90, of=of), log(3, 99, commit=96, sets=sets, end=end)),
        member(4, db(90, of=of), log(4, last, commit=96, sets=sets)),
    ]
    verdict = decide(survey(*members))
    assert verdict.kind == kind, verdict.summary
    assert ("appears to end in a torn write before those entries" in str(verdict.proof)) == (end == "torn")
    if kind == "rebuild":
        assert verdict.no_start_code == "learner-ahead"
        assert verdict.sources[0].member == "m4"
        assert verdict.sources[0].loss.at_most == 0


def test_forced_removals_are_detected_in_a_cluster_with_a_learner() -> None:
    sets = (
        *voters((0, (1, 2, 3)), learners=(4,)),
        *voters((98, (2, 3)), learners=(4,)),
        *voters((99, (2, 3)), (100, (3,))),
    )
    whole = log(3, 105, terms=[(1, 2), (101, 3)], commit=105, sets=sets)
    assert force_new_cluster.find_forced_removals(whole) == (98, (1, 2, 3))
    assert force_new_cluster.find_forced_removals(dataclasses.replace(whole, voter_sets=sets[:-1])) == (0, ())
    kept = voters((0, (1, 2, 3)), (98, (2, 3)), (99, (3,)), learners=(4,))  # a learner in the snapshot is not removed
    assert force_new_cluster.find_forced_removals(log(3, 105, terms=[(1, 2), (100, 3)], commit=105, sets=kept)) == (
        98,
        (1, 2, 3),
    )


def test_later_terms_of_a_forced_member_do_not_supersede_other_writes() -> None:
    """No quorum elected it, so the others' writes after the fork point may have been acknowledged."""
    sets = voters((0, (1, 2, 3)), (98, (2, 3)), (99, (3,)))
    forced = member(3, db(90, of=peers(3)), log(3, 105, terms=[(1, 2), (98, 3), (100, 4)], commit=105, sets=sets))
    continued = member(1, db(90), log(1, 110, commit=97))
    behind = member(2, db(90), log(2, 97, commit=97))
    verdict = decide(survey(continued, behind, forced))
    assert all(source.loss.unproven or not source.loss.known for source in verdict.sources if source.member == "m3"), (
        verdict.summary
    )


def test_quorum_of_wiped_members_leaves_both_timelines_unproven() -> None:
    """One of the two must once have had the entries that the third member records as committed."""
    terms = [(1, 2), (81, 4)]
    others = [member(number, db(90), log(number, 100, terms=terms)) for number in (1, 3)]
    ahead = log(2, 160, terms=[(1, 2), (81, 3)], commit=159)
    assert decide(survey(*others, member(2, db(150), ahead))).kind == "undecided", "even if the dbs' terms are wrong"
    others = [dataclasses.replace(other, db=db(90, term=4)) for other in others]
    evidence = survey(*others, member(2, db(150, term=3), ahead))
    verdict = decide(evidence)
    assert verdict.kind == "undecided"
    assert all(source.loss.unproven for source in verdict.sources), "whichever is chosen"
    assert source_by_id(verdict, "m1: db + own log").loss.unproven_code == "committed-on-other-timeline"
    alone = log(2, 160, terms=[(1, 2), (81, 3)], commit=159, sets=voters((0, (1, 2, 3)), (82, (2,))))
    verdict = decide(survey(*others, member(2, db(150, term=3), alone)))
    assert "committed-on-other-timeline" not in {source.loss.unproven_code for source in verdict.sources}, (
        "m2 committed these entries as the only voter"
    )


def test_db_from_a_later_term_than_the_only_wal_is_undecided() -> None:
    """m2 has lost its WAL, but its db applied committed entries of term 2 that m1 lacks."""
    first = member(1, db(1, term=1), log(1, 11, terms=[(1, 1)], commit=1))
    second = member(2, db(2, term=2), GONE)
    verdict = decide(survey(first, second, lost(3)))
    assert (verdict.rule, verdict.kind) == ("H", model.UNDECIDED), verdict.summary
    assert verdict.rule_code == "db-other-incarnation"
    assert not next(source for source in verdict.sources if source.member == "m1").loss.known


def test_snapshot_ahead_of_the_live_cluster_is_undecided() -> None:
    """The member was wiped and re-bootstrapped, and the snapshot has its earlier data."""
    fresh = member(1, db(4, of=peers(1)), log(1, 4, sets=voters((0, (1,)))), of=(1,))
    fresh = dataclasses.replace(fresh, live=dataclasses.replace(alive(1), revision=4, raft_index=4))
    verdict = decide(survey(fresh, snapshots=[snapshot(90, of=peers(1))]))
    assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED), verdict.summary
    assert verdict.rule_code == "snapshot-ahead-of-live"
    assert decide(survey(fresh, snapshots=[snapshot(4, of=peers(1))])).kind == model.HEALTHY


def test_db_that_contradicts_its_wal_is_dismissed_only_by_a_majority() -> None:
    """With fewer intact members, either the db or the WAL could be the cluster's real data."""
    foreign = dataclasses.replace(
        db(200), footing=WalAlignment(kind="refuted", index=0, why="from another incarnation")
    )
    verdict = decide(survey(member(1, foreign, log(1, 100)), lost(2), lost(3)))
    assert not any(source.loss.known for source in verdict.sources)
    with_one_intact = decide(survey(member(1, foreign, log(1, 100)), sound(2), lost(3)))
    assert (with_one_intact.rule, with_one_intact.kind) == ("H", model.UNDECIDED), with_one_intact.summary
    assert with_one_intact.rule_code == "db-other-incarnation"
    assert {"m1: bare db", "m2: db + own log"} <= {source.id for source in with_one_intact.sources}
    two = decide(survey(member(1, foreign, log(1, 100)), sound(2), sound(3)))
    assert two.start is not None
    assert two.start.members == ("m2", "m3")


@pytest.mark.parametrize(("value", "rule"), [("1f", "J"), ("2e", "H")])
def test_excluded_db_is_harmless_if_another_db_has_its_records(value: str, rule: str) -> None:
    refuted = dataclasses.replace(
        db(200), footing=WalAlignment(kind="refuted", index=0, why="from another incarnation")
    )
    values = (MemberValue(member="m1", value="1f"), MemberValue(member="m2", value=value))
    evidence = survey(member(1, refuted, log(1, 100)), sound(2), lost(3))
    same = Comparison.records(refuted.revision, values)
    verdict = decide(dataclasses.replace(evidence, compared=(same,)))
    assert verdict.rule == rule, verdict.summary
    assert {source.loss.known for source in verdict.sources if source.member == "m2"} == {rule == "J"}


def test_old_disk_returning_to_a_rebuilt_cluster_is_replaced() -> None:
    """A rebuild assigns a new cluster ID and restarts the indexes, so the old disk's higher index means nothing."""
    serving = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
    old = member(3, db(9000, revision=90), log(3, 9000, cluster=FOREIGN))
    verdict = decide(survey(*serving, old))
    assert (verdict.rule, verdict.kind) == ("E", model.REPLACE_MEMBERS), verdict.summary


@pytest.mark.parametrize("with_log", [False, True], ids=["only its db is left", "its WAL is truncated"])
def test_member_unknown_to_a_rebootstrapped_cluster_is_not_treated_as_removed(with_log: bool) -> None:
    """All initial members were wiped after m4 joined, so only m4 has the data."""
    of = peers(1, 2, 3, 4, learners=(4,))
    booted = [member(n, db(3, revision=1), log(n, 4, commit=3, near=5)) for n in (1, 2, 3)]
    joined = member(4, db(90, of=of), log(4, 80) if with_log else GONE)
    verdict = decide(survey(*booted, joined))
    assert verdict.start is None, verdict.summary
    assert "m4" in [source.member for source in verdict.sources]
    assert "member-removed" not in finding_codes(verdict, "m4")
    assert not any(source.loss.proven_none for source in verdict.sources)


def test_entries_applied_by_a_learner_but_overwritten_on_voters_are_undecided() -> None:
    """Two voters were rolled back or wiped, and continued from an earlier entry in a later term."""
    sets = voters((0, THREE), learners=(4,))
    of = peers(1, 2, 3, 4, learners=(4,))
    back = [member(n, db(70, of=of), log(n, 100, terms=((1, 2), (81, 3)), commit=99, sets=sets)) for n in (1, 2)]
    learner = member(4, db(95, of=of), log(4, 75, commit=75, sets=sets, end="cut"))
    verdict = decide(survey(*back, lost(3), learner))
    assert verdict.kind == "undecided", verdict.summary
    assert verdict.basis.unproven_code == "committed-on-other-timeline"


def test_newest_member_unaware_of_its_promotion_requires_a_rebuild() -> None:
    """m4 neither campaigns nor votes for a member with an older WAL. With m1 damaged, no leader could be elected."""
    sets = (*voters((0, THREE), learners=(4,)), *voters((99, (1, 2, 3, 4))))
    of = peers(1, 2, 3, 4)
    members = [
        member(1, db(90, of=of), log(1, 99, commit=99, sets=sets, end="cut")),
        member(2, db(90, of=of), log(2, 99, commit=99, sets=sets)),
        member(3, db(90, of=of), log(3, 99, commit=99, sets=sets)),
        member(4, db(90, of=of), log(4, 100, commit=98, sets=sets)),
    ]
    verdict = decide(survey(*members))
    assert verdict.kind == "rebuild", verdict.summary
    assert verdict.no_start_code == "learner-ahead"
    assert verdict.sources[0].member == "m4"


def test_unreadable_settings_are_not_treated_as_a_lost_disk() -> None:
    """After a typo in an inventory path, the disk has not been inspected at all."""
    missing = Unknown(code="absent", unknown="/etc/m3.yml: No such file or directory")
    unseen = dataclasses.replace(lost(3), config=missing, data_dir="", db=missing, log=missing, process=missing)
    three = [dataclasses.replace(unseen, name=name) for name in ("m1", "m2", "m3")]
    assert decide(survey(*three)).kind == "undecided"
    serving = [dataclasses.replace(sound(number), live=alive(number)) for number in (1, 2)]
    verdict = decide(survey(*serving, unseen))
    assert verdict.summary == INACCESSIBLE_SUMMARY


@pytest.mark.parametrize(("behind", "proven"), [(None, True), (3, False), (500, True)])
def test_commit_beyond_what_a_broken_wal_end_can_hide_reveals_a_rollback(behind: int | None, proven: bool) -> None:
    ends = dataclasses.replace(log(2, 50, commit=49, end="broken"), behind=behind)
    verdict = decide(survey(sound(1, 400, at=390), member(2, db(40), ends), sound(3, 30, at=20)))
    assert verdict.kind == ("start as is" if proven else "rebuild"), verdict.summary
    assert verdict.sources[0].member == "m1"
    assert bool(verdict.sources[0].loss.unproven) != proven


def test_loss_includes_the_snapshot_that_another_timeline_was_restored_from() -> None:
    """All members were restored from an old backup, then two of them from a newer one with the same token.

    The newer backup's writes are in no WAL.
    """

    def restored(number: int, last: int, revision: int) -> MemberEvidence:
        of = dataclasses.replace(log(number, last, near=5), restored_at=3)
        return member(number, db(last, revision=revision), of)

    members = (restored(1, 200, 220), restored(2, 8, 171), restored(3, 8, 171))
    apart = Fork(index=4, term=2, groups=(("m1",), ("m2", "m3")))
    same = tuple(MemberValue(member=f"m{number}", value="a") for number in (1, 2, 3))
    differ = (MemberValue(member="m1", value="b"), *same[1:])
    compared = (
        Comparison.records(21, same),
        Comparison.records(171, differ),
    )
    verdict = decide(dataclasses.replace(survey(*members), forks=(apart,), compared=compared, logs_compared=True))
    losses = {source.member: source.loss for source in verdict.sources}
    assert losses["m1"].at_most >= 150 or not losses["m1"].known
    assert losses["m2"].at_most >= 190 or not losses["m2"].known


def test_bumped_revision_of_a_restored_disk_does_not_count_as_writes() -> None:
    raised = dataclasses.replace(db(3, revision=1_000_101), bumped=1_000_000)
    back = member(3, raised, dataclasses.replace(log(3, 3, commit=3), restored_at=3))
    verdict = decide(survey(sound(1, 200, at=190), sound(2, 200, at=190), back))
    assert verdict.kind == "start as is", verdict.summary
    assert start_loss(verdict.basis).proven_none


def _record_comparison(m3_value: str, m1_value: str, revision: int) -> tuple[Comparison, ...]:
    values = (MemberValue(member="m3", value=m3_value), MemberValue(member="m1", value=m1_value))
    return (Comparison.records(revision, values),)


@pytest.mark.parametrize(
    ("m3_value", "m1_value", "rule"), [("60", "60", "I"), ("60", "61", "H"), ("60", "90", "H"), ("0", "1", "H")]
)
def test_disk_without_wal_overlap_is_compared_by_its_records(m3_value: str, m1_value: str, rule: str) -> None:
    """m3's WAL ends before the others begin. Any records that only m3 has belong to another timeline."""
    ahead = [member(n, db(300), log(n, 310, first=200)) for n in (1, 2)]
    behind = member(3, db(90), log(3, 100))
    untied = _record_comparison(m3_value, m1_value, 80 if m3_value == m1_value else 91)
    verdict = decide(dataclasses.replace(survey(*ahead, behind), untied=untied))
    assert verdict.rule == rule, verdict.summary
    assert ("writes-not-confirmed" in finding_codes(verdict, "m3")) == (m3_value == m1_value)
    assert "writes-not-confirmed" not in finding_codes(verdict, "m1")


def test_disk_that_could_not_be_compared_is_reported() -> None:
    serving = [dataclasses.replace(member(n, db(300), log(n, 310, first=200)), live=alive(n)) for n in (1, 2)]
    same = tuple(MemberValue(member=name, value="the same") for name in ("m3", "m1"))
    untied = (Comparison(what=NOT_COMPARED, stands=same),)
    evidence = dataclasses.replace(survey(*serving, member(3, db(90), log(3, 100))), untied=untied)
    assert "data-not-compared" in finding_codes(decide(evidence), "m3")
    assert "writes-not-confirmed" not in finding_codes(decide(evidence), "m3")


def test_disk_newer_than_the_restore_point_may_be_ahead_despite_a_lower_revision() -> None:
    restored_wal = dataclasses.replace(log(1, 100, cluster=FOREIGN), restored_at=3)
    serving = [
        dataclasses.replace(
            member(n, db(100, revision=300), dataclasses.replace(restored_wal, member_id=n)),
            live=dataclasses.replace(alive(n, cluster=FOREIGN), revision=300),
        )
        for n in (1, 2)
    ]
    older, newer = member(3, db(90, revision=150), log(3, 90)), member(3, db(90, revision=250), log(3, 90))
    assert decide(survey(*serving, older)).rule == "E"
    verdict = decide(survey(*serving, newer))
    assert verdict.rule == "B", verdict.summary
    assert verdict.rule_code == "disk-may-be-ahead-of-live"


def test_dbs_without_a_conf_state_do_not_outvote_one_that_has_it() -> None:
    """etcd 3.4 stores no ConfState in its db, so this happens during an upgrade."""
    with_conf_state = dataclasses.replace(db(90), configuration=((1, 2, 3), ()))
    without_conf_state = dataclasses.replace(db(90), configuration=((), ()))
    verdict = decide(
        survey(member(1, with_conf_state, log(1, 100)), *(member(n, without_conf_state, log(n, 100)) for n in (2, 3)))
    )
    assert verdict.start is not None
    assert "db-contradicted" not in finding_codes(verdict, "m1")


@pytest.mark.parametrize(("revision", "rule"), [(80, "I"), (300, "H")])
def test_snapshot_with_a_bad_checksum_matters_only_if_newer_or_the_only_source(revision: int, rule: str) -> None:
    bad_checksum = dataclasses.replace(fault("snapshot"), kind="trailer")
    broken = dataclasses.replace(
        snapshot(revision), db=dataclasses.replace(db(revision, saved=True), faults=(bad_checksum,))
    )
    verdict = decide(survey(sound(1), sound(2), sound(3), snapshots=[broken]))
    assert verdict.rule == rule, verdict.summary
    assert (verdict.rule_code == "given-snapshot-unverified") == (rule == "H")
    bare = decide(survey(lost(1), lost(2), lost(3), snapshots=[broken]))
    assert [source.kind for source in bare.sources] == [model.SNAPSHOT]
    assert not bare.sources[0].loss.known
    assert bare.sources[0].loss.unknown_code == "snapshot-bad-checksum"


@pytest.mark.parametrize(("altered", "code"), [(False, "snapshot-other-incarnation"), (True, "")])
def test_older_snapshot_with_different_records_is_another_incarnation(altered: bool, code: str) -> None:
    """The exception is a difference from a db that is itself known to be altered."""
    member_db = dataclasses.replace(db(90), footing=WalAlignment(kind="altered" if altered else "records", index=90))
    saved = snapshot(60)
    differ = Comparison.records(60, (MemberValue(member="m1", value="a"), MemberValue(member=saved.name, value="b")))
    evidence = survey(member(1, member_db, log(1, 100)), lost(2), lost(3), snapshots=[saved])
    assert source_by_id(decide(dataclasses.replace(evidence, compared=(differ,))), saved.name).loss.unknown_code == code


@pytest.mark.parametrize(("born_term", "revision", "lost_writes"), [(1, 95, 0), (2, 90, 0), (2, 60, 0), (2, 95, 5)])
def test_unapplied_snapshot_writes_count_as_lost_only_if_a_member_was_wiped(
    born_term: int, revision: int, lost_writes: int
) -> None:
    """A wiped member may have voted twice, so the WALs may contain different writes."""
    third = member(3, db(90), dataclasses.replace(log(3, 100), born_term=born_term, founders=THREE))
    saved = snapshot(revision)
    same = Comparison.records(
        min(revision, 90), (MemberValue(member="m1", value="a"), MemberValue(member=saved.name, value="a"))
    )
    verdict = decide(dataclasses.replace(survey(sound(1), sound(2), third, snapshots=[saved]), compared=(same,)))
    loss = source_by_id(verdict, "m1: db + own log").loss
    assert (loss.at_most, loss.unproven_code) == (lost_writes, "snapshot-unconfirmed" if lost_writes else "")
    assert (verdict.start is None) == bool(lost_writes)


def test_db_from_a_later_term_than_its_truncated_wal_is_the_source() -> None:
    """The term makes the db look inconsistent, but it has a write that the other two members lack."""
    terms = [(1, 2), (95, 3)]
    others = [member(n, db(90), log(n, 100, terms=terms)) for n in (1, 2)]
    ahead = dataclasses.replace(db(101, term=3), footing=WalAlignment(kind="beyond", index=93, extra=7))
    verdict = decide(survey(*others, member(3, ahead, log(3, 93, refusals=("it would swallow writes",)))))
    assert verdict.no_start_code == "commit-beyond-wals"
    assert rebuild_source(verdict).id == "m3: bare db"


def test_two_leaders_in_one_term_are_divergent_timelines() -> None:
    """m1's term 3 starts where the others still have term 2. m1 was not deposed, so its writes may be acknowledged."""
    first = member(1, db(90), log(1, 96, terms=[(1, 2), (94, 3)], commit=93))
    others = [member(n, db(90), log(n, 100, terms=[(1, 2), (98, 3)])) for n in (2, 3)]
    verdict = decide(survey(first, *others))
    assert verdict.start is None
    assert "divergent-timeline" in finding_codes(verdict)
    assert source_by_id(verdict, "m2: db + own log").loss.at_most == 3


def test_older_snapshot_does_not_hide_a_newer_one_at_the_same_path_on_another_host() -> None:
    saved = [dataclasses.replace(snapshot(at), host=host, found=True) for host, at in (("host1", 50), ("host2", 350))]
    serving = [dataclasses.replace(sound(n), live=alive(n)) for n in THREE]
    assert decide(survey(*serving, snapshots=saved)).rule_code == "snapshot-ahead-of-live"


def test_small_live_revision_difference_matters_only_on_a_restored_member() -> None:
    """On any other member, a write in flight explains the difference."""
    serving = [
        dataclasses.replace(
            sound(n), live=dataclasses.replace(alive(n), applied_index=100, revision=100 + 5 * (n == 3))
        )
        for n in THREE
    ]
    assert decide(survey(*serving)).rule_code == "healthy"
    assert decide(survey(*serving[:2], restored(serving[2], 3))).rule_code == "live-data-differs"


def test_host_without_a_deployment_was_not_read():
    reason = Unknown(code="not-installed", unknown="no etcd unit, static pod or process was found")
    fields = dict.fromkeys(("config", "deployment", "place", "db", "log", "tail"), reason)
    verdict = decide(survey(dataclasses.replace(lost(1), data_dir="", wal_dir="", absent=True, **fields)))
    assert (verdict.rule_code, reason.unknown in verdict.summary) == ("disks-not-read", True)


def test_branch_with_more_writes_is_first_although_the_other_has_more_entries() -> None:
    """Entries that may be writes count toward a loss, even if the replay shows that they wrote nothing."""
    busy, idle = forced_member(1, after=10), forced_member(2, after=30)
    busy = member(1, db(112, term=3, revision=110, of=peers(1)), busy.known_log)
    idle = member(2, db(132, term=3, revision=102, of=peers(2)), idle.known_log)
    fork = Fork(index=101, term=2, groups=(("m1",), ("m2",)))
    verdict = decide(dataclasses.replace(survey(busy, idle, lost(3)), forks=(fork,)))
    assert (verdict.kind, verdict.sources[0].member) == (model.UNDECIDED, "m1"), verdict.summary


@pytest.mark.parametrize("faults", [0, 1])
def test_rejected_db_is_a_last_resort_only_if_etcd_can_open_it(faults: int) -> None:
    rejected = member(1, db(90, faults=faults, of=peers(7, 8, 9)), log(1, 100))
    verdict = decide(survey(rejected, lost(2), lost(3)))
    assert {(source.member, source.last_resort) for source in verdict.sources} == (set() if faults else {("m1", True)})
