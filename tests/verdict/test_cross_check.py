"""The cross-check detects an understated loss and accepts a correct one."""

import dataclasses

import pytest

from requorum.survey.evidence.model import (
    NO_COMPARABLE_RECORDS,
    Comparison,
    Fork,
    IndexRange,
    LogEvidence,
    MemberValue,
    MergedWal,
    ReplayResult,
    Survey,
    Unknown,
    WalSlice,
)
from requorum.verdict.decide import decide
from requorum.verdict.loss.cross_check import count_missed_writes, cross_check_source, cross_check_start
from requorum.verdict.model import Loss, Source, StartAsIs
from tests.helpers.backups import backup, wal_copy_ahead, wals_and_backup, with_replays
from tests.helpers.evidence import CLUSTER, db, log, lost, member, snapshot, sound, survey, voters

NO_LOSS = Loss(at_most=0, exact=True, why=(), unproven="")


def source_with_loss(evidence: Survey, name: str, loss: Loss = NO_LOSS) -> Source:
    """Return the named recovery source with its loss overridden, by default with no loss."""
    source = next(source for source in decide(evidence).sources if source.id == name)
    return dataclasses.replace(source, loss=loss)


def damaged_wals(last: int) -> Survey:
    """Return a survey in which every WAL is damaged. m3's WAL ends at ``last``, and the others at entry 100."""
    return survey(
        member(1, db(90), log(1, 100, hole=40)),
        member(2, db(90), log(2, 100, hole=50)),
        member(3, db(80), log(3, last, commit=99, hole=60)),
    )


def test_correct_loss_is_accepted() -> None:
    for evidence in (damaged_wals(100), damaged_wals(120), survey(sound(1), lost(2), lost(3))):
        best = decide(evidence).sources[0]
        assert cross_check_source(evidence, best) == ""


def test_wal_with_only_a_snapshot_is_accepted() -> None:
    """m1 received all of its data as a snapshot from the leader, so its WAL has no entries."""
    sent = dataclasses.replace(log(1, 100), runs=(), possible_writes=(), classified_above=100, voter_sets=())
    evidence = survey(member(1, db(100), sent), member(2, db(100), log(2, 100)), member(3, db(100), log(3, 100)))
    start = StartAsIs(members=("m1", "m2", "m3"), first=("m1", "m2"), left_behind=(), revision=100)
    assert cross_check_start(evidence, start) == ""


def test_entries_only_in_another_wal_are_detected() -> None:
    evidence = damaged_wals(120)
    assert "lacks 20 entries found on m3," in cross_check_source(
        evidence, source_with_loss(evidence, "m1: db + own log")
    )


def test_failed_transaction_counts_unless_a_replay_proves_it_wrote_nothing() -> None:
    evidence = damaged_wals(101)
    name = "m1: db + own log"
    assert "lacks 1 entry found on m3," in cross_check_source(evidence, source_with_loss(evidence, name))
    tail = ReplayResult(
        from_index=90, to_index=101, to_term=2, revision=100, writes=(IndexRange(first=91, last=100),), doubts=()
    )
    pieces = (WalSlice(member="m1", first=91, last=100, why=""), WalSlice(member="m3", first=101, last=101, why=""))
    merged = MergedWal(follows="m3", base="m1", pieces=pieces, tail=tail)
    known = dataclasses.replace(evidence, merged=(merged,))
    assert cross_check_source(known, source_with_loss(known, name)), "m3's own replay shows a write"
    third = dataclasses.replace(evidence.members[2], tail=Unknown(unknown="the WAL has a gap"))
    evidence = dataclasses.replace(evidence, members=(*evidence.members[:2], third))
    known = dataclasses.replace(evidence, merged=(merged,))
    assert cross_check_source(known, source_with_loss(known, name)) == ""
    twice = dataclasses.replace(evidence.members[1], log=log(2, 101, hole=50), tail=third.tail)
    both = dataclasses.replace(known, members=(evidence.members[0], twice, third))
    assert cross_check_source(both, source_with_loss(both, name)) == "", (
        "m2 has the same entry, so the replay of m3's WAL covers it"
    )
    other = dataclasses.replace(both, forks=(Fork(index=101, term=2, groups=(("m2",), ("m3",))),))
    assert "lacks 1 entry found on m2," in cross_check_source(other, source_with_loss(known, name)), (
        "m2's is another entry"
    )
    doubtful = dataclasses.replace(merged, tail=dataclasses.replace(tail, doubts=("a range",)))
    assert cross_check_source(dataclasses.replace(evidence, merged=(doubtful,)), source_with_loss(evidence, name))


