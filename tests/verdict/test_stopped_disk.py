"""One rule decides whether a stopped disk is ahead of the running cluster, for the verdict and for the procedures."""

from dataclasses import replace

import pytest

from requorum.survey.evidence.leftovers import LeftoverRun, Leftovers
from requorum.survey.evidence.model import Fork, VoterSet, WalAlignment
from requorum.verdict.checks.stopped_disk import reason_to_keep_disk
from requorum.verdict.codes import Reason
from requorum.verdict.decide import decide
from requorum.verdict.recovery.members import last_resorts
from tests.helpers.evidence import GONE, THREE, alive, db, finding_codes, log, lost, member, peers, sound, survey

REFUTED = WalAlignment(kind="refuted", index=0, why="no entry wrote it")


def serving(number, *, last=100, terms=(), members=THREE, sets=(), **status):
    """Return a member that serves revision 100 after entry 100."""
    live = replace(alive(number), applied_index=100, members=peers(*members), **status)
    return member(number, db(90), log(number, last, terms=terms, commit=100, sets=sets), live=live)


def running(stopped):
    return replace(stopped, process=replace(stopped.process, pids=(7,)))


def rule_code_for(third, *others, **fields):
    """Return the verdict's rule code, after checking that the procedures keep the disk exactly if the verdict does."""
    evidence = replace(survey(*(others or (serving(1), serving(2))), third), **fields)
    verdict = decide(evidence)
    assert bool(reason_to_keep_disk(evidence, third)) == (verdict.rule == "B")
    assert not any(reason_to_keep_disk(evidence, other) for other in evidence.members[:-1])
    return verdict.rule_code


NOT_AHEAD = {
    "lags": sound(3, 80, at=70),
    "in sync": member(3, db(100), log(3, 100, commit=100)),
    "uncommitted tail": member(3, db(90), log(3, 150, commit=100)),
    "empty": lost(3),
    "lags and is damaged": member(3, db(70, faults=1), log(3, 80, hole=40)),
    "wrong index that its records correct": member(3, db(9000, applied=90), log(3, 95)),
    "earlier cluster with a lower revision": member(3, db(9000, revision=100), log(3, 9000, cluster=0xBAD)),
    "runs and has advanced a little": running(member(3, db(105), log(3, 105, commit=100))),
}
AHEAD = {
    "commit": member(3, db(90), log(3, 102, commit=101)),
    "db without a WAL": member(3, db(117), GONE),
    "responds without a leader": replace(sound(3, 300), live=alive(3, leader=0)),
}
MAY_BE_AHEAD = {
    "runs but does not respond": running(sound(3, 300)),
    "one revision": member(3, db(90, revision=101), GONE),
    "one entry": member(3, db(101, revision=90), GONE),
    "commit beyond its own WAL": member(3, db(90), log(3, 95, commit=120)),
    "db of other members next to this WAL": member(3, db(90, revision=300, of=peers(7, 8, 9)), log(3, 90)),
    "other cluster": member(3, db(90), log(3, 101, cluster=0xBAD)),
    "other cluster without a WAL": member(3, db(5, revision=101, of=peers(7, 8, 9)), GONE),
    "unknown cluster": member(3, db(5, revision=90), log(3, 50, cluster=0)),
}


@pytest.mark.parametrize("case", NOT_AHEAD)
def test_disk_that_is_not_ahead_leaves_the_quorum_trusted(case):
    assert rule_code_for(NOT_AHEAD[case]) == "quorum-running"


@pytest.mark.parametrize("case", AHEAD)
def test_disk_that_is_ahead_is_reported(case):
    assert rule_code_for(AHEAD[case]) == "disk-ahead-of-live"


@pytest.mark.parametrize("case", MAY_BE_AHEAD)
def test_disk_that_may_be_ahead_is_reported(case):
    assert rule_code_for(MAY_BE_AHEAD[case]) == "disk-may-be-ahead-of-live"


@pytest.mark.parametrize(("commit", "expected"), [(94, "quorum-running"), (95, "disk-ahead-of-live")])
def test_overwritten_entries_matter_only_if_committed(commit, expected):
    others = [serving(n, terms=[(1, 2), (95, 3)]) for n in (1, 2)]
    assert rule_code_for(member(3, db(90), log(3, 97, commit=commit)), *others) == expected


