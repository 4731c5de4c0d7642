"""Each criterion of the ranking has a simulated outage in which another source comes first without it."""

import ast
from dataclasses import replace
from itertools import count
from pathlib import Path
from random import Random

import pytest

from requorum.cli.render.verdict import print_verdict
from requorum.survey.evidence.model import BaseFit, Reapplied, SalvagedDb, WalAlignment
from requorum.survey.evidence.salvage import SalvageSummary
from requorum.verdict.decide import decide
from requorum.verdict.recovery import ranking, relative_criteria
from tests.helpers import evidence

from .lives.evidence import survey_of
from .lives.history import OTHER_CLUSTER, Entry, SimulatedCluster, Snapshot


def three_members(writes):
    life = next(life for seed in count() if (life := SimulatedCluster(Random(seed))).size == 3)
    life.earlier.append({n: disk.copy() for n, disk in life.disks.items()})
    serve(life, life.voters, writes)
    return life


def serve(life, members, writes, others=0):
    """Elect the first member, and let all of them apply some writes, and ``others`` entries that write nothing."""
    leader = life.disks[members[0]]
    assert life.elect(members[0], members)
    for number in range(writes + others):
        life.count += 1
        leader.log.append(Entry(leader.term, life.count, writes=number < writes))
    life.write(members[0], 0)
    for n in (*members, *members):
        life.replicate(members[0], n)
    for n in members:
        life.disks[n].apply(life.disks[n].commit)


def back_up(life, path, **fields):
    life.snapshots.append(Snapshot(path, life.disks[1].copy(), **fields))


def restore(life, members, data):
    """Restore some members by hand, with the cluster's first token."""
    for n in members:
        life.disks[n] = replace(life.earlier[0][n].copy(), base=data, data=data, restored=True, begins=3)


def wipe(life):
    """Bootstrap the cluster again, with the same token and no data."""
    life.disks = {n: disk.copy() for n, disk in life.earlier[0].items()}


def lose_every_db(life, purged):
    """Delete the dbs. The WALs have only the entries after ``purged``."""
    for n, disk in life.disks.items():
        life.damage(n, "no db")
        disk.purged = purged


def salvage_of(holder, **fields):
    """The simulator has no pages, so this is a salvage that finds every record of a db."""
    summary = SalvageSummary(sha256="0", size=1, records=1, live_keys=1)
    db = replace(holder.db, faults=())
    return SalvagedDb(name=holder.name, host=holder.host, db=db, summary=summary, **fields)


def tear_every_db(life):
    for n, disk in life.disks.items():
        life.damage(n, "bad db")
        disk.purged = len(disk.log) - 2
    return survey_of(life)


def torn_dbs_and_a_backup():
    """Every db is torn, and the intact backup lacks 20 writes that the salvage of m1's db has."""
    life = three_members(10)
    back_up(life, "/backup.db")
    serve(life, life.voters, 20)
    survey = tear_every_db(life)
    return replace(survey, salvaged=(salvage_of(survey.members[0]),))


def one_torn_db():
    """Only m1's db is torn. Its salvage has nothing that the intact dbs lack."""
    life = three_members(10)
    life.damage(1, "bad db")
    survey = survey_of(life)
    return replace(survey, salvaged=(salvage_of(survey.members[0]),))


def restored_over_the_newer_data_dirs():
    """All members were restored under a new token, from a backup that lacks five writes. No client has written since.

    The restored dbs lack nothing of the new cluster, but the WAL that m1 moved aside still has those writes.
    """
    life = three_members(10)
    back_up(life, "/backup.db")
    serve(life, life.voters, 5)
    life.leftovers[1] = life.disks[1].copy()
    life.leftovers[1].apply(8)
    restore(life, life.voters, life.snapshots[0].disk.data)
    for n, disk in life.disks.items():
        disk.cluster, disk.id = OTHER_CLUSTER, 90 + n
        disk.log = [Entry(1, -size, voters=(91, 92, 93)[:size]) for size in (1, 2, 3)]
    return survey_of(life)


def wal_begins_just_after_the_backup():
    """Every db is gone, and the WALs share no write with the backup, so nothing confirms that they continue it.

    The backup alone is trusted, but the replay adds five writes.
    """
    life = three_members(10)
    back_up(life, "/backup.db")
    serve(life, life.voters, 5)
    lose_every_db(life, purged=life.snapshots[0].disk.at)
    return survey_of(life)