def test_loss_that_covers_the_missing_entries_is_accepted() -> None:
    evidence = damaged_wals(120)
    loss = Loss(at_most=20, exact=False, why=(), unproven="")
    assert cross_check_source(evidence, source_with_loss(evidence, "m1: db + own log", loss)) == ""


def test_records_only_in_another_db_are_detected() -> None:
    evidence = survey(
        member(1, db(90), log(1, 100, hole=40)), member(2, db(130), log(2, 20, hole=3, commit=20)), lost(3)
    )
    assert "m2's db has records up to revision 130" in cross_check_source(
        evidence, source_with_loss(evidence, "m1: db + own log")
    )


def test_different_entries_with_the_same_index_and_term_are_detected() -> None:
    evidence = dataclasses.replace(damaged_wals(100), forks=(Fork(index=81, term=2, groups=(("m1", "m2"), ("m3",))),))
    assert "m3, starting at entry 81" in cross_check_source(evidence, source_with_loss(evidence, "m1: db + own log"))


@pytest.mark.parametrize(("commit", "lacks"), [(94, ""), (97, "m3, starting at entry 95")])
def test_entries_of_a_deposed_leader_count_only_if_committed(commit: int, lacks: str) -> None:
    later = [(1, 2), (95, 3)]
    evidence = survey(
        member(1, db(90), log(1, 96, terms=later, commit=94, hole=40)),
        member(2, db(90), log(2, 96, terms=later, commit=94, hole=50)),
        member(3, db(80), log(3, 100, commit=commit)),
    )
    source = next(source for source in decide(evidence).sources if source.member == "m1")
    refusal = cross_check_source(evidence, dataclasses.replace(source, loss=NO_LOSS))
    assert (lacks in refusal) if lacks else not refusal


def test_deposed_leaders_entry_below_the_base_db_is_ignored() -> None:
    """m3 appended entry 3 in term 2 and never replicated it. The other WALs have that index in term 1, then term 3."""
    later = [(1, 1), (4, 3)]
    evidence = survey(
        member(1, db(90, faults=1), log(1, 100, terms=later, commit=90)),
        member(2, db(91, term=3), log(2, 99, terms=later, commit=91, hole=95)),
        member(3, db(2), log(3, 3, terms=[(1, 1), (3, 2)], commit=2)),
    )
    tail = ReplayResult(
        from_index=91, to_index=100, to_term=3, revision=100, writes=(IndexRange(first=92, last=100),), doubts=()
    )
    pieces = (WalSlice(member="m1", first=92, last=100, why=""),)
    evidence = dataclasses.replace(evidence, merged=(MergedWal(follows="m1", base="m2", pieces=pieces, tail=tail),))
    verdict = decide(evidence)
    assert verdict.sources[0].id == "merged log on m2's db"
    assert cross_check_source(evidence, verdict.sources[0]) == ""
    assert verdict.kind == "rebuild"


def test_start_without_the_newest_wal_is_detected() -> None:
    evidence = survey(sound(1), sound(2), member(3, db(90), log(3, 110, terms=[(1, 2), (101, 3)], hole=4, commit=99)))
    start = StartAsIs(members=("m1", "m2"), first=("m1", "m2"), left_behind=(), revision=100)
    assert "lacks 10 entries found on m3," in cross_check_start(evidence, start)
    whole = survey(sound(1), sound(2), sound(3))
    assert cross_check_start(whole, start) == ""


