"""Builders of surveys with backups and WAL copies, in which entry N writes revision N."""

from dataclasses import replace

from requorum.survey.evidence.bases import find_base
from requorum.survey.evidence.merge_plan import plan_replays
from requorum.survey.evidence.model import BaseFit, MergedWal, SnapshotEvidence, SnapshotTimeline, WalCopy
from requorum.survey.evidence.wal_timeline import list_timelines

from .evidence import GONE, THREE, db, log, lost, member, peers, replay_result, sound, survey, voters


def backup(index, *, day=1, **fields):
    """Return the snapshot ``/INDEX.db``, saved on a day in December."""
    saved = db(index, saved=True, path=f"/{index}.db", **fields)
    return SnapshotEvidence(path=saved.path, host="", db=replace(saved, modified=f"2025-12-{day:02} 00:00:00 UTC"))


def with_replays(evidence, name, kind="proven"):
    """Add the fit of the base ``name`` with the longest WAL, and the replay that it allows."""
    timeline, base = list_timelines(evidence.members, (), evidence.wal_copies)[-1], find_base(evidence, name)
    fit = BaseFit(base=name, follows=timeline.head.name, kind=kind, index=base.db.applied_index, why="a reason")
    merged = tuple(
        MergedWal(follows=plan.follows, base=name, pieces=plan.slices, tail=replay_result(base.db, timeline.wal))
        for plan in plan_replays(timeline, [(base, fit)])
    )
    return replace(evidence, fits=(fit,), merged=merged)


def wals_and_backup(kind="proven", *, index=60, hole=0):
    """Return a survey of a backup and three members that have no db, and entries 40 to 100."""
    members = (member(n, GONE, log(n, 100, first=40, hole=hole)) for n in THREE)
    return with_replays(survey(*members, snapshots=[backup(index)]), backup(index).name, kind)


def gap_after_backup():
    return wals_and_backup(hole=81)


def wal_copy_ahead():
    """Return a survey of three sound members, and a WAL copy that has 20 more entries."""
    copy = WalCopy(host="", path="/copy/wal", wal=log(1, 120), agrees_with=("m1", "m2", "m3"))
    return with_replays(replace(survey(*map(sound, THREE)), wal_copies=(copy,)), "m1")


def restored_shelf(*, day):
    """Return a survey without disks. One backup is from day 1, and the other follows a restore to revision 50."""
    snapshots = [backup(300), backup(30, revision=75, day=day)]
    timelines = tuple(SnapshotTimeline(snapshots=(snapshot.name,), shared_revision=50) for snapshot in snapshots)
    return replace(survey(*map(lost, THREE), snapshots=snapshots), snapshot_timelines=timelines)


def restored_over_a_wal():
    """Return a survey of a member that was restored at revision 60 and never started, and the WAL that it had before."""
    restored = replace(log(1, 1, commit=1, sets=voters((0, (1,)))), restored_at=1, possible_writes=())
    only = member(1, db(1, term=1, revision=60, of=peers(1)), restored, of=(1,))
    copy = WalCopy(host="", path="/aside/wal", wal=log(9, 100, cluster=0xBAD, sets=voters((0, (9,)))))
    evidence = replace(survey(only), wal_copies=(copy,))
    fit = BaseFit(base="m1", follows=copy.name, kind="proven", index=60, why="a reason")
    (plan,) = plan_replays(list_timelines([only], (), [copy])[-1], [(find_base(evidence, "m1"), fit)])
    merged = MergedWal(follows=copy.name, base="m1", pieces=plan.slices, tail=replay_result(db(60), copy.wal))
    return replace(evidence, fits=(fit,), merged=(merged,))
