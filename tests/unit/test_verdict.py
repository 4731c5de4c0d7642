"""The verdict's rules, one by one, on evidence made by hand: what the disks say, and what must follow.

In these clusters entry N writes revision N. ``sound(n)`` has its db at entry 90 and its log whole to entry 100.
"""

import dataclasses
import tracemalloc

import pytest

from requorum.evidence.leftovers import CUT_OFF_LOG, LeftoverFile, Leftovers
from requorum.evidence.model import (
    NOT_COMPARED,
    Comparison,
    DbEvidence,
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

from .evidence import (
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
    snapshot,
    sound,
    survey,
    voters,
)

FOREIGN = 0xBAD
ONLY_NOT_SEEN = "2 of 3 members are serving and have a leader; m3 could not be inspected"
"""The whole summary, so that any added advice fails the test."""


def best(verdict: Verdict) -> Source:
    """The best source of a rebuild."""
    assert verdict.kind == model.REBUILD, verdict.summary
    assert verdict.source is not None
    return verdict.source


def named(verdict: Verdict, name: str) -> Source:
    """A source by its name."""
    return next(source for source in verdict.sources if source.id == name)


def holed(number: int, *, hole: int = 50, last: int = 100, at: int = 90) -> MemberEvidence:
    """A member whose log is damaged in one entry: etcd will not start on it."""
    return member(number, db(at), log(number, last, hole=hole))


class TestStartAsIs:
    """Rule 2: only what cannot lose anything is started on its own disks."""

    def test_power_cut(self) -> None:
        """Three whole disks: all three start."""
        verdict = decide(survey(sound(1), sound(2), sound(3, 98)))
        assert verdict.kind == model.START_AS_IS
        assert verdict.start is not None
        assert verdict.start.members == ("m1", "m2", "m3")
        assert verdict.start.left_behind == ()

    def test_one_member(self) -> None:
        """A cluster of one whose disk is whole starts, at the revision that its log reaches."""
        verdict = decide(survey(sound(1, of=(1,))))
        assert verdict.kind == model.START_AS_IS
        assert verdict.start is not None
        assert verdict.start.revision == 100

    def test_minority_broken(self) -> None:
        """With one log of three broken the other two start, and the broken one stays behind with the reason."""
        verdict = decide(survey(sound(1), holed(2), sound(3)))
        assert verdict.start is not None
        assert verdict.start.members == ("m1", "m3")
        assert [left.member for left in verdict.start.left_behind] == ["m2"]
        assert (verdict.start.left_behind[0].code, verdict.start.left_behind[0].damaged) == ("wal-damaged", True)

    def test_majority_broken(self) -> None:
        """(a) Two of three that cannot start leave no majority, however whole the third."""
        verdict = decide(survey(sound(1), holed(2), holed(3)))
        assert best(verdict).loss.proven_none
        assert verdict.no_start_code == "no-quorum"

    def test_four_members_need_three(self) -> None:
        """(a) Half of the voters is no majority."""
        four = (1, 2, 3, 4)
        verdict = decide(survey(sound(1, of=four), sound(2, of=four), lost(3, of=four), lost(4, of=four)))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "no-quorum"

    def test_learner_does_not_count(self) -> None:
        """(a) A learner's whole disk makes no majority."""
        sets = voters((0, (1, 2)), learners=(3,))
        those = [
            member(1, db(90), log(1, 100, sets=sets)),
            member(2, GONE, GONE),
            member(3, db(90), log(3, 100, sets=sets)),
        ]
        verdict = decide(survey(*those))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "no-quorum"
        assert "learner" in finding_codes(verdict, "m3")

    def test_voter_set_changes_in_the_tail(self) -> None:
        """(a) A change above the lowest known commit may or may not be in force: a majority of both sets is wanted."""
        sets = voters((0, (1, 2, 3)), (95, (1, 2, 3, 4, 5)))
        those = [member(n, db(90), log(n, 100, commit=94, sets=sets)) for n in (1, 2)]
        verdict = decide(survey(*those, lost(3)))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "no-quorum"

    def test_voter_set_that_is_behind_all_commits(self) -> None:
        """(a) A set that was replaced below the lowest known commit is not asked for."""
        sets = voters((0, (1, 2, 3, 4, 5)), (50, (1, 2, 3)))
        those = [member(n, db(90), log(n, 100, commit=94, sets=sets)) for n in (1, 2)]
        verdict = decide(survey(*those, lost(3)))
        assert verdict.start is not None
        assert verdict.start.members == ("m1", "m2")

    def test_cut_follower_and_slow_member(self) -> None:
        """(b) The measured trap: the leader's disk, which cannot start, shows entries that the two whole ones lack."""
        leader = member(1, db(90), log(1, 130, hole=40))
        verdict = decide(survey(leader, sound(2, 100), sound(3, 100)))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "newest-wal-unfit"
        assert best(verdict).id == "m1: db + own log"
        assert best(verdict).loss.at_most == 0

    def test_cut_follower_and_slow_member_beside_a_whole_leader(self) -> None:
        """(b) The two others could elect each other: the leader starts first, with one of them, and is elected."""
        leader = member(1, db(90), log(1, 130, commit=100))
        verdict = decide(survey(leader, sound(2, 100), sound(3, 100)))
        assert verdict.start is not None
        assert "m1" in verdict.start.first
        assert len(verdict.start.first) == 2
        assert verdict.start.revision == 130

    def test_cut_follower_and_slow_member_without_the_leader(self) -> None:
        """(b) With the leader's disk gone nothing tells; two whole logs are a majority, each believed to be whole."""
        verdict = decide(survey(lost(1), sound(2, 100), sound(3, 100)))
        assert verdict.start is not None
        assert verdict.start.members == ("m2", "m3")

    @pytest.mark.parametrize("where", ["term", "learner"])
    def test_a_higher_log_that_cannot_start(self, where: str) -> None:
        """(b) Higher is the later term before the longer log; a learner's log counts as well."""
        if where == "term":
            third = member(3, db(90), log(3, 96, terms=[(1, 2), (95, 3)], hole=40))
            sets, commit = voters((0, (1, 2, 3))), 94
        else:
            sets = voters((0, (1, 2)), learners=(3,))
            third, commit = member(3, GONE, log(3, 104, commit=99, sets=sets)), 99
        those = [member(n, db(90), log(n, 100, commit=commit, sets=sets)) for n in (1, 2)]
        verdict = decide(survey(*those, third))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "newest-wal-unfit"

    @pytest.mark.parametrize("what", ["commit", "consistent index"])
    def test_committed_beyond_every_log(self, what: str) -> None:
        """(b) A commit or a consistent index that no startable log reaches forbids the start."""
        ahead = dataclasses.replace(db(120), footing=WalAlignment(kind="beyond", index=100, extra=20))
        third = member(3, db(90), log(3, 98, hole=40, commit=120)) if what == "commit" else member(3, ahead, GONE)
        verdict = decide(survey(sound(1), sound(2), third))
        assert verdict.kind == model.REBUILD
        assert verdict.no_start_code == "commit-beyond-wals"

    @pytest.mark.parametrize("broken", [db(90, faults=1), db(90, gaps=(IndexRange(first=7, last=8),))])
    def test_db_must_be_whole(self, broken: DbEvidence) -> None:
        """(c) A member whose db is damaged, or lacks revisions, stays behind."""
        verdict = decide(survey(sound(1), sound(2), member(3, broken, log(3, 100))))
        assert verdict.start is not None
        assert [left.member for left in verdict.start.left_behind] == ["m3"]

    def test_would_swallow_writes(self) -> None:
        """A log that ends below its db would swallow writes: it is never started, and that is called a danger."""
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

    def test_db_that_lags_its_own_index(self) -> None:
        """etcd 3.5.0-3.5.2 save index and data apart: a db that lacks what it counts as applied is not started."""
        drifted = [member(n, db(90, applied=85), log(n, 100)) for n in (1, 2, 3)]
        verdict = decide(survey(*drifted))
        assert best(verdict).kind == model.OWN_LOG
        assert (best(verdict).from_index, best(verdict).to_index, best(verdict).revision) == (85, 100, 100)
        assert verdict.no_start_code == "no-member-fit"
        assert best(verdict).loss.proven_none

    def test_no_log_at_all(self) -> None:
        """Without a log nothing starts; the dbs are what is left, and nobody can say what came after them."""
        verdict = decide(survey(*(member(n, db(90 + n), GONE) for n in (1, 2, 3))))
        assert best(verdict).id == "m3: bare db"
        assert (best(verdict).loss.unproven_code, best(verdict).loss.unknown_code) == ("too-few-wals", "no-wal")

    def test_the_same_disk_twice_is_one_vote(self) -> None:
        """A copy of a member's disk beside the disk itself makes no majority."""
        copy = dataclasses.replace(sound(1), name="copy of m1")
        verdict = decide(survey(sound(1), copy))
        assert verdict.kind == model.REBUILD
        assert best(verdict).loss.unproven

    def test_least_revision(self) -> None:
        """The promised revision is that of the only possible leader: who holds the highest log starts first."""
        later = member(2, db(80), log(2, 91, terms=[(1, 2), (91, 3)]))
        verdict = decide(survey(member(1, db(80), log(1, 100, commit=80)), later, sound(3, 90, at=80)))
        assert verdict.start is not None
        assert verdict.start.revision == 91  # m2 is elected: its term is later, its log shorter
        lags = [member(n, db(80), log(n, last, commit=95)) for n, last in ((1, 100), (2, 97), (3, 95))]
        verdict = decide(survey(*lags))
        assert verdict.start is not None
        assert verdict.start.revision == 100
        assert set(verdict.start.first) == {"m1", "m2"}


class TestMembership:
    """Rule 4: whose disks count, and who is missing."""

    def test_foreign_cluster(self) -> None:
        """A disk of another cluster does not count, and is called a danger."""
        foreign = member(3, db(900, of=peers(7, 8, 9)), log(3, 900, cluster=FOREIGN, sets=voters((0, (3, 4, 5)))))
        verdict = decide(survey(sound(1), sound(2), foreign))
        assert verdict.cluster_id == CLUSTER
        assert verdict.start is not None
        assert verdict.start.members == ("m1", "m2")
        assert "other-cluster" in finding_codes(verdict, "m3")
        assert not any(source.member == "m3" for source in verdict.sources)

    def test_another_cluster_of_the_same_members_that_holds_more(self) -> None:
        """The cluster was restored from an old backup, but for one disk: which of them is meant, only the operator knows."""
        before = member(3, db(900), log(3, 900, cluster=FOREIGN))
        verdict = decide(survey(sound(1), sound(2), before))
        assert (verdict.kind, verdict.rule) == (model.UNDECIDED, "A")
        assert verdict.rule_code == "minority-cluster-ahead"
        assert {source.member for source in verdict.sources} == {"m1", "m2", "m3"}
        assert not any(source.loss.known for source in verdict.sources)

    def test_only_a_removed_member_holds_data(self) -> None:
        """The others were lost, or made anew: what is left is offered, and nothing of it is chosen."""
        gone = member(1, db(90), log(1, 96, commit=96, sets=voters((0, (1, 2, 3)), (96, (2, 3)))))
        verdict = decide(survey(gone))
        assert (verdict.kind, verdict.rule) == (model.UNDECIDED, "A")
        assert [source.id for source in verdict.sources] == ["m1: bare db"]
        assert not verdict.sources[0].loss.known

    def test_only_a_removed_member_s_db_is_whole(self) -> None:
        """It is what the cluster's log wrote, record by record: the others' logs tell what it lacks."""
        sets = voters((0, (1, 2, 3)), (96, (2, 3)))
        those = [member(n, db(90, of=peers(2, 3), faults=1), log(n, 100, commit=98, sets=sets)) for n in (2, 3)]
        gone = member(1, db(95), log(1, 96, commit=95))
        assert decide(survey(gone, *those)).rule == "A"
        assert isinstance(gone.db, DbEvidence)
        gone = dataclasses.replace(gone, db=dataclasses.replace(gone.db, of_its_log=True))
        verdict = decide(survey(gone, *those))
        assert verdict.kind == model.REBUILD
        assert [(source.id, source.loss.at_most) for source in verdict.sources] == [
            ("m1: db + own log", 4),
            ("m1: bare db", 5),
        ]
        assert verdict.sources[0].bump > 0

    def test_a_removed_member_is_not_started(self) -> None:
        """Its removal is committed, and its disk still there: the others are the cluster."""
        sets = voters((0, (1, 2, 3)), (96, (2, 3)))
        those = [member(n, db(90, of=peers(2, 3)), log(n, 100, commit=98, sets=sets)) for n in (2, 3)]
        gone = member(1, db(90), log(1, 96, commit=95))
        verdict = decide(survey(gone, *those))
        assert not verdict.unsurveyed, "its disk was read"
        assert verdict.start is not None
        assert verdict.start.members == ("m2", "m3")
        assert "member-removed" in finding_codes(verdict, "m1")

    def test_who_starts_does_not_know_yet_that_another_was_removed(self) -> None:
        """m1's removal is committed, and m4, which alone knows that, cannot start: m2 and m3 would need three of four."""
        every, left = (1, 2, 3, 4), (2, 3, 4)
        known = voters((90, left))  # its .snap is gone: who votes it has from its db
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

    def test_a_member_that_knows_of_its_own_removal(self) -> None:
        """It would stop by itself, and the other is no majority."""
        known = log(1, 100, commit=100, sets=voters((0, THREE), (100, (2, 3))))
        members = [member(1, db(90), known), sound(3, 99), lost(2)]
        assert decide(survey(*members)).start is None

    def test_a_removed_member_s_log_is_as_high_as_the_cluster_s(self) -> None:
        """The history that it ends with others is the cluster's all the same, beside that of a member which was forced."""
        sets = voters((0, (1, 2, 3, 4)), (96, (2, 3, 4)))
        gone = member(1, db(90, of=peers(2, 3, 4)), log(1, 100, commit=96, sets=sets))
        those = [member(n, db(90, of=peers(2, 3, 4)), log(n, 100, commit=96, sets=sets)) for n in (2, 4)]
        alone = log(3, 100, terms=[(1, 2), (99, 3)], commit=99, sets=(*sets, *voters((97, (3, 4)), (98, (3,)))))
        alone = dataclasses.replace(alone, possible_writes=(IndexRange(first=1, last=96),))
        forced = member(3, db(90, of=peers(3)), alone)
        fork = Fork(index=97, term=2, groups=(("m1", "m2", "m4"), ("m3",)))
        verdict = decide(dataclasses.replace(survey(gone, those[0], forced, those[1]), forks=(fork,)))
        assert verdict.start is not None, verdict.summary
        assert verdict.start.members == ("m2", "m4")
        assert "member-removed" in finding_codes(verdict, "m1")
        assert "divergent-timeline" in finding_codes(verdict, "m3")

    @pytest.mark.parametrize("whole", [True, False])
    def test_a_member_that_was_removed_as_another_was_forced(self, whole: bool) -> None:
        """The last ones who voted before the histories part are four, of whom two tell all that they had acknowledged; to start,
        the removed one must not be needed."""
        sets = voters((0, (1, 2, 3, 4)), (96, (2, 3, 4)))
        mine = sets if whole else sets[:1]
        gone = member(1, db(90, of=peers(2, 3, 4)), log(1, 100 if whole else 95, commit=95 + whole, sets=mine))
        those = [member(n, db(90, of=peers(2, 3, 4)), log(n, 100, commit=97, sets=sets)) for n in (2, 4)]
        alone = voters((0, (1, 2, 3, 4)), (96, (2, 3, 4)), (97, (3, 4)), (98, (3,)))
        theirs = log(3, 100, terms=[(1, 2), (99, 3)], commit=99, sets=alone)
        theirs = dataclasses.replace(theirs, possible_writes=(IndexRange(first=1, last=95),))
        forced = member(3, db(90, of=peers(3)), theirs)
        names = ("m1", "m2", "m4") if whole else ("m2", "m4")
        fork = Fork(index=96, term=2, groups=(names, ("m3",)))
        verdict = decide(dataclasses.replace(survey(gone, those[0], forced, those[1]), forks=(fork,)))
        assert (verdict.start is not None) == whole, verdict.summary
        assert verdict.basis is not None
        assert not verdict.basis.unproven

    def test_two_clusters_of_equal_size(self) -> None:
        """Where no cluster has more disks than another, nothing is decided."""
        sets = voters((0, (3, 4)))
        foreign = [member(n, db(90), log(n, 100, cluster=FOREIGN, sets=sets)) for n in (3, 4)]
        verdict = decide(survey(sound(1), sound(2), *foreign))
        assert verdict.kind == model.UNDECIDED
        assert verdict.rule_code == "clusters-equal"

    def test_impostor(self) -> None:
        """A member that started empty, as a cluster of its own, does not count, not even against a single real one."""
        impostors = [
            member(n, db(30), log(70 + n, 40, cluster=FOREIGN + n, sets=voters((0, (70 + n,))))) for n in (2, 3)
        ]
        verdict = decide(survey(sound(1), *impostors))
        assert verdict.cluster_id == CLUSTER
        assert best(verdict).member == "m1"
        assert "other-cluster" in finding_codes(verdict, "m2")

    def test_an_impostor_that_was_written_to(self) -> None:
        """Where nothing proves that the cluster's writes are all there, nobody says that no disk shows more."""
        impostor = member(3, db(30), log(73, 40, cluster=FOREIGN, sets=voters((0, (73,))), near=38))
        verdict = decide(survey(sound(1), impostor, lost(2)))
        assert best(verdict).member == "m1"
        assert (best(verdict).loss.at_most, bool(best(verdict).loss.unproven)) == (3, True)
        assert "m3 has writes that were made in another cluster" in " ".join(best(verdict).loss.why)
        proven = decide(survey(sound(1), sound(2), impostor))
        assert proven.start is not None
        assert start_loss(proven.basis).at_most == 3, "the cluster is young: who began it may not know of them"
        old = [member(n, db(90), dataclasses.replace(log(n, 100), restored_at=None)) for n in (1, 2)]
        assert decide(survey(*old, impostor)).sources[0].loss.proven_none, "it has long gone on without them"

    def test_clients_that_were_served_by_an_impostor(self) -> None:
        """It took writes after the others had stopped: they start all the same, and what it took is in the loss."""
        its_db = dataclasses.replace(db(30), modified="2026-01-01 02:00:00 UTC")
        impostor = member(3, its_db, log(73, 40, cluster=FOREIGN, sets=voters((0, (73,))), near=38))
        verdict = decide(survey(sound(1), sound(2), impostor))
        assert verdict.start is not None
        assert (verdict.start.members, start_loss(verdict.basis).at_most) == (("m1", "m2"), 3)
        assert "lost: m3 has writes that were made in another cluster" in " ".join(verdict.proof)
        assert verdict.sources[0].loss.at_most == 3
        before = member(3, its_db, log(73, 40, cluster=FOREIGN, sets=voters((0, (71, 72, 73)))))
        assert start_loss(decide(survey(sound(1), sound(2), before)).basis).at_most == 40, "it was made anew beside it"
        same = tuple(MemberValue(member=f"m{number}", value="a") for number in (1, 3))
        rebuilt = Comparison.records(its_db.revision, same)
        beside = dataclasses.replace(survey(sound(1), sound(2), before), compared=(rebuilt,))
        assert start_loss(decide(beside).basis).at_most == 10, "it was rebuilt from its db, without its log's end"

    def test_only_an_impostor_is_left(self) -> None:
        """When the only log left is of a cluster of one, although three are expected, nothing is decided."""
        impostor = member(1, db(9), log(71, 9, cluster=FOREIGN, sets=voters((0, (71,)))))
        verdict = decide(survey(impostor, lost(2), lost(3)))
        assert verdict.kind == model.UNDECIDED
        assert verdict.rule_code == "lone-member"

    def test_removed_member(self) -> None:
        """The disk of a member that was removed does not count, however long its log."""
        sets = voters((0, (1, 2, 3)), (50, (1, 2)))
        those = [member(n, db(90), log(n, 100, sets=sets)) for n in (1, 2)]
        old = member(3, db(49), log(3, 49, commit=49, hole=20))
        verdict = decide(survey(*those, old))
        assert verdict.start is not None
        lowest = [member(n, db(90), log(n, 100, commit=60, sets=sets)) for n in (1, 2)]
        gone = member(3, db(55), log(3, 55, commit=55, sets=sets))
        verdict = decide(survey(*lowest, gone))
        assert "member-removed" in finding_codes(verdict, "m3")
        assert not any(source.member == "m3" for source in verdict.sources)

    def test_unsurveyed_voter(self) -> None:
        """A voter that no surveyed host accounts for is named as the db knows it."""
        verdict = decide(survey(sound(1), sound(2)))
        assert verdict.unsurveyed == ("m3",)

    def test_lost_disk_is_surveyed(self) -> None:
        """A host whose disk is gone is accounted for by its peer URL."""
        assert decide(survey(sound(1), sound(2), lost(3))).unsurveyed == ()

    def test_unsurveyed_voter_of_an_earlier_set(self) -> None:
        """A voter whose removal may never have been committed may still vote: it is missing too."""
        sets = voters((0, (1, 2, 3)), (95, (1, 2)))
        those = [member(n, db(90), log(n, 100, commit=94, sets=sets), of=(1, 2)) for n in (1, 2)]
        assert decide(survey(*those)).unsurveyed == ("m3",)

    def test_founder_that_was_removed_and_emptied(self) -> None:
        """A founder's URLs and token give its id, where nothing else tells whose an empty disk was."""
        empty = lost(3)
        assert isinstance(empty.config, MemberConfig)
        founder = empty.config.founder_id
        sets = voters((0, (1, 2, founder)), (95, (1, 2)))
        those = [member(n, db(90), log(n, 100, commit=94, sets=sets), of=(1, 2)) for n in (1, 2)]
        assert decide(survey(*those)).unsurveyed == (f"{founder:x}",)
        assert decide(survey(*those, empty)).unsurveyed == ()

    def test_founder_that_moved(self) -> None:
        """Another member has its old URL now: that host does not account for it, wherever it votes."""
        empty = lost(4)
        assert isinstance(empty.config, MemberConfig)
        founder = empty.config.founder_id
        moved = Peer(id=founder, name="elsewhere", peer_urls=("http://10.0.0.99:2380",))
        those = []
        for n in (1, 2):
            found = member(n, db(90), log(n, 100, commit=94, sets=voters((0, (1, 2, founder)))), of=(1, 2))
            assert isinstance(found.db, DbEvidence)
            those.append(dataclasses.replace(found, db=dataclasses.replace(found.db, peers=(*found.db.peers, moved))))
        assert decide(survey(*those, empty)).unsurveyed == ("elsewhere",)

    def test_member_id_from_the_db(self) -> None:
        """A member without a log is known by its peer URL in its db."""
        verdict = decide(survey(sound(1), holed(2), member(3, db(95), GONE)))
        assert verdict.unsurveyed == ()
        assert cluster_views(survey(member(3, db(95), GONE)))[0].voters == (1, 2, 3)


class TestAlive:
    """Rule 1: what lives is never restored over."""

    def test_all_alive(self) -> None:
        """All serve and have a leader: healthy."""
        those = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2, 3)]
        assert decide(survey(*those)).kind == model.HEALTHY

    def test_quorum_alive(self) -> None:
        """A live majority: the third is replaced, never restored."""
        those = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
        verdict = decide(survey(*those, holed(3)))
        assert verdict.kind == model.REPLACE_MEMBERS
        assert "m3" in verdict.summary

    def test_alive_without_a_leader(self) -> None:
        """Members that answer but have no leader are no quorum."""
        those = [dataclasses.replace(sound(n), live=alive(n, leader=0)) for n in (1, 2, 3)]
        assert decide(survey(*those)).kind == model.START_AS_IS

    def test_one_of_three_alive(self) -> None:
        """One that believes in a leader is no majority of three, and is not stopped by itself all the same."""
        verdict = decide(survey(dataclasses.replace(sound(1), live=alive(1)), holed(2), holed(3)))
        assert verdict.kind == model.UNDECIDED
        assert verdict.rule == "F"

    def test_live_impostor(self) -> None:
        """A live cluster of one on the host of one of three members is not the living quorum of the three."""
        impostor = member(
            1, db(9), log(71, 9, cluster=FOREIGN, sets=voters((0, (71,)))), live=alive(71, leader=71, cluster=FOREIGN)
        )
        assert decide(survey(impostor, lost(2), lost(3))).kind == model.UNDECIDED

    def test_live_impostors(self) -> None:
        """Two live clusters of one are no majority of the third's cluster; what they serve is not given up by itself."""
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
        assert verdict.rule == "B", "not 'start m1 and m2', while clients write to m3"

    def test_another_cluster_beside_a_quorum(self) -> None:
        """Clients may write to either."""
        those = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
        impostor = member(
            3, db(9), log(73, 9, cluster=FOREIGN, sets=voters((0, (73,)))), live=alive(73, leader=73, cluster=FOREIGN)
        )
        verdict = decide(survey(*those, impostor))
        assert (verdict.rule, verdict.rule_code) == ("C", "two-clusters-running")
        assert "stop etcd only on m3" in verdict.summary, "not all of them: a quorum serves"

    def test_a_sound_disk_beside_a_quorum(self) -> None:
        """Its etcd was not started, or lagged: nobody is told to throw its data away."""
        those = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
        verdict = decide(survey(*those, sound(3, 95)))
        assert "start etcd on m3 (its disk is intact)" in verdict.summary
        assert verdict.startable == ("m3",)
        running = ProcessEvidence(pids=(7,), commands=(), ports=(), locked=True)
        verdict = decide(survey(*those, dataclasses.replace(sound(3, 95), process=running)))
        assert "m3 is running but has no leader" in verdict.summary
        assert verdict.startable == ()

    def test_a_removed_member_beside_a_quorum(self) -> None:
        """Nothing is to be done about it."""
        sets, two = voters((0, THREE), (80, (1, 2))), peers(1, 2)
        those = [
            dataclasses.replace(
                member(n, db(95, of=two), log(n, 100, sets=sets)), live=dataclasses.replace(alive(n), members=two)
            )
            for n in (1, 2)
        ]
        verdict = decide(survey(*those, member(3, db(70), log(3, 80))))
        assert verdict.summary.endswith("m3 was removed from the cluster"), verdict.summary


