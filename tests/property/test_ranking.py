"""Each criterion of the ranking has a simulated outage in which another source comes first without it."""

from dataclasses import replace
from itertools import count
from random import Random

import pytest

from requorum.cli.render.verdict import print_verdict
from requorum.survey.evidence.model import BaseFit, Reapplied, SalvagedDb
from requorum.survey.evidence.salvage import SalvageSummary
from requorum.verdict.decide import decide
from requorum.verdict.recovery import ranking
from tests.helpers import evidence

from .lives.backups import generate_backed_up
from .lives.evidence import survey_of
from .lives.history import Entry, SimulatedCluster, Snapshot
from .lives.scenarios import generate_scenario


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
    life = three_members(10)
    life.snapshots.append(Snapshot("/backup.db", life.disks[1].copy()))
    serve(life, life.voters, 20)
    survey = tear_every_db(life)
    return replace(survey, salvaged=(salvage_of(survey.members[0]),))


def one_torn_db():
    life = three_members(10)
    life.damage(1, "bad db")
    survey = survey_of(life)
    return replace(survey, salvaged=(salvage_of(survey.members[0]),))


def only_one_salvage_fits_the_wal():
    survey = tear_every_db(three_members(10))
    first, second, _ = survey.members
    fit = BaseFit(base="m2", follows="m2", kind="proven", index=second.db.consistent_index, why="")
    return replace(survey, salvaged=(salvage_of(first), salvage_of(second, fit=fit)))


def salvaged_backup_from_before_a_restore():
    life, abandoned = three_members(10), three_members(30)
    life.snapshots.append(Snapshot("/backup.db", replace(abandoned.disks[1], bad_db=True)))
    survey = tear_every_db(life)
    backup = salvage_of(survey.snapshots[0], superseded_by="/later.db")
    return replace(survey, salvaged=(salvage_of(survey.members[0]), backup))


def one_db_applied_its_entries_twice():
    life = three_members(10)
    for n in life.voters:
        life.damage(n, "no log")
    life.disks[1].data += life.disks[1].data[-2:]
    survey = survey_of(life)
    first, *others = survey.members
    first = replace(first, db=replace(first.db, reapplied=Reapplied(revisions=2, only_puts=True)))
    return replace(survey, members=(first, *others))


def two_members_were_restored_and_used():
    life = three_members(10)
    data = life.disks[1].data
    serve(life, life.voters, 30)
    life.damage(1, "no log")
    for n in (2, 3):
        life.disks[n] = replace(life.earlier[0][n].copy(), base=data, data=data, restored=True, begins=3)
    serve(life, (2, 3), 2)
    return survey_of(life)


def one_member_was_restored_and_overtook_the_others():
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


def wiped_and_only_the_later_backup_is_compacted():
    life = three_members(10)
    life.snapshots.append(Snapshot("/first.db", life.disks[1].copy()))
    serve(life, life.voters, 20)
    life.snapshots.append(Snapshot("/later.db", life.disks[1].copy()))
    life.disks = {n: disk.copy() for n, disk in life.earlier[0].items()}
    survey = survey_of(life)
    first, later = survey.snapshots
    life.compacted, life.snapshots = True, life.snapshots[1:]
    compacted = survey_of(life)
    compared = [item for item in survey.compared if all(value.member != later.name for value in item.stands)]
    return replace(survey, snapshots=(first, *compacted.snapshots), compared=(*compared, *compacted.compared))


def hosts_in_reverse_order():
    survey = survey_of(three_members(10))
    return replace(survey, members=survey.members[::-1])


def drawn(seed, generate=generate_scenario):
    return lambda: survey_of(generate(seed))


SCENARIOS = {
    "fuller-salvage": (torn_dbs_and_a_backup, "m1: salvaged db"),
    "intact": (one_torn_db, "m2: bare db"),
    "before-unused-restore": (drawn(1586), "snapshot /backup/0.db + WAL"),
    "unconfirmed-replay": (drawn(1012, generate_backed_up), "snapshot /backup/1.db + WAL"),
    "applied-once": (one_db_applied_its_entries_twice, "m2: bare db"),
    "later-disk": (two_members_were_restored_and_used, "m1: bare db"),
    "counted-disk": (drawn(27), "m3: bare db"),
    "unbroken-history": (one_member_was_restored_and_overtook_the_others, "m2: db + own log"),
    "longest-branch": (both_sides_of_a_fork_took_writes, "m1: bare db"),
    "current-snapshot": (drawn(15, generate_backed_up), "snapshot /backup/4.db"),
    "later-backup": (wiped_and_only_the_later_backup_is_compacted, "snapshot /later.db"),
    "not-empty": (drawn(206), "snapshot /backup/0.db"),
    "known-loss": (drawn(1023, generate_backed_up), "snapshot /backup/5.db"),
    "smaller-loss": (drawn(42, generate_backed_up), "m2: bare db"),
    "surer-loss": (drawn(12, generate_backed_up), "merged log from its first entry"),
    "lossless-salvage": (only_one_salvage_fits_the_wal, "m2: salvaged db"),
    "trusted-timeline": (drawn(373, generate_backed_up), "m2: bare db"),
    "not-superseded": (salvaged_backup_from_before_a_restore, "m1: salvaged db"),
    "higher-revision": (drawn(71, generate_backed_up), "snapshot /backup/3.db"),
    "trusted": (drawn(226), "snapshot /backup/1.db"),
    "kind": (drawn(63, generate_backed_up), "merged log on m3's db"),
    "later-end": (drawn(20), "m2: db + own log"),
    "consistent-db": (drawn(569), "merged log on m4's db"),
    "shorter-replay": (drawn(3, generate_backed_up), "snapshot /backup/4.db + WAL"),
    "id": (hosts_in_reverse_order, "m1: bare db"),
}


@pytest.mark.parametrize("name", [criterion.name for criterion in ranking.CRITERIA])
def test_the_first_source_is_another_without_the_criterion(name, monkeypatch):
    build, first = SCENARIOS[name]
    survey = build()
    assert decide(survey).source.id == first
    monkeypatch.setattr(ranking, "CRITERIA", [criterion for criterion in ranking.CRITERIA if criterion.name != name])
    assert decide(survey).source.id != first


def test_explain_names_the_criterion(capsys):
    survey = torn_dbs_and_a_backup()
    verdict = decide(survey)
    print_verdict(survey, verdict, explain=True)
    assert verdict.first_source_by == "fuller-salvage"
    assert "source 1 is above source 2 by the criterion fuller-salvage: it is a salvage" in capsys.readouterr().out