@pytest.mark.parametrize(
    ("ends", "holders"),
    [
        ((100, 100, 100), ""),
        ((100, 100, 103), "m4,"),
        ((100, 103, 103), "m1, m3 and m4,"),
    ],
)
def test_entries_of_a_removed_leader_count_only_if_a_quorum_may_have_them(
    ends: tuple[int, int, int], holders: str
) -> None:
    """A leader keeps appending entries for a moment after its removal."""
    four = (1, 2, 3, 4)
    sets = voters((0, four), (96, (2, 3, 4)))
    removed = member(1, db(98), log(1, 103, sets=sets, commit=99), of=four)
    rest = [
        member(number, db(98), log(number, end, sets=sets, commit=99), of=four)
        for number, end in zip((2, 3, 4), ends, strict=True)
    ]
    evidence = survey(removed, *rest)
    refusal = cross_check_source(evidence, source_with_loss(evidence, "m2: db + own log"))
    assert refusal.partition(" found on ")[2].startswith(holders)
    assert bool(refusal) == bool(holders)
    if not holders:
        assert decide(evidence).kind == "start as is"
    unread = [dataclasses.replace(member, log=Unknown(unknown="it cannot be read")) for member in rest[1:]]
    evidence = survey(removed, rest[0], *unread)
    refusal = cross_check_source(evidence, source_with_loss(evidence, "m2: db + own log"))
    assert "lacks 3 entries found on m1," in refusal, "too few readable WALs show that a quorum lacks the entries"
    lossy = []
    for voter in rest:
        assert isinstance(voter.log, LogEvidence)
        lossy.append(dataclasses.replace(voter, log=dataclasses.replace(voter.log, commit=voter.log.last_index + 1)))
    evidence = survey(removed, *lossy)
    refusal = cross_check_source(evidence, source_with_loss(evidence, "m2: db + own log"))
    assert "lacks 3 entries found on m1" in refusal, (
        "a WAL that ends before its commit index may have lost further entries"
    )


def missed_writes(evidence: Survey, cluster: int = CLUSTER) -> int:
    """Return how many writes the cross-check finds missing from the survey's snapshot."""
    source = source_with_loss(dataclasses.replace(evidence, compared=()), evidence.snapshots[0].name)
    assert bool(cross_check_source(evidence, source, cluster)) == bool(count_missed_writes(evidence, source, cluster))
    return count_missed_writes(evidence, source, cluster)


@pytest.mark.parametrize(("revision", "writes"), [(60, 40), (95, 5), (100, 0), (350, 0)])
def test_snapshot_lacks_the_later_writes_in_dbs_and_wals(revision: int, writes: int) -> None:
    evidence = survey(sound(1), sound(2, 98, at=80), lost(3), snapshots=[snapshot(revision)])
    assert missed_writes(evidence) == writes
    assert not any(cross_check_source(evidence, source, CLUSTER) for source in decide(evidence).sources)


def test_snapshot_is_compared_with_the_wals_if_no_db_is_usable() -> None:
    """Each of the 100 entries is a write, and revision 1 is the empty store."""
    assert missed_writes(survey(member(1, db(90, faults=1), log(1, 100)), snapshots=[snapshot(61)])) == 40


def test_a_snapshot_with_other_records_lacks_everything() -> None:
    saved = snapshot(60)
    differ = Comparison.records(60, (MemberValue(member="m1", value="a"), MemberValue(member=saved.name, value="b")))
    assert missed_writes(dataclasses.replace(survey(sound(1), snapshots=[saved]), compared=(differ,))) == 99


