"""The loss and the revision bump of the sources that use a backup."""

from dataclasses import replace

from requorum.survey.evidence.model import WalCopy
from requorum.verdict.decide import decide
from requorum.verdict.loss.cross_check import count_missed_writes
from tests.helpers.backups import backup, wals_and_backup, with_replays
from tests.helpers.evidence import THREE, db, finding_codes, log, lost, member, replay_result, sound, survey

BUMPED = 3_000_000_000


def test_bump_passes_a_backup_that_was_taken_after_an_earlier_bump():
    verdict = decide(survey(lost(1), snapshots=[backup(60), backup(9, revision=BUMPED)]))
    assert [source.revision + source.bump > BUMPED for source in verdict.sources] == [True, True]


def test_bump_passes_the_seen_revision():
    source = decide(replace(survey(lost(1), snapshots=[backup(60)]), seen_revision=BUMPED)).source
    assert source.revision + source.bump > BUMPED


def test_backup_at_the_end_of_the_wal_accounts_for_the_seen_revision():
    verdict = decide(replace(wals_and_backup(index=100), seen_revision=100))
    assert verdict.source.loss.proven_none
    assert "revision-ahead" not in finding_codes(verdict)


def test_entries_that_may_not_be_writes_do_not_hide_that_a_backup_is_past_every_wal():
    saved = backup(110, revision=80)
    evidence = survey(*(member(n, db(20), log(n, 100, hole=30)) for n in THREE), snapshots=[saved])
    source = decide(with_replays(evidence, saved.name)).source
    assert (source.id, source.loss.unproven_code) == (saved.name, "snapshot-ahead")


def test_members_lose_the_writes_in_the_wal_of_a_backup_that_is_ahead():
    saved, copy = backup(150), WalCopy(host="", path="/copy/wal", wal=log(1, 170, first=140))
    evidence = replace(survey(*map(sound, THREE), snapshots=[saved]), wal_copies=(copy,), verified=False)
    sources = decide(with_replays(evidence, saved.name)).sources
    assert sources[0].revision == 170
    assert all(source.revision + source.loss.at_most >= 170 for source in sources)


def test_wal_copy_continues_the_members_through_other_copies():
    copies = (
        WalCopy(host="", path="/c", wal=log(3, 160, first=130, near=130), agrees_with=("/b",)),
        WalCopy(host="", path="/b", wal=log(2, 140, first=110, near=110), agrees_with=("/a", "/c")),
        WalCopy(host="", path="/a", wal=log(1, 120), agrees_with=("m1", "m2", "m3", "/b")),
    )
    evidence = with_replays(replace(survey(*map(sound, THREE)), wal_copies=copies), "m1")
    merged = replace(evidence.merged[0], tail=replay_result(sound(1).db, log(1, 160)))
    evidence = replace(evidence, merged=(merged,))
    verdict = decide(evidence)
    best, own = verdict.sources[:2]
    assert (verdict.kind, best.revision, best.loss.at_most, own.loss.at_most) == ("rebuild", 160, 0, 60)
    assert count_missed_writes(evidence, replace(own, loss=best.loss)) == 60
