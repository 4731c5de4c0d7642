"""A revision bump is not a write."""

from dataclasses import replace

import pytest

from requorum.survey.evidence import revision_bumps
from requorum.survey.evidence.leftovers import LeftoverRun, Leftovers
from requorum.survey.evidence.majority import max_unique_writes
from requorum.survey.evidence.model import Comparison, MemberValue
from requorum.verdict.decide import decide
from requorum.verdict.explain.text import loss_text
from requorum.verdict.loss.cross_check import cross_check_source
from tests.helpers.evidence import CLUSTER, THREE, db, log, member, snapshot, survey

BUMP = 1_000_000_000
RUN = LeftoverRun(
    run="R-1",
    path="/w/R-1",
    cluster="demo",
    state="finished",
    holds=(),
    rebuilt_cluster_id=CLUSTER,
    bumped_from=50,
    least_revision=BUMP + 50,
)


def rebuilt(number, *runs):
    """Return a member that was restored at revision 50 with a bump, and has taken 17 writes since."""
    wal = replace(log(number, 20, commit=20), restored_at=3)
    return replace(member(number, db(20, revision=BUMP + 67), wal), around=Leftovers(runs=runs))


def backup_of(*runs):
    """Return the survey of a rebuilt cluster, and its backup of revision 40 as a source."""
    evidence = survey(*(rebuilt(number, *runs) for number in THREE), snapshots=[snapshot(40)])
    return evidence, next(source for source in decide(evidence).sources if source.kind == "snapshot")


def unique_writes(disk, shared):
    same, other = (
        tuple(MemberValue(member=name, value=value or name) for name in ("m1", "m2")) for value in ("same", "")
    )
    return max_unique_writes(disk, [Comparison.records(shared, same), Comparison.records(disk.db.revision, other)])


@pytest.mark.parametrize(
    ("low", "high", "writes"),
    [(40, 45, 5), (40, BUMP + 67, 27), (60, BUMP + 67, 17), (50, BUMP + 50, 1), (BUMP + 60, BUMP + 67, 7), (45, 40, 0)],
)
def test_only_skipped_revisions_are_left_out(low, high, writes):
    assert revision_bumps.writes_between(low, high, [RUN]) == writes


def test_records_that_disagree_give_the_higher_count():
    assert revision_bumps.writes_between(40, BUMP + 67, [RUN, replace(RUN, bumped_from=0)]) == BUMP + 27


def test_both_computations_of_a_loss_exclude_a_recorded_bump():
    evidence, backup = backup_of(RUN)
    assert backup.loss.at_most == 27
    assert not cross_check_source(evidence, backup, CLUSTER)
    assert cross_check_source(evidence, replace(backup, loss=replace(backup.loss, at_most=26)), CLUSTER)


@pytest.mark.parametrize("runs", [(), (replace(RUN, rebuilt_cluster_id=0xBAD),)], ids=["cleaned up", "other cluster"])
def test_without_a_record_the_loss_is_only_a_bound_in_revisions(runs):
    _, backup = backup_of(*runs)
    assert (backup.loss.at_most, backup.loss.exact) == (BUMP + 27, False)
    assert revision_bumps.format_max_writes(BUMP + 27) in loss_text(backup.loss)


@pytest.mark.parametrize("runs", [(), (RUN,)])
def test_a_restore_from_before_a_bump_reuses_no_revision(runs):
    _, backup = backup_of(*runs)
    assert backup.revision + backup.bump > BUMP + 67


def test_unique_writes_of_a_disk_exclude_its_bump():
    assert unique_writes(rebuilt(1, RUN), 45) == 22


def test_bump_of_an_unverified_rebuild_is_read_from_the_db():
    restored = replace(db(3, revision=BUMP + 50), bumped=BUMP)
    disk = member(1, restored, replace(log(1, 3, commit=3), restored_at=3))
    assert unique_writes(replace(disk, around=Leftovers(runs=(replace(RUN, rebuilt_cluster_id=0),))), 45) == 5