def test_a_snapshot_is_compared_with_its_own_cluster() -> None:
    foreign = member(3, db(20), log(3, 900, cluster=0xBAD))
    evidence = survey(sound(1), sound(2), foreign, snapshots=[snapshot(60)])
    assert (missed_writes(evidence), missed_writes(evidence, 0xBAD)) == (40, 840)


def removed_leader(commit: int, *others: int, hole: int = 0, snapshots=()) -> Survey:
    """Return a survey with a removed leader, whose last 30 entries the first computation does not count."""
    four = (1, 2, 3, 4)
    sets = voters((0, four), (96, (2, 3, 4)))
    leader = member(1, db(90), log(1, 130, commit=commit, sets=sets), of=four)
    rest = [member(n, db(90), log(n, 100, commit=96, hole=hole, sets=sets), of=four) for n in others]
    same = tuple(
        MemberValue(member=name, value="a") for name in ("m1", "m3", "m4", *(saved.name for saved in snapshots))
    )
    return dataclasses.replace(survey(leader, *rest, snapshots=snapshots), compared=(Comparison.records(90, same),))


def test_a_disagreement_about_a_snapshot_leaves_the_verdict_undecided() -> None:
    """The snapshot is the best source, and its stated loss includes the writes that only the cross-check found."""
    saved = snapshot(101)
    verdict = decide(removed_leader(96, 4, hole=92, snapshots=[saved]))
    assert (verdict.rule, verdict.rule_code) == ("N", "rebuild-cross-check-failed")
    assert (verdict.source.id, verdict.source.loss.at_most) == (saved.name, 29)


def test_a_disagreement_about_a_start_leaves_the_verdict_undecided() -> None:
    """Two of the three remaining voters could start, but the removed leader knows of later commits."""
    verdict = decide(removed_leader(103, 3, 4))
    assert (verdict.rule, verdict.rule_code, verdict.start) == ("M", "start-cross-check-failed", None)
    assert verdict.sources[0].loss.unproven_code == "cross-check-disagrees"


@pytest.mark.parametrize(
    ("evidence", "name", "missed"),
    [
        (wals_and_backup(), "snapshot /60.db + WAL", 0),
        (wals_and_backup(), "snapshot /60.db", 40),
        (wals_and_backup(hole=81), "snapshot /60.db + WAL", 19),
        (wal_copy_ahead(), "merged log on m1's db (/copy/wal)", 0),
        (wal_copy_ahead(), "m1: db + own log", 20),
    ],
)
def test_backups_and_wal_copies_are_counted(evidence, name, missed) -> None:
    assert count_missed_writes(evidence, source_with_loss(evidence, name), CLUSTER) == missed


def test_backup_that_fits_the_wal_is_accepted_although_it_shares_no_record_with_an_old_db() -> None:
    saved = backup(60)
    evidence = survey(*(member(n, db(20), log(n, 100, hole=30)) for n in (1, 2, 3)), snapshots=[saved])
    values = (MemberValue(member="m1", value=""), MemberValue(member=saved.name, value=NO_COMPARABLE_RECORDS))
    verdict = decide(
        dataclasses.replace(with_replays(evidence, saved.name), compared=(Comparison.records(20, values),))
    )
    assert (verdict.rule_code, verdict.source.id) == ("rebuild", "snapshot /60.db + WAL")


def test_entries_that_another_wal_shows_not_to_be_writes_are_not_counted() -> None:
    """Only m1's WAL was classified before entry 91. Entries 70 to 79 are not writes."""
    writes = (IndexRange(first=1, last=69), IndexRange(first=80, last=100))
    evidence = survey(
        member(1, db(50), dataclasses.replace(log(1, 100, hole=51), possible_writes=writes)),
        member(2, db(95, faults=1), dataclasses.replace(log(2, 100, hole=51, near=91), classified_above=90)),
        lost(3),
    )
    assert count_missed_writes(evidence, source_with_loss(evidence, "m1: bare db")) == 39
    assert decide(evidence).kind == "rebuild"