class TestLoss:
    """How many writes a choice loses: exact where proven, a bound with its reason, unproven or unknown otherwise."""

    def test_own_log_loses_nothing(self) -> None:
        """A majority of logs read to their end: the highest, replayed, loses nothing, and that is proven."""
        loss = best(decide(survey(holed(1), holed(2), lost(3)))).loss
        assert loss.proven_none
        assert loss.exact
        assert loss_text(loss) == "no write lost"

    def test_bare_db_loses_its_tail(self) -> None:
        """A db alone loses exactly the writes between it and the highest log."""
        loss = named(decide(survey(holed(1), holed(2), lost(3))), "m1: bare db").loss
        assert (loss.at_most, loss.exact, loss.unproven) == (10, True, "")
        assert loss_text(loss) == "10 writes lost"

    def test_behind_a_hole(self) -> None:
        """What lies behind an unreadable entry is a bound, and the reasons are given."""
        verdict = decide(survey(*(holed(n, hole=95) for n in (1, 2, 3))))
        loss = best(verdict).loss
        assert best(verdict).revision == 94
        assert (loss.at_most, loss.exact, loss.unproven) == (6, False, "")
        assert len(loss.why) == 2
        assert "unreadable on every disk is assumed to be one lost write (1 in total)" in loss.why[0]
        assert loss_text(loss) == "at most 6 writes lost"

    def test_the_last_entry_is_damaged(self) -> None:
        """An unreadable entry is counted where it is the last one, too: its commit says that it was acknowledged."""
        its_log = log(1, 99, commit=100, sets=voters((0, (1,))), refusals=("entry 100 is damaged",))
        its_log = dataclasses.replace(its_log, unreadable=(IndexRange(first=100, last=100),))
        loss = best(decide(survey(member(1, db(90, of=peers(1)), its_log, of=(1,))))).loss
        assert loss.at_most == 1
        assert not loss.proven_none

    @pytest.mark.parametrize(("last", "at", "commit"), [(80, 90, 80), (95, 90, 97)])
    def test_a_log_that_ends_before_what_it_knew_proves_nothing(self, last: int, at: int, commit: int) -> None:
        """A log that ends cleanly below its own db, or its own commit, has lost its tail: the loss is unproven."""
        its_log = log(1, last, commit=commit, sets=voters((0, (1,))), refusals=("it would swallow writes",))
        verdict = decide(survey(member(1, db(at, of=peers(1)), its_log, of=(1,))))
        loss = best(verdict).loss
        assert not loss.proven_none
        assert loss.unproven_code == "too-few-wals"
        assert verdict.basis is not None
        assert not verdict.basis.witnesses[0].to_end

    def test_committed_beyond_what_is_read(self) -> None:
        """What a commit index shows to have been acknowledged, and no log holds, is lost, and nobody knows what came after it."""
        those = [member(n, db(90), log(n, 98, commit=100, hole=50)) for n in (1, 2)]
        loss = best(decide(survey(*those, lost(3)))).loss
        assert not loss.known
        assert loss.unknown_code == "commit-beyond-wals"

    def test_hole_filled_by_another_log(self) -> None:
        """Another member's whole log goes as far: rebuilt from that one, nothing is lost."""
        verdict = decide(survey(holed(1, hole=95), member(2, db(90), log(2, 100, hole=50)), lost(3)))
        assert best(verdict).id == "m2: db + own log"
        assert best(verdict).loss.proven_none

    def test_doubtful_replay(self) -> None:
        """A replay that could not be followed exactly gives a bound."""
        doubts = ("users and roles are in force",)
        verdict = decide(survey(*(member(n, db(90), log(n, 100, hole=50), doubts=doubts) for n in (1, 2, 3))))
        assert not best(verdict).revision_exact
        assert not best(verdict).loss.exact
        assert best(verdict).loss.why

    def test_minority_read(self) -> None:
        """With one log of three read, what only the others held cannot be known."""
        loss = best(decide(survey(sound(1), lost(2), lost(3)))).loss
        assert loss.at_most == 0
        assert not loss.proven_none
        assert loss.unproven_code == "too-few-wals"
        assert "(unproven)" in loss_text(loss)

    @pytest.mark.parametrize(("end", "proven"), [("clean", True), ("torn", True), ("cut", False), ("broken", False)])
    def test_a_log_with_a_bad_end_is_not_read(self, end: str, proven: bool) -> None:
        """Only a clean end, or one torn last record, counts as read to the end."""
        verdict = decide(survey(*(member(n, db(90), log(n, 100, hole=50, end=end)) for n in (1, 2)), lost(3)))
        assert bool(best(verdict).loss.unproven) is not proven

    def test_learners_log_proves_nothing(self) -> None:
        """A learner's log is no voter's: it does not help the proof."""
        sets = voters((0, (1, 2, 4)), learners=(3,))
        those = [member(1, db(90), log(1, 100, sets=sets)), member(3, db(90), log(3, 100, sets=sets))]
        assert best(decide(survey(*those, lost(2), lost(4)))).loss.unproven_code == "too-few-wals"

    def test_an_even_number_of_voters(self) -> None:
        """What three of four had acknowledged is in one of any two logs, and what two had in either."""
        for count in (2, 4):
            sets = voters((0, tuple(range(1, count + 1))))
            read = [member(n, db(90), log(n, 100, sets=sets)) for n in range(1, count // 2 + 1)]
            left = [lost(n) for n in range(count // 2 + 1, count + 1)]
            assert best(decide(survey(*read, *left))).loss.proven_none
            assert count == 2 or not best(decide(survey(read[0], lost(2), *left))).loss.proven_none

    def test_only_a_snapshot(self) -> None:
        """With no disk left, nobody can say what is lost."""
        verdict = decide(survey(lost(1), lost(2), lost(3), snapshots=[snapshot(60)]))
        assert best(verdict).kind == model.SNAPSHOT
        assert not best(verdict).loss.known
        assert "unknown number of writes lost" in loss_text(best(verdict).loss)

    def test_snapshot_beside_disks(self) -> None:
        """A snapshot loses what the disks show after it, and is ranked behind them."""
        verdict = decide(survey(holed(1), holed(2), lost(3), snapshots=[snapshot(60)]))
        assert best(verdict).kind == model.OWN_LOG
        assert named(verdict, "snapshot /backup.db").loss.at_most == 40

    def test_snapshot_of_others(self) -> None:
        """A snapshot whose members are other peers is refused."""
        verdict = decide(survey(lost(1), lost(2), lost(3), snapshots=[snapshot(60, of=peers(7, 8, 9))]))
        assert verdict.kind == model.NOTHING
        assert "snapshot-other-cluster" in finding_codes(verdict, "/backup.db")

    def test_nothing(self) -> None:
        """No disk and no snapshot: nothing to rebuild from."""
        assert decide(survey(lost(1), lost(2), lost(3))).kind == model.NOTHING
        assert decide(survey()).kind == model.NOTHING

    def test_diverged_log_does_not_win(self) -> None:
        """An old leader's longer log of an earlier term lacks what the later term wrote: it is no lossless source."""
        old_leader = member(1, db(90), log(1, 105, hole=50, commit=90))
        later = [(1, 2), (96, 3)]
        new_leader = member(2, db(90, faults=1), log(2, 100, terms=later, hole=50))
        verdict = decide(survey(old_leader, new_leader, lost(3)))
        loss = named(verdict, "m1: db + own log").loss
        assert loss.at_most >= 5
        assert not loss.proven_none

    def test_diverged_log_costs_nothing(self) -> None:
        """What an old leader wrote alone, and a later term overwrote, was never acknowledged: it is no loss."""
        old_leader = member(1, db(90), log(1, 105, hole=50, commit=90))
        new_leader = member(2, db(90), log(2, 100, terms=[(1, 2), (96, 3)], hole=50))
        verdict = decide(survey(old_leader, new_leader, lost(3)))
        assert best(verdict).id == "m2: db + own log"
        assert best(verdict).loss.proven_none
        assert best(verdict).loss.exact

    def test_db_that_lags_its_index_with_a_broken_log(self) -> None:
        """What a db counts as applied but lacks is lost when the log cannot give it back: it is counted."""
        drifted = [member(n, db(90, applied=85), log(n, 90, hole=86)) for n in (1, 2, 3)]
        loss = best(decide(survey(*drifted))).loss
        assert loss.at_most == 5
        assert not loss.proven_none

    def test_large_indexes(self) -> None:
        """Counting takes no memory for each entry: clusters are at hundreds of millions of them."""
        those = [member(n, db(10, faults=1), log(n, 300_000, hole=50)) for n in (1, 2, 3)]
        tracemalloc.start()
        try:
            verdict = decide(survey(*those, snapshots=[snapshot(60)]))
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert best(verdict).kind == model.SNAPSHOT
        assert peak < 4 << 20


class TestBump:
    """Rule 5: no revision is ever given out twice."""

    def test_none_for_a_proven_zero_loss(self) -> None:
        """The revision line goes on: no bump."""
        assert best(decide(survey(holed(1), holed(2), holed(3)))).bump == 0

    def test_least(self) -> None:
        """A cut line is raised by a million at least."""
        assert best(decide(survey(*(holed(n, hole=95) for n in (1, 2, 3))))).bump == 1_000_000

    def test_by_the_highest_index(self) -> None:
        """... and by 1.2 times the entries between the source and the highest index of any disk, where that is more."""
        those = [holed(n, hole=95, last=3_000_090) for n in (1, 2, 3)]
        assert best(decide(survey(*those))).bump == 3_600_000

    @pytest.mark.parametrize("third", [lost(3), member(3, db(90), GONE)])
    def test_blind_when_a_voter_could_not_be_read(self, third: MemberEvidence) -> None:
        """A voter whose log is not there may have given out more than anybody knows: by a billion."""
        assert best(decide(survey(holed(1, hole=95), holed(2, hole=95), third))).bump == 1_000_000_000

    def test_blind_when_only_a_backup_is_left(self) -> None:
        """With no disk left: by a billion."""
        verdict = decide(survey(lost(1), lost(2), lost(3), snapshots=[snapshot(60)]))
        assert best(verdict).bump == 1_000_000_000

    def test_unproven_zero_is_raised(self) -> None:
        """Zero loss that is not proven is raised all the same."""
        assert best(decide(survey(sound(1), lost(2), lost(3)))).bump == 1_000_000_000


class TestRefusal:
    """What requorum leaves alone, whatever the disks allow."""

    def test_another_minor_version(self) -> None:
        """Data of another minor version than the etcd at hand is refused, unless a start as is makes etcd's own upgrade."""
        newer = [member(n, db(90, version="3.6.0"), log(n, 100)) for n in (1, 2, 3)]
        assert decide(survey(*newer)).refusal_code == "version-mismatch"
        those = [member(n, db(90, version="3.4.0"), log(n, 100)) for n in (1, 2, 3)]
        assert decide(survey(*those)).refusal == ""
        assert decide(survey(*those)).rebuild_refusal_code == "version-mismatch"
        assert decide(dataclasses.replace(survey(*those), etcd_version="")).refusal == ""

    def test_a_version_that_was_not_agreed_on_yet(self) -> None:
        """3.0.0 is what etcd writes in the first seconds of a cluster, and no version that wrote the data."""
        young = dataclasses.replace(db(90), cluster_version="3.0.0")
        assert decide(survey(*(member(n, young, log(n, 100)) for n in (1, 2, 3)))).refusal == ""


class TestName:
    """The name that is typed to confirm."""

    @pytest.mark.parametrize(
        ("name", "number", "full"),
        [
            ("demo", CLUSTER, "demo-c0ffee00"),
            ("", CLUSTER, "c0ffee00"),
            ("demo", 0, "demo-00000000"),
            ("a", 1, "a-00000000"),
        ],
    )
    def test_name(self, name: str, number: int, full: str) -> None:
        """The inventory's name and the first eight digits of the cluster id, leading zeroes included."""
        assert cluster_name(name, number) == full


def test_probable_unless_verified() -> None:
    """A verdict on a quick survey is only probable."""
    quick = dataclasses.replace(survey(sound(1), sound(2), sound(3)), verified=False)
    assert decide(quick).probable
    assert not decide(survey(sound(1), sound(2), sound(3))).probable


def test_order_of_members_does_not_matter() -> None:
    """The same disks in another order give the same kind, source, loss and bump."""

    def answer(those: Survey) -> tuple[str, str, Loss, int]:
        verdict = decide(those)
        return verdict.kind, best(verdict).id, best(verdict).loss, best(verdict).bump

    those = (holed(1, hole=95), member(2, db(92), log(2, 98, hole=50)), lost(3))
    assert answer(survey(*those)) == answer(survey(*reversed(those)))


def test_builders_are_plausible() -> None:
    """The evidence in these tests is what a survey would report: runs, tails and ends fit each other."""
    one = holed(1, hole=95)
    assert isinstance(one.log, LogEvidence)
    assert [(run.first, run.last) for run in one.log.runs] == [(1, 94), (96, 100)]
    assert isinstance(one.tail, ReplayResult)
    assert (one.tail.from_index, one.tail.to_index, one.tail.revision) == (90, 94, 94)
    assert isinstance(lost(1).tail, Unknown)


class TestAnotherLife:
    """A snapshot of these members that the disks' history does not hold: the cluster was made anew."""

    @staticmethod
    def evidence(*, found: bool) -> Survey:
        """Three young disks, and an old snapshot that is far ahead of them, with other records."""
        saved = dataclasses.replace(snapshot(350, peers(1, 2, 3)), found=found)
        differ = Comparison.records(
            90,
            (MemberValue(member="m1", value="1f"), MemberValue(member=saved.name, value="2a")),
        )
        return dataclasses.replace(survey(sound(1), sound(2), sound(3), snapshots=[saved]), compared=(differ,))

    def test_one_that_was_given_is_asked_about(self) -> None:
        """Whoever names it means something by it: nobody starts the young cluster by himself."""
        verdict = decide(self.evidence(found=False))
        assert (verdict.rule, verdict.kind) == ("H", model.UNDECIDED)
        assert verdict.rule_code == "given-snapshot-unverified"
        assert named(verdict, "snapshot /backup.db").last_resort

    def test_one_that_lies_about_moves_nothing(self) -> None:
        """A leftover of a cluster that was made anew years ago stops no start; it is told as a danger."""
        verdict = decide(self.evidence(found=True))
        assert verdict.kind == model.START_AS_IS
        assert any(
            finding.code == "snapshot-other-incarnation" for finding in verdict.findings if finding.level == "danger"
        )


class TestNotSeen:
    """What nobody could look at is neither empty nor stopped."""

    @pytest.mark.parametrize("how", ["unreachable", "permission"])
    def test_nobody_is_told_to_replace_it(self, how: str) -> None:
        """Two of three serve; the third could not be looked at: that is all there is to say."""
        serving = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
        third = lost(3)
        if how == "unreachable":
            third = dataclasses.replace(third, reachable=False)
        else:
            denied = Unknown(code="denied", unknown="/var/lib/m3/member/snap/db: Permission denied")
            third = dataclasses.replace(third, db=denied, log=denied)
        verdict = decide(survey(*serving, third))
        assert verdict.kind == model.REPLACE_MEMBERS
        assert verdict.summary == ONLY_NOT_SEEN


def test_a_leader_between_two_terms_is_deposed_by_right() -> None:
    """m2 led term 2 and got nothing to anybody; m1, which had not heard of that, leads term 3 on a log of term 1."""
    first = member(1, db(90), log(1, 97, terms=[(1, 1), (97, 3)], commit=91))
    second = member(2, db(90, term=1), log(2, 96, terms=[(1, 1), (92, 2)], commit=91))
    third = member(3, db(90, term=1), log(3, 91, terms=[(1, 1)], commit=91))
    first = dataclasses.replace(first, db=db(90, term=1))
    verdict = decide(survey(first, second, third))
    assert (verdict.rule, verdict.kind) == ("I", model.START_AS_IS), verdict.summary


def restored(one: MemberEvidence, at: int) -> MemberEvidence:
    """With a log that a restore began at an entry; 0: with nothing."""
    assert isinstance(one.log, LogEvidence)
    return dataclasses.replace(one, log=dataclasses.replace(one.log, restored_at=at))


def test_a_disk_that_was_restored_beside_the_others_does_not_start() -> None:
    """With the cluster's own token the ids are the same: etcd would replay the others' log onto the snapshot."""
    others = [restored(sound(n), 0) for n in (2, 3)]
    one = restored(member(1, db(3, revision=95), log(1, 3, commit=3)), 3)
    verdict = decide(survey(one, *others))
    assert verdict.start is not None
    assert verdict.start.members == ("m2", "m3")
    assert "wal-recreated" in finding_codes(verdict, "m1")
    alone = decide(survey(one, others[0], lost(3)))
    assert alone.basis is not None
    assert alone.basis.read == 1  # it is no witness of what was acknowledged before
    assert not alone.sources[0].loss.known
    assert decide(survey(*(restored(sound(n), 3) for n in (1, 2, 3)))).kind == model.START_AS_IS


@pytest.mark.parametrize("revision", [95, 190])
def test_a_disk_that_was_restored_beside_the_others_and_ran_with_them(revision: int) -> None:
    """It did what the others did, on other data, whether its db was saved since or not: the others start, and what clients were
    told by it is promised to nobody."""
    others = [restored(sound(n), 0) for n in (2, 3)]
    one = restored(member(1, db(3 if revision == 95 else 100, revision=revision), log(1, 100, commit=99)), 3)
    verdict = decide(survey(one, *others))
    assert verdict.start is not None, verdict.summary
    assert verdict.start.members == ("m2", "m3")
    assert start_loss(verdict.basis).unknown_code == "restored-member-joined"
    assert not any(source.loss.known for source in verdict.sources)


@pytest.mark.parametrize(("joined", "reached"), [(False, 6), (True, 6), (True, 80)])
def test_a_backup_that_was_restored_on_one_member_alone(joined: bool, reached: int) -> None:
    """The others were started empty, and are a majority: all that was ever acknowledged is on the one that they outvote."""
    last = reached + 6 if joined else 3
    first = restored(member(1, db(last, revision=57 + last), log(1, last, commit=last)), 3)
    others = [restored(member(n, db(reached + 6, revision=reached), log(n, reached + 6)), 0) for n in (2, 3)]
    stands = (
        MemberValue(member="m1", value="a"),
        MemberValue(member="m2", value="b"),
        MemberValue(member="m3", value="b"),
    )
    other = Comparison.records(min(60, reached), stands)
    verdict = decide(dataclasses.replace(survey(first, *others), compared=(other,)))
    assert (verdict.rule, verdict.kind) == ("H", model.UNDECIDED), verdict.summary
    assert {source.member for source in verdict.sources} == {"m1", "m2", "m3"}
    assert not any(source.loss.known for source in verdict.sources)
    assert verdict.rule_code == "restored-on-one-member"


def test_a_forced_cluster_of_one_beside_the_disks_of_three() -> None:
    """It serves, and is its own quorum; whoever replaces the others with it gives up what they have."""
    one = peers(1)
    forced = member(1, db(104, of=one), log(1, 104, sets=voters((101, (1,)))))
    forced = dataclasses.replace(forced, live=dataclasses.replace(alive(1), raft_index=104, revision=104, members=one))
    fork = Fork(index=100, term=2, groups=(("m1",), ("m2",)))
    verdict = decide(dataclasses.replace(survey(forced, sound(2), lost(3)), forks=(fork,)))
    assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED), verdict.summary
    assert verdict.rule_code == "live-cluster-forced"


def test_a_history_that_goes_furthest_and_has_no_db_left() -> None:
    """m1 was forced to be alone, and sent its learner m4 what it wrote then, behind what that had already: m4's is a history
    of its own, and its db is damaged. Others have theirs: that is not nothing."""
    later = [(1, 2), (98, 4)]
    first = member(1, db(97, revision=95), log(1, 100, terms=later, sets=voters((0, THREE), (96, (1, 3)), (97, (1,)))))
    third = member(3, db(90, revision=90), log(3, 96, commit=95))
    fourth = member(4, lost(4).db, log(4, 100, terms=later, sets=voters((0, THREE), (97, (1, 2)), learners=(4,))))
    fork = Fork(index=96, term=2, groups=(("m1",), ("m3", "m4")))
    for members in ((first, lost(2), third, fourth), (fourth, first, third)):
        verdict = decide(dataclasses.replace(survey(*members), forks=(fork,)))
        assert verdict.kind == model.UNDECIDED, (verdict.rule, verdict.summary)
        assert {source.member for source in verdict.sources} == {"m1", "m3"}, verdict.summary


def test_a_forced_history_that_goes_furthest_beside_the_two_others() -> None:
    """They hold nothing behind where it parted but a new leader's entry: both show that nothing else was acknowledged."""
    sets = voters((0, THREE), (100, (1, 3)), (101, (3,)))
    its_log = log(3, 104, terms=[(1, 2), (102, 4)], sets=sets, commit=104)
    its_log = dataclasses.replace(its_log, possible_writes=(IndexRange(first=1, last=99),))
    forced = member(3, db(99, revision=98), its_log)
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


def made_alone(number: int, *, after: int = 2) -> MemberEvidence:
    """A member whose log throws the two others out at once at entry 101 and goes on in a later term, as etcd makes it when it
    is forced; ``after`` entries of its own follow."""
    sets = voters((0, THREE), (101, tuple(sorted({number, 3 if number != 3 else 2}))), (102, (number,)))
    forced = log(number, 102 + after, terms=[(1, 2), (103, 3)] if after else [(1, 2)], sets=sets)
    return member(number, db(102 + after, revision=100, of=peers(number)), forced)


def test_a_forced_cluster_of_one_whose_log_the_others_only_begin() -> None:
    """No history contradicts its own; what it threw away when it was forced may have been acknowledged by the two others."""
    alone = made_alone(1)
    beside = [sound(2), sound(3)]
    verdict = decide(survey(alone, *beside))
    assert not verdict.sources[0].loss.unproven, "both tell that they had nothing more"
    for others in ([beside[0], lost(3)], [lost(2), lost(3)]):
        verdict = decide(survey(alone, *others))
        assert all(source.loss.unproven_code == "forced-member" for source in verdict.sources)
        assert verdict.basis.unproven_code == "forced-member"
        live = dataclasses.replace(alive(1), raft_index=104, revision=100, members=peers(1))
        serving = dataclasses.replace(alone, live=live)
        verdict = decide(survey(serving, *others))
        assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED), verdict.summary
        assert verdict.rule_code == "live-cluster-forced"


def test_a_cluster_of_one_whose_log_begins_when_it_was_alone() -> None:
    """A .snap was taken since: nothing tells how the others left, and one of them does not know that it did."""
    begins = dataclasses.replace(log(1, 300, first=201, sets=voters((200, (1,)))), reads_from=200)
    alone = member(1, db(300, revision=290, of=peers(1)), begins)
    verdict = decide(survey(alone, sound(2), lost(3)))
    mine = [source for source in verdict.sources if source.member == "m1"]
    assert mine
    assert all(source.loss.unproven_code == "forced-member" for source in mine)
    serving = dataclasses.replace(alive(1), raft_index=300, revision=290, members=peers(1))
    verdict = decide(survey(dataclasses.replace(alone, live=serving), sound(2), lost(3)))
    assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED), verdict.summary
    by_itself = decide(survey(alone))
    assert not any(source.loss.unproven_code == "forced-member" for source in by_itself.sources)


def test_who_was_emptied_since_tells_nothing_of_what_was_thrown_away() -> None:
    """Two beside a forced third, one of them begun anew under its old id: what it held before it does not tell."""
    second, third = sound(2), sound(3)
    assert isinstance(second.log, LogEvidence)
    assert isinstance(third.log, LogEvidence)
    second = dataclasses.replace(second, log=dataclasses.replace(second.log, founders=THREE))
    anew = dataclasses.replace(third, log=dataclasses.replace(third.log, born_term=2))
    assert not decide(survey(made_alone(1), second, third)).sources[0].loss.unproven
    doubted = decide(survey(made_alone(1), second, anew)).sources
    assert all(source.loss.unproven_code == "forced-member" for source in doubted)


def test_members_that_were_removed_one_by_one() -> None:
    """By the book: the cluster went on between, or behind the last of them in the same term."""
    for sets in (voters((0, THREE), (90, (1, 2)), (102, (1,))), voters((0, THREE), (101, (1, 2)), (102, (1,)))):
        same_term = log(1, 104, sets=sets)
        verdict = decide(survey(member(1, db(104, of=peers(1)), same_term), sound(2), lost(3)))
        assert not any(source.loss.unproven_code == "forced-member" for source in verdict.sources)


@pytest.mark.parametrize("other", [4, 3])
def test_a_leader_that_nobody_can_have_voted_for(other: int) -> None:
    """m1 and m2 went on in term 3 from entry 50; m3 had led from there in term 2, and led again in term 4: with whose vote? Where
    only m1 went on in term 3, m2 had not heard of it, and voted."""
    deposed, elected = [(1, 1), (51, 3)], [(1, 1), (51, 2), (81, 4)]
    third = member(3, db(50, term=1), log(3, 100, terms=elected, commit=50))
    first = member(1, db(50, term=1), log(1, 53, terms=deposed, commit=50))
    went = (53, deposed) if other == 3 else (100, elected)
    second = member(2, db(50, term=1), log(2, went[0], terms=went[1], commit=50))
    verdict = decide(survey(first, second, third))
    doubted = "disk-rolled-back" in finding_codes(verdict)
    assert doubted == (other == 3)
    assert all(bool(source.loss.unproven) == (other == 3) for source in verdict.sources)


@pytest.mark.parametrize(("last", "unproven"), [(60, True), (100, False)])
def test_one_that_was_restored_by_hand_beside_one_that_lags(last: int, unproven: bool) -> None:
    """The restored disk lacks for sure what a majority held: whether the other one only lags cannot be told."""
    alone = voters((0, (71, 72, 73)))
    restored = member(1, db(9, revision=50), log(71, 9, cluster=FOREIGN, sets=alone), of=THREE)
    evidence = survey(restored, member(2, db(50), log(2, last, commit=50)), member(3, db(90), log(3, 100, commit=99)))
    verdict = decide(evidence)
    assert ("disk-rolled-back" in finding_codes(verdict, "m2")) == unproven
    assert verdict.kind == ("rebuild" if unproven else "start as is")
    assert bool(verdict.sources[0].loss.unproven) == bool(unproven)


def test_a_log_that_etcd_has_cut_off_before_what_its_db_holds() -> None:
    """What is left of the log speaks against the db; but what it lacks is what was cut off, and more may have been."""
    altered = WalAlignment(kind="altered", index=100, why="its revision 102 is a write that no entry of the log made")
    its_log = log(1, 100, sets=voters((0, (1,))))
    only = member(1, dataclasses.replace(db(100, revision=102), footing=altered), its_log, of=(1,))
    tail = ReplayResult(
        from_index=0, to_index=100, to_term=2, revision=100, writes=(IndexRange(first=1, last=100),), doubts=()
    )
    merged = MergedWal(follows="m1", base="", pieces=(WalSlice(member="m1", first=1, last=100, why=""),), tail=tail)
    verdict = decide(dataclasses.replace(survey(only), merged=(merged,)))
    assert verdict.sources[0].loss.at_most == 0
    assert not verdict.sources[0].loss.unproven, "nothing has cut the log"
    cut = LeftoverFile(path="/d/member/wal/0.wal.broken", kind=CUT_OFF_LOG, inside=True)
    only = dataclasses.replace(only, around=Leftovers(files=(cut,)))
    verdict = decide(dataclasses.replace(survey(only), merged=(merged,)))
    assert verdict.kind == "undecided"
    assert verdict.rule_code == "altered-db-ahead"
    assert verdict.sources[0].loss.at_most == 2
    assert verdict.sources[0].loss.unproven_code == "db-ahead-of-repair"
    assert verdict.basis.unproven_code == "db-ahead-of-repair"


def test_what_only_the_second_computation_finds_is_in_the_table() -> None:
    """Where the two do not agree, the operator chooses from losses that no disk contradicts."""
    sets = voters((0, (1, 2, 3, 4)), (96, (2, 3, 4)))
    gone = member(1, db(90), log(1, 103, commit=96, sets=sets), of=(1, 2, 3, 4))
    left = member(4, db(90), log(4, 100, commit=96, sets=sets), of=(1, 2, 3, 4))
    stands = (MemberValue(member="m1", value="a"), MemberValue(member="m4", value="a"))
    same = (Comparison.records(90, stands),)
    verdict = decide(dataclasses.replace(survey(gone, lost(2), lost(3), left), compared=same))
    assert verdict.kind == "undecided"
    assert (verdict.rule, verdict.rule_code) == ("N", "rebuild-cross-check-failed")
    assert next(source for source in verdict.sources if source.id == "m4: db + own log").loss.at_most == 3
    assert "m1" in [source.member for source in verdict.sources], "it is not counted, and can be chosen"


@pytest.mark.parametrize(("revision", "asks"), [(120, True), (100, False)])
def test_disks_that_were_restored_from_a_later_state(revision: int, asks: bool) -> None:
    """They are clusters of their own now; but what they were restored from may hold what the one disk that is left does not."""
    restored = dataclasses.replace(
        log(71, 1, cluster=FOREIGN, sets=voters((0, (71,)))), restored_at=1, possible_writes=()
    )
    others = [member(number, db(1, revision=revision, of=peers(7)), restored, of=THREE) for number in (2, 3)]
    verdict = decide(survey(sound(1), *others))
    assert (verdict.kind == "undecided") == asks
    assert (verdict.rule_code == "minority-cluster-ahead") == asks
    assert all(source.loss.unproven for source in verdict.sources)
    assert all(not source.loss.known for source in verdict.sources) == asks
    assert ({source.member for source in verdict.sources} >= {"m1", "m2"}) == asks


@pytest.mark.parametrize(
    ("last", "end", "kind"), [(99, "clean", "start as is"), (100, "clean", "rebuild"), (100, "torn", "rebuild")]
)
def test_what_only_a_learner_holds(last: int, end: str, kind: str) -> None:
    """It cannot be elected, and would throw it away."""
    sets = voters((0, (1, 2, 3)), learners=(4,))
    of = peers(1, 2, 3, 4, learners=(4,))
    those = [
        member(1, db(90, of=of), log(1, 97, commit=96, sets=sets)),
        member(2, db(90, of=of), log(2, 99, commit=96, sets=sets, hole=95)),
        member(3, db(90, of=of), log(3, 99, commit=96, sets=sets, end=end)),
        member(4, db(90, of=of), log(4, last, commit=96, sets=sets)),
    ]
    verdict = decide(survey(*those))
    assert verdict.kind == kind, verdict.summary
    assert ("appears to end in a torn write before those entries" in str(verdict.proof)) == (end == "torn")
    if kind == "rebuild":
        assert verdict.no_start_code == "learner-ahead"
        assert verdict.sources[0].member == "m4"
        assert verdict.sources[0].loss.at_most == 0


def test_a_learner_is_thrown_out_among_the_others() -> None:
    """The entry from which on one was forced to be alone is the first of all that throw somebody out."""
    sets = (
        *voters((0, (1, 2, 3)), learners=(4,)),
        *voters((98, (2, 3)), learners=(4,)),
        *voters((99, (2, 3)), (100, (3,))),
    )
    whole = log(3, 105, terms=[(1, 2), (101, 3)], commit=105, sets=sets)
    assert force_new_cluster.find_forced_removals(whole) == (98, (1, 2, 3))
    assert force_new_cluster.find_forced_removals(dataclasses.replace(whole, voter_sets=sets[:-1])) == (0, ())
    kept = voters((0, (1, 2, 3)), (98, (2, 3)), (99, (3,)), learners=(4,))  # one that its snapshot names is let be
    assert force_new_cluster.find_forced_removals(log(3, 105, terms=[(1, 2), (100, 3)], commit=105, sets=kept)) == (
        98,
        (1, 2, 3),
    )


def test_a_forced_history_beside_one_that_went_on() -> None:
    """Its own terms are nobody's vote: what the others wrote behind the parting is not deposed by them, and may have been
    acknowledged with what the forced one threw away."""
    sets = voters((0, (1, 2, 3)), (98, (2, 3)), (99, (3,)))
    forced = member(3, db(90, of=peers(3)), log(3, 105, terms=[(1, 2), (98, 3), (100, 4)], commit=105, sets=sets))
    went_on = member(1, db(90), log(1, 110, commit=97))
    behind = member(2, db(90), log(2, 97, commit=97))
    verdict = decide(survey(went_on, behind, forced))
    assert all(source.loss.unproven or not source.loss.known for source in verdict.sources if source.member == "m3"), (
        verdict.summary
    )


def test_two_disks_that_were_emptied_and_went_on_as_a_quorum() -> None:
    """What the third knows to be committed, one of them must have held: its history proves no more than theirs does."""
    anew = [(1, 2), (81, 4)]
    others = [member(number, db(90), log(number, 100, terms=anew)) for number in (1, 3)]
    evidence = survey(*others, member(2, db(150), log(2, 160, terms=[(1, 2), (81, 3)], commit=159)))
    verdict = decide(evidence)
    assert verdict.kind == "undecided"
    assert all(source.loss.unproven for source in verdict.sources), "whichever is chosen"
    assert named(verdict, "m1: db + own log").loss.unproven_code == "committed-on-other-timeline"
    alone = log(2, 160, terms=[(1, 2), (81, 3)], commit=159, sets=voters((0, (1, 2, 3)), (82, (2,))))
    verdict = decide(survey(*others, member(2, db(150), alone)))
    assert "committed-on-other-timeline" not in {source.loss.unproven_code for source in verdict.sources}, (
        "committed by itself alone"
    )


def test_a_db_of_a_later_term_than_the_only_log() -> None:
    """m1 led term 1 alone; m2's db is of term 2, and its log is gone: what it applied was committed, and m1 has not got it."""
    first = member(1, db(1, term=1), log(1, 11, terms=[(1, 1)], commit=1))
    second = member(2, db(2, term=2), GONE)
    verdict = decide(survey(first, second, lost(3)))
    assert (verdict.rule, verdict.kind) == ("H", model.UNDECIDED), verdict.summary
    assert verdict.rule_code == "db-other-incarnation"
    assert not next(source for source in verdict.sources if source.member == "m1").loss.known


def test_a_snapshot_that_is_ahead_of_what_serves() -> None:
    """The member was emptied, and founded anew; what it held lies beside."""
    fresh = member(1, db(4, of=peers(1)), log(1, 4, sets=voters((0, (1,)))), of=(1,))
    fresh = dataclasses.replace(fresh, live=dataclasses.replace(alive(1), revision=4, raft_index=4))
    verdict = decide(survey(fresh, snapshots=[snapshot(90, of=peers(1))]))
    assert (verdict.rule, verdict.kind) == ("B", model.UNDECIDED), verdict.summary
    assert verdict.rule_code == "snapshot-ahead-of-live"
    assert decide(survey(fresh, snapshots=[snapshot(4, of=peers(1))])).kind == model.HEALTHY


def test_an_unproven_promise_is_not_made_beside_a_db_that_does_not_count() -> None:
    """Its db is not its log's, and too few others are left to tell which of the two is the cluster's."""
    foreign = dataclasses.replace(db(200), footing=WalAlignment(kind="refuted", index=0, why="of another life"))
    verdict = decide(survey(member(1, foreign, log(1, 100)), lost(2), lost(3)))
    assert not any(source.loss.known for source in verdict.sources)
    beside = decide(survey(member(1, foreign, log(1, 100)), sound(2), lost(3)))
    assert (beside.rule, beside.kind) == ("H", model.UNDECIDED), beside.summary
    assert beside.rule_code == "db-other-incarnation"
    assert {"m1: bare db", "m2: db + own log"} <= {source.id for source in beside.sources}
    two = decide(survey(member(1, foreign, log(1, 100)), sound(2), sound(3)))
    assert two.start is not None
    assert two.start.members == ("m2", "m3")


@pytest.mark.parametrize(("value", "rule"), [("1f", "J"), ("2e", "H")])
def test_a_db_that_does_not_count_holds_nothing_more(value: str, rule: str) -> None:
    """What it holds is in another's db: nothing is to be feared for it. Nothing is known where they differ."""
    refuted = dataclasses.replace(db(200), footing=WalAlignment(kind="refuted", index=0, why="of another life"))
    stands = (MemberValue(member="m1", value="1f"), MemberValue(member="m2", value=value))
    evidence = survey(member(1, refuted, log(1, 100)), sound(2), lost(3))
    same = Comparison.records(refuted.revision, stands)
    verdict = decide(dataclasses.replace(evidence, compared=(same,)))
    assert verdict.rule == rule, verdict.summary
    assert {source.loss.known for source in verdict.sources if source.member == "m2"} == {rule == "J"}


def test_an_old_disk_beside_a_rebuilt_cluster_is_no_false_quorum() -> None:
    """A rebuild gives the cluster a new id, and its log begins again: a member that was off comes back with the old one."""
    serving = [dataclasses.replace(sound(n), live=alive(n)) for n in (1, 2)]
    old = member(3, db(9000, revision=90), log(3, 9000, cluster=FOREIGN))
    verdict = decide(survey(*serving, old))
    assert (verdict.rule, verdict.kind) == ("E", model.REPLACE_MEMBERS), verdict.summary


@pytest.mark.parametrize("with_log", [False, True], ids=["only its db is left", "its log has lost the end"])
def test_a_member_that_the_others_know_nothing_of(with_log: bool) -> None:
    """All founders were wiped and booted anew since it joined: nothing tells that it was removed, and only it holds the data."""
    of = peers(1, 2, 3, 4, learners=(4,))
    booted = [member(n, db(3, revision=1), log(n, 4, commit=3, near=5)) for n in (1, 2, 3)]
    joined = member(4, db(90, of=of), log(4, 80) if with_log else GONE)
    verdict = decide(survey(*booted, joined))
    assert verdict.start is None, verdict.summary
    assert "m4" in [source.member for source in verdict.sources]
    assert "member-removed" not in finding_codes(verdict, "m4")
    assert not any(source.loss.proven_none for source in verdict.sources)


def test_a_learner_has_applied_what_the_others_wrote_over() -> None:
    """Two that went back in time, or joined again with an empty disk, have gone on from an earlier entry in a later term."""
    sets = voters((0, THREE), learners=(4,))
    of = peers(1, 2, 3, 4, learners=(4,))
    back = [member(n, db(70, of=of), log(n, 100, terms=((1, 2), (81, 3)), commit=99, sets=sets)) for n in (1, 2)]
    learner = member(4, db(95, of=of), log(4, 75, commit=75, sets=sets, end="cut"))
    verdict = decide(survey(*back, lost(3), learner))
    assert verdict.kind == "undecided", verdict.summary
    assert verdict.basis.unproven_code == "committed-on-other-timeline"


def test_a_promoted_learner_does_not_know_it_yet() -> None:
    """It stands for no election, and gives its vote to nobody whose log is behind its own: where the leader that it had the last
    entry from is hurt, those who are left would wait for ever."""
    sets = (*voters((0, THREE), learners=(4,)), *voters((99, (1, 2, 3, 4))))
    of = peers(1, 2, 3, 4)
    those = [
        member(1, db(90, of=of), log(1, 99, commit=99, sets=sets, end="cut")),
        member(2, db(90, of=of), log(2, 99, commit=99, sets=sets)),
        member(3, db(90, of=of), log(3, 99, commit=99, sets=sets)),
        member(4, db(90, of=of), log(4, 100, commit=98, sets=sets)),
    ]
    verdict = decide(survey(*those))
    assert verdict.kind == "rebuild", verdict.summary
    assert verdict.no_start_code == "learner-ahead"
    assert verdict.sources[0].member == "m4"


def test_settings_that_cannot_be_read_are_no_lost_disk() -> None:
    """A path that was mistyped in the inventory: nobody has looked at the disk."""
    missing = Unknown(code="absent", unknown="/etc/m3.yml: No such file or directory")
    unseen = dataclasses.replace(lost(3), config=missing, data_dir="", db=missing, log=missing, process=missing)
    three = [dataclasses.replace(unseen, name=name) for name in ("m1", "m2", "m3")]
    assert decide(survey(*three)).kind == "undecided"
    serving = [dataclasses.replace(sound(number), live=alive(number)) for number in (1, 2)]
    verdict = decide(survey(*serving, unseen))
    assert verdict.summary == ONLY_NOT_SEEN


@pytest.mark.parametrize(("behind", "proven"), [(None, True), (3, False), (500, True)])
def test_a_broken_end_hides_only_so_much(behind: int | None, proven: bool) -> None:
    """One disk knows more to be committed than the other two can have held: these went back in time, whatever else is wrong."""
    ends = dataclasses.replace(log(2, 50, commit=49, end="broken"), behind=behind)
    verdict = decide(survey(sound(1, 400, at=390), member(2, db(40), ends), sound(3, 30, at=20)))
    assert verdict.kind == ("start as is" if proven else "rebuild"), verdict.summary
    assert verdict.sources[0].member == "m1"
    assert bool(verdict.sources[0].loss.unproven) != proven


def test_a_restored_disk_of_another_history_holds_what_it_was_restored_from() -> None:
    """All were restored from an older backup, and later, but for one, from a newer one, under one token: no log has that."""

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


def test_a_disk_that_was_restored_with_its_revision_raised_holds_no_more() -> None:
    """The two that went on hold all that its snapshot had."""
    raised = dataclasses.replace(db(3, revision=1_000_101), bumped=1_000_000)
    back = member(3, raised, dataclasses.replace(log(3, 3, commit=3), restored_at=3))
    verdict = decide(survey(sound(1, 200, at=190), sound(2, 200, at=190), back))
    assert verdict.kind == "start as is", verdict.summary
    assert start_loss(verdict.basis).proven_none


def _untied(held: str, its: str, revision: int) -> tuple[Comparison, ...]:
    stands = (MemberValue(member="m3", value=held), MemberValue(member="m1", value=its))
    return (Comparison.records(revision, stands),)


@pytest.mark.parametrize(
    ("held", "its", "rule"), [("60", "60", "I"), ("60", "61", "H"), ("60", "90", "H"), ("0", "1", "H")]
)
def test_a_disk_that_no_log_ties_to_the_others(held: str, its: str, rule: str) -> None:
    """It lags behind all that their logs still hold: what it alone has is of another history."""
    ahead = [member(n, db(300), log(n, 310, first=200)) for n in (1, 2)]
    behind = member(3, db(90), log(3, 100))
    untied = _untied(held, its, 80 if held == its else 91)
    verdict = decide(dataclasses.replace(survey(*ahead, behind), untied=untied))
    assert verdict.rule == rule, verdict.summary
    assert ("writes-not-confirmed" in finding_codes(verdict, "m3")) == (held == its)
    assert "writes-not-confirmed" not in finding_codes(verdict, "m1")


def test_a_disk_that_could_not_be_compared() -> None:
    """Nobody knows what it holds: that is said, and it is not replaced without a word."""
    serving = [dataclasses.replace(member(n, db(300), log(n, 310, first=200)), live=alive(n)) for n in (1, 2)]
    same = tuple(MemberValue(member=name, value="the same") for name in ("m3", "m1"))
    untied = (Comparison(what=NOT_COMPARED, stands=same),)
    told = dataclasses.replace(survey(*serving, member(3, db(90), log(3, 100))), untied=untied)
    assert "data-not-compared" in finding_codes(decide(told), "m3")
    assert "writes-not-confirmed" not in finding_codes(decide(told), "m3")


def test_a_disk_of_the_cluster_before_a_restore() -> None:
    """What serves was restored from something older than the disk of a member that is down: by its revision it lags."""
    began = dataclasses.replace(log(1, 100, cluster=FOREIGN), restored_at=3)
    serving = [
        dataclasses.replace(
            member(n, db(100, revision=300), dataclasses.replace(began, member_id=n)),
            live=dataclasses.replace(alive(n, cluster=FOREIGN), revision=300),
        )
        for n in (1, 2)
    ]
    older, newer = member(3, db(90, revision=150), log(3, 90)), member(3, db(90, revision=250), log(3, 90))
    assert decide(survey(*serving, older)).rule == "E"
    verdict = decide(survey(*serving, newer))
    assert verdict.rule == "B", verdict.summary
    assert verdict.rule_code == "disk-may-be-ahead-of-live"


def test_members_of_which_some_keep_no_configuration() -> None:
    """etcd 3.4 keeps none in its db: in the middle of an upgrade nobody is outvoted by that."""
    told = dataclasses.replace(db(90), configuration=((1, 2, 3), ()))
    silent = dataclasses.replace(db(90), configuration=((), ()))
    verdict = decide(survey(member(1, told, log(1, 100)), *(member(n, silent, log(n, 100)) for n in (2, 3))))
    assert verdict.start is not None
    assert "db-contradicted" not in finding_codes(verdict, "m1")


@pytest.mark.parametrize(("revision", "rule"), [(80, "I"), (300, "H")])
def test_a_snapshot_whose_checksum_is_wrong(revision: int, rule: str) -> None:
    """It says nothing against sound disks; where it is ahead of them, or all that is left, it is there to be chosen."""
    seal = dataclasses.replace(fault("snapshot"), kind="trailer")
    broken = dataclasses.replace(snapshot(revision), db=dataclasses.replace(db(revision, saved=True), faults=(seal,)))
    verdict = decide(survey(sound(1), sound(2), sound(3), snapshots=[broken]))
    assert verdict.rule == rule, verdict.summary
    assert (verdict.rule_code == "given-snapshot-unverified") == (rule == "H")
    bare = decide(survey(lost(1), lost(2), lost(3), snapshots=[broken]))
    assert [source.kind for source in bare.sources] == [model.SNAPSHOT]
    assert not bare.sources[0].loss.known
    assert bare.sources[0].loss.unknown_code == "snapshot-bad-checksum"


@pytest.mark.parametrize(("altered", "code"), [(False, "snapshot-other-incarnation"), (True, "")])
def test_an_older_snapshot_with_other_records(altered: bool, code: str) -> None:
    """Its lower revision does not make it an earlier state of these disks, unless the db it differs from is the wrong one."""
    its_db = dataclasses.replace(db(90), footing=WalAlignment(kind="altered" if altered else "records", index=90))
    saved = snapshot(60)
    differ = Comparison.records(60, (MemberValue(member="m1", value="a"), MemberValue(member=saved.name, value="b")))
    evidence = survey(member(1, its_db, log(1, 100)), lost(2), lost(3), snapshots=[saved])
    assert named(decide(dataclasses.replace(evidence, compared=(differ,))), saved.name).loss.unknown_code == code


@pytest.mark.parametrize(("born_term", "revision", "lost_writes"), [(1, 95, 0), (2, 90, 0), (2, 60, 0), (2, 95, 5)])
def test_snapshot_writes_that_no_db_has_applied(born_term: int, revision: int, lost_writes: int) -> None:
    """They count as lost only if a member was emptied: it may have voted twice, so the WALs may have other writes."""
    third = member(3, db(90), dataclasses.replace(log(3, 100), born_term=born_term, founders=THREE))
    saved = snapshot(revision)
    same = Comparison.records(
        min(revision, 90), (MemberValue(member="m1", value="a"), MemberValue(member=saved.name, value="a"))
    )
    verdict = decide(dataclasses.replace(survey(sound(1), sound(2), third, snapshots=[saved]), compared=(same,)))
    loss = named(verdict, "m1: db + own log").loss
    assert (loss.at_most, loss.unproven_code) == (lost_writes, "snapshot-unconfirmed" if lost_writes else "")
    assert (verdict.start is None) == bool(lost_writes)


def test_a_db_of_a_later_term_than_its_truncated_wal() -> None:
    """The term makes the db look contradicted, but it has a write that the two others lack: they do not simply start."""
    terms = [(1, 2), (95, 3)]
    others = [member(n, db(90), log(n, 100, terms=terms)) for n in (1, 2)]
    ahead = dataclasses.replace(db(101, term=3), footing=WalAlignment(kind="beyond", index=93, extra=7))
    verdict = decide(survey(*others, member(3, ahead, log(3, 93, refusals=("it would swallow writes",)))))
    assert verdict.no_start_code == "commit-beyond-wals"
    assert best(verdict).id == "m3: bare db"


def test_two_leaders_of_one_term() -> None:
    """m1's entries of term 3 begin where the others still have term 2. It was not deposed: its writes may be acknowledged."""
    first = member(1, db(90), log(1, 96, terms=[(1, 2), (94, 3)], commit=93))
    others = [member(n, db(90), log(n, 100, terms=[(1, 2), (98, 3)])) for n in (2, 3)]
    verdict = decide(survey(first, *others))
    assert verdict.start is None
    assert "divergent-timeline" in finding_codes(verdict)
    assert named(verdict, "m2: db + own log").loss.at_most == 3


def test_snapshots_at_one_path_on_two_hosts() -> None:
    """The older one does not hide that the other is ahead of the running cluster."""
    saved = [dataclasses.replace(snapshot(at), host=host, found=True) for host, at in (("host1", 50), ("host2", 350))]
    serving = [dataclasses.replace(sound(n), live=alive(n)) for n in THREE]
    assert decide(survey(*serving, snapshots=saved)).rule_code == "snapshot-ahead-of-live"


def test_a_restored_member_that_serves_with_slightly_other_data() -> None:
    """A small difference at the same entry is a write in flight, unless that member was restored next to the others."""
    serving = [
        dataclasses.replace(
            sound(n), live=dataclasses.replace(alive(n), applied_index=100, revision=100 + 5 * (n == 3))
        )
        for n in THREE
    ]
    assert decide(survey(*serving)).rule_code == "healthy"
    assert decide(survey(*serving[:2], restored(serving[2], 3))).rule_code == "live-data-differs"