@pytest.mark.parametrize(
    ("third", "expected"),
    [
        (member(3, db(90, revision=300, faults=1), GONE), "quorum-running"),
        (member(3, db(300, revision=1, faults=1), GONE), "disk-may-be-ahead-of-live"),
        (member(3, replace(db(90, revision=300), footing=REFUTED), log(3, 90)), "quorum-running"),
        (member(3, replace(db(90), revision=300, compact_revision=300), log(3, 90)), "quorum-running"),
        (member(3, db(300, faults=1), GONE), "disk-may-be-ahead-of-live"),
        (member(3, db(90, revision=300), log(3, 90)), "disk-may-be-ahead-of-live"),
    ],
)
def test_untrusted_db_never_proves_a_false_quorum(third, expected):
    assert rule_code_for(third) == expected
    codes = finding_codes(decide(survey(serving(1), serving(2), third)))
    assert codes & {"false-quorum", "db-revision-untrusted"} == {"db-revision-untrusted"}


def test_wal_next_to_a_damaged_db_still_proves_a_false_quorum():
    third = member(3, db(300, faults=1), log(3, 300))
    assert rule_code_for(third) == "disk-ahead-of-live"
    assert "false-quorum" in finding_codes(decide(survey(serving(1), serving(2), third)))


def test_crashed_leader_is_not_ahead_if_a_follower_has_its_entries():
    """The follower has not yet learned that the entries were committed."""
    leader = member(3, db(103), log(3, 103, commit=103))
    assert rule_code_for(leader, serving(1, last=103), serving(2)) == "quorum-running"
    assert rule_code_for(leader, serving(1, last=102), serving(2)) == "disk-ahead-of-live"
    assert rule_code_for(member(3, db(103), GONE), serving(1, last=103), serving(2)) == "disk-may-be-ahead-of-live"
    forks = (Fork(index=102, term=2, groups=(("m1",), ("m3",))),)
    assert rule_code_for(leader, serving(1, last=103), serving(2), forks=forks) == "disk-ahead-of-live"


@pytest.mark.parametrize(("members", "expected"), [((1, 2), "quorum-running"), ((1,), "live-cluster-forced")])
def test_unlisted_member_counts_as_removed_only_if_a_majority_remains(members, expected):
    assert rule_code_for(sound(3, 95), *(serving(n, members=members) for n in members)) == expected


@pytest.mark.parametrize(("commit", "expected"), [(95, "quorum-running"), (96, "disk-may-be-ahead-of-live")])
def test_writes_committed_after_the_restore_point_may_be_ahead(commit, expected):
    """The live cluster was restored at revision 95. The old disk's db is older than that, but its WAL may be newer."""
    wals = [replace(log(n, 53, cluster=0xBAD, near=4), restored_at=3) for n in (1, 2)]
    others = [
        member(n, db(53, revision=145), wal, live=replace(alive(n, cluster=0xBAD), revision=145, raft_index=53))
        for n, wal in enumerate(wals, 1)
    ]
    assert rule_code_for(member(3, db(90), log(3, 100, commit=commit)), *others) == expected


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        ([(0xBAD, 90)] * 2, "quorum-running"),
        ([(0xBAD, 89)] * 2, "disk-may-be-ahead-of-live"),
        ([(0xBAD, 90), (0xBAD, 0)], "disk-may-be-ahead-of-live"),
        ([(0xF00, 90)] * 2, "disk-may-be-ahead-of-live"),
    ],
)
def test_the_record_of_a_rebuild_replaces_the_estimate(records, expected):
    """The estimate puts the restore at revision 50. The record applies only if every member has it for this cluster."""
    rebuilt = []
    for n, (cluster, revision) in enumerate(records, 1):
        run = LeftoverRun(run="r", path="/r", cluster="c", state="finished", holds=())
        leftovers = Leftovers(runs=(replace(run, rebuilt_cluster_id=cluster, source_revision=revision),))
        wal = replace(log(n, 53, cluster=0xBAD, near=4), restored_at=3)
        rebuilt.append(replace(member(n, db(53, revision=100), wal, live=alive(n, cluster=0xBAD)), around=leftovers))
    assert rule_code_for(member(3, db(90), log(3, 90, commit=90)), *rebuilt) == expected