def one_db_applied_its_entries_twice():
    """No WAL is left. m1's db has the highest revision only because it applied two entries twice."""
    life = three_members(10)
    for n in life.voters:
        life.damage(n, "no log")
    life.disks[1].data += life.disks[1].data[-2:]
    survey = survey_of(life)
    first, *others = survey.members
    first = replace(first, db=replace(first.db, reapplied=Reapplied(revisions=2, only_puts=True)))
    return replace(survey, members=(first, *others))


def two_members_were_restored_and_used():
    """m2 and m3 were restored and took two writes. They outvote m1, whose db has 30 writes that the restore dropped."""
    life = three_members(10)
    data = life.disks[1].data
    serve(life, life.voters, 30)
    life.damage(1, "no log")
    restore(life, (2, 3), data)
    serve(life, (2, 3), 2)
    return survey_of(life)


def removed_member_kept_its_disk():
    """m3 was removed, and kept its disk. The operator must choose, because a backup has other writes than m2's disk.

    m3's old db is therefore listed too. No criterion about losses applies to it, which must not put it first.
    """
    life = three_members(10)
    life.disks[1].log.append(Entry(life.disks[1].term, 0, voters=(1, 2)))
    life.voters, life.size = (1, 2), 2
    serve(life, life.voters, 10)
    life.damage(1, "gone")
    life.snapshots.append(Snapshot("/unrelated.db", three_members(30).disks[1]))
    return survey_of(life)


def one_member_was_restored_and_overtook_the_others():
    """m1 was restored as a cluster of one, and its own writes lifted its revision above that of the other two."""
    return evidence.survey(evidence.restored_alone(1, 80, 110, cluster=0xBAD), evidence.sound(2), evidence.sound(3))


def both_sides_of_a_fork_took_writes():
    """The side with fewer writes has many transactions whose condition failed. Only its db shows that."""
    life = three_members(40)
    before = life.disks[2].copy()
    serve(life, (1, 2), 8)
    life.disks[2] = before
    serve(life, (3, 2), 2, others=30)
    life.damage(2, "gone")
    survey = survey_of(life)
    *others, last = survey.members
    return replace(
        survey, members=(*others, replace(last, log=replace(last.log, classified_above=last.log.last_index)))
    )


def backups_from_both_sides_of_a_restore():
    """The cluster was restored from its first backup, and later lost every disk.

    The second backup has the highest revision, but the restore gave its writes up. The third was taken afterward.
    All have the same date, so only their raft indexes suggest which one is current.
    """
    life = three_members(10)
    back_up(life, "/first.db")
    serve(life, life.voters, 20)
    back_up(life, "/abandoned.db")
    restore(life, life.voters, life.snapshots[0].disk.data)
    serve(life, life.voters, 3)
    back_up(life, "/current.db")
    for n in life.voters:
        life.damage(n, "gone")
    return survey_of(life)


def wiped_and_only_the_later_backup_is_compacted():
    """The cluster came back empty. Only the first backup can be compared with the disks, but the later continues it."""
    life = three_members(10)
    back_up(life, "/first.db")
    serve(life, life.voters, 20)
    back_up(life, "/later.db")
    wipe(life)
    survey = survey_of(life)
    first, later = survey.snapshots
    life.compacted, life.snapshots = True, life.snapshots[1:]
    compacted = survey_of(life)
    compared = [item for item in survey.compared if all(value.member != later.name for value in item.stands)]
    return replace(survey, snapshots=(first, *compacted.snapshots), compared=(*compared, *compacted.compared))


def wiped_and_the_only_backup_is_compacted():
    """The cluster came back empty. Its backup is distrusted, because it has no record to compare with the disks.

    The disks lose none of their own writes, but only the backup has any.
    """
    life = three_members(10)
    back_up(life, "/backup.db")
    life.compacted = True
    wipe(life)
    serve(life, life.voters, 0)
    return survey_of(life)


def only_the_backup_after_a_restore_fits_the_wal():
    """The cluster was restored to an early state, and later lost every db.

    The backup from before the restore has the higher revision, but the WAL cannot count what it lacks.
    """
    life = three_members(10)
    early = life.disks[1].data
    serve(life, life.voters, 30)
    back_up(life, "/abandoned.db", day=1)
    restore(life, life.voters, early)
    serve(life, life.voters, 10)
    back_up(life, "/current.db", day=2)
    life.compacted = True
    lose_every_db(life, purged=6)
    return survey_of(life)


def last_write_is_damaged_in_every_wal():
    """Only m2's db has applied the last write, which no WAL can replay. The others have a WAL to add, but lack that write."""
    life = three_members(10)
    last = len(life.disks[1].log)
    for disk in life.disks.values():
        disk.holes = {last}
    for n in (1, 3):
        life.disks[n].apply(last - 3)
    return survey_of(life)


def a_copied_data_dir_has_the_start_of_the_wal():
    """Every db is gone. An old copy of a data dir has the first entries, and the members have the rest.

    A replay onto the copy's db is shorter and loses nothing either. But only the one from the first entry is proven.
    """
    life = three_members(10)
    back_up(life, "/copy.db", with_wal=True)
    serve(life, life.voters, 10)
    lose_every_db(life, purged=8)
    return survey_of(life)


def only_one_salvage_fits_the_wal():
    """Every db is torn, and two salvages reach the same revision. Only m2's is known to reach the end of the WAL."""
    survey = tear_every_db(three_members(10))
    first, second, _ = survey.members
    fit = BaseFit(base="m2", follows="m2", kind="proven", index=second.db.consistent_index, why="")
    return replace(survey, salvaged=(salvage_of(first), salvage_of(second, fit=fit)))


def one_db_is_left_and_a_compacted_backup_is_ahead():
    """Only m2's db is left, and no WAL, so no loss can be counted.

    A backup has a higher revision, but it is compacted, and no record ties it to that db.
    """
    life = three_members(10)
    behind = life.disks[2].at
    serve(life, life.voters, 5)
    back_up(life, "/backup.db")
    life.compacted = True
    life.disks[2].apply(behind)
    for n, damage in {1: "gone", 2: "no log", 3: "gone"}.items():
        life.damage(n, damage)
    return survey_of(life)


def salvaged_backup_from_before_a_restore():
    """Every db is torn, and so is a backup. Its salvage has the highest revision, but a restore gave those writes up."""
    life, abandoned = three_members(10), three_members(30)
    life.snapshots.append(Snapshot("/backup.db", replace(abandoned.disks[1], bad_db=True)))
    survey = tear_every_db(life)
    backup = salvage_of(survey.snapshots[0], superseded_by="/later.db")
    return replace(survey, salvaged=(salvage_of(survey.members[0]), backup))


def only_an_old_copy_and_a_newer_backup_are_left():
    """Every disk is gone, so no loss can be counted. An old copy of a data dir has a WAL, but the backup has more writes."""
    life = three_members(10)
    back_up(life, "/copy.db", with_wal=True)
    life.snapshots[0].disk.apply(10)
    serve(life, life.voters, 10)
    back_up(life, "/newer.db")
    for n in life.voters:
        life.damage(n, "gone")
    return survey_of(life)


def one_member_was_restored_and_the_others_wiped():
    """The backup was restored on m1 alone, and the others started empty, so their WALs contradict its db.

    That db has the same revision as the backup, which nothing contradicts.
    """
    life = three_members(10)
    back_up(life, "/backup.db")
    wipe(life)
    restore(life, [1], life.snapshots[0].disk.data)
    return survey_of(life)


def one_member_has_entries_left_to_apply():
    """After a power cut, m2's db is three entries behind. With its own WAL, it ends where the others' dbs do."""
    life = three_members(10)
    life.disks[2].apply(life.disks[2].at - 3)
    return survey_of(life)


def a_new_leader_has_not_written_yet():
    """m2 won an election without m1, and then m3 was lost. The two have the same writes, but m1 ends an entry earlier."""
    life = three_members(10)
    serve(life, (2, 3), 0)
    life.damage(3, "gone")
    return survey_of(life)


def one_db_has_a_wrong_consistent_index():
    """m1's db says that it is at entry 95, but its records place it at 90, where m2's is. Both replay to the same end."""
    misplaced = replace(evidence.db(95, applied=90), footing=WalAlignment(kind="moved", index=90))
    return evidence.survey(evidence.member(1, misplaced, evidence.log(1, 100)), evidence.sound(2), evidence.lost(3))


def two_backups_fit_the_wal():
    """Every db is gone, and the WAL continues both backups to the same end. The later one leaves less to replay."""
    life = three_members(10)
    back_up(life, "/first.db")
    serve(life, life.voters, 10)
    back_up(life, "/second.db")
    serve(life, life.voters, 10)
    lose_every_db(life, purged=6)
    return survey_of(life)