@pytest.mark.parametrize(
    ("rebuilt_id", "listed", "old_db", "expected"),
    [
        (0xBAD, (1, 2), GONE, "quorum-running"),
        (0xBAD, (1, 2), db(284, revision=90, of=peers(7, 8, 9)), "quorum-running"),
        (0xBAD, (1, 2), db(284, revision=300, of=peers(7, 8, 9)), "disk-may-be-ahead-of-live"),
        (0xBAD, (1, 2, 3), GONE, "disk-may-be-ahead-of-live"),
        (0xF00, (1, 2), GONE, "disk-may-be-ahead-of-live"),
    ],
)
def test_snap_file_from_before_a_rebuild_is_not_ahead(rebuilt_id, listed, old_db, expected):
    """The WAL is destroyed, so only the .snap file has an index."""
    run = LeftoverRun(run="r", path="/r", cluster="c", state="finished", holds=())
    record = Leftovers(runs=(replace(run, rebuilt_cluster_id=rebuilt_id, source_revision=90),))
    rebuilt = []
    for n in (1, 2):
        live = replace(alive(n, cluster=0xBAD), members=peers(*listed))
        rebuilt.append(member(n, db(53, revision=100), log(n, 53, cluster=0xBAD), live=live))
    wal = replace(log(3, 1, cluster=0), member_id=0, runs=(), last_index=0, commit=284, voter_sets=())
    assert rule_code_for(member(3, old_db, wal), replace(rebuilt[0], around=record), rebuilt[1]) == expected


def test_no_disk_is_ahead_without_a_live_cluster():
    evidence = survey(sound(1), sound(2), sound(3, 300))
    assert reason_to_keep_disk(evidence, evidence.members[2]) == ""


def test_an_estimate_does_not_block_replacing_a_member_that_returned_after_a_rebuild():
    """The rebuilt cluster has taken writes, so the revision at which it began is underestimated."""
    wals = {n: replace(log(n, 53, cluster=0xBAD, near=4), restored_at=3) for n in (1, 2)}
    rebuilt = [member(n, db(53, revision=100), wal, live=alive(n, cluster=0xBAD)) for n, wal in wals.items()]
    old = member(3, db(90), log(3, 90, commit=90))
    assert reason_to_keep_disk(survey(*rebuilt, old), old)
    assert not reason_to_keep_disk(survey(*rebuilt, running(old)), running(old))


@pytest.mark.parametrize(
    ("later", "expected"), [([(1, 2)], "quorum-running"), ([(1, 2), (1,), (1, 2)], "live-cluster-forced")]
)
def test_removed_leader_with_an_overwritten_tail_is_no_sign_of_force(later, expected):
    sets = (
        VoterSet(index=1, voters=THREE, learners=()),
        *(VoterSet(index=index, voters=voters, learners=()) for index, voters in enumerate(later, 96)),
    )
    others = [serving(number, terms=((1, 2), (95, 3)), members=(1, 2), sets=sets) for number in (1, 2)]
    assert rule_code_for(member(3, db(90), log(3, 95, commit=94)), *others) == expected


@pytest.mark.parametrize(("index", "advised"), [(95, True), (400, False)])
def test_serving_outlier_is_replaced_only_if_it_is_not_ahead(index, advised):
    outlier = replace(serving(3, revision=index), db=replace(db(index), footing=REFUTED))
    verdict = decide(survey(serving(1), serving(2), outlier))
    assert "live-data-differs" in finding_codes(verdict)
    assert verdict.outliers == (("m3",) if advised else ())


def test_altered_db_of_an_excluded_member_is_offered_only_with_a_warning():
    altered = replace(db(90), footing=WalAlignment(kind="altered", index=90, why="no entry wrote revision 7"))
    (source,) = last_resorts(member(3, altered, log(3, 100)), Reason("ambiguous", "the member was removed"))
    assert not source.revision_exact
    assert "no entry wrote revision 7" in repr(source.loss)