def hosts_in_reverse_order():
    """The three members are identical, and the survey lists m3 first."""
    survey = survey_of(three_members(10))
    return replace(survey, members=survey.members[::-1])


SCENARIOS = {
    "fuller-salvage": (torn_dbs_and_a_backup, "m1: salvaged db", "snapshot /backup.db"),
    "intact": (one_torn_db, "m2: bare db", "m1: salvaged db"),
    "before-unused-restore": (restored_over_the_newer_data_dirs, "snapshot /backup.db + WAL", "m1: bare db"),
    "unconfirmed-replay": (wal_begins_just_after_the_backup, "snapshot /backup.db + WAL", "snapshot /backup.db"),
    "applied-once": (one_db_applied_its_entries_twice, "m2: bare db", "m1: bare db"),
    "later-disk": (two_members_were_restored_and_used, "m1: bare db", "m2: bare db"),
    "counted-disk": (removed_member_kept_its_disk, "m2: bare db", "m3: bare db"),
    "unbroken-history": (one_member_was_restored_and_overtook_the_others, "m2: db + own log", "m1: bare db"),
    "longest-branch": (both_sides_of_a_fork_took_writes, "m1: bare db", "m3: bare db"),
    "current-snapshot": (backups_from_both_sides_of_a_restore, "snapshot /current.db", "snapshot /abandoned.db"),
    "later-backup": (wiped_and_only_the_later_backup_is_compacted, "snapshot /later.db", "snapshot /first.db"),
    "not-empty": (wiped_and_the_only_backup_is_compacted, "snapshot /backup.db", "m1: bare db"),
    "known-loss": (only_the_backup_after_a_restore_fits_the_wal, "snapshot /current.db", "snapshot /abandoned.db"),
    "smaller-loss": (last_write_is_damaged_in_every_wal, "m2: bare db", "m1: db + own log"),
    "surer-loss": (
        a_copied_data_dir_has_the_start_of_the_wal,
        "merged log from its first entry",
        "snapshot /copy.db + WAL",
    ),
    "lossless-salvage": (only_one_salvage_fits_the_wal, "m2: salvaged db", "m1: salvaged db"),
    "trusted-timeline": (one_db_is_left_and_a_compacted_backup_is_ahead, "m2: bare db", "snapshot /backup.db"),
    "not-superseded": (salvaged_backup_from_before_a_restore, "m1: salvaged db", "snapshot /backup.db: salvaged db"),
    "higher-revision": (only_an_old_copy_and_a_newer_backup_are_left, "snapshot /newer.db", "snapshot /copy.db + WAL"),
    "trusted": (one_member_was_restored_and_the_others_wiped, "snapshot /backup.db", "m1: bare db"),
    "kind": (one_member_has_entries_left_to_apply, "m2: db + own log", "m1: bare db"),
    "later-end": (a_new_leader_has_not_written_yet, "m2: bare db", "m1: bare db"),
    "consistent-db": (one_db_has_a_wrong_consistent_index, "m2: db + own log", "m1: db + own log"),
    "shorter-replay": (two_backups_fit_the_wal, "snapshot /second.db + WAL", "snapshot /first.db + WAL"),
    "id": (hosts_in_reverse_order, "m1: bare db", "m3: bare db"),
}
"""For each criterion: the outage that it decides, the first source, and the first source without the criterion."""


@pytest.mark.parametrize("name", [criterion.name for criterion in ranking.CRITERIA])
def test_the_first_source_is_another_without_the_criterion(name, monkeypatch):
    build, first, otherwise = SCENARIOS[name]
    survey = build()
    assert decide(survey).source.id == first
    monkeypatch.setattr(ranking, "CRITERIA", [criterion for criterion in ranking.CRITERIA if criterion.name != name])
    assert decide(survey).source.id == otherwise != first


def test_explain_names_the_criterion(capsys):
    survey = torn_dbs_and_a_backup()
    verdict = decide(survey)
    print_verdict(survey, verdict, explain=True)
    assert verdict.first_source_by == "fuller-salvage"
    assert "source 1 is above source 2 by the criterion fuller-salvage: it is a salvage" in capsys.readouterr().out


def test_only_one_module_sets_the_favorites():
    names = {criterion.name.replace("-", "_") for criterion in ranking.CRITERIA} & set(vars(relative_criteria))
    assert len(names) == 6
    setters = {
        path.name
        for path in Path(ranking.__file__).parents[1].rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.keyword) and node.arg in names
    }
    assert setters == {"relative_criteria.py"}
