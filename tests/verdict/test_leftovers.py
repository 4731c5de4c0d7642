"""Tests for how leftover files, directories and runs affect the findings, the verdict and the loss."""

import os
import subprocess
from dataclasses import replace

import pytest

from requorum.base.errors import Refused
from requorum.etcd import datadir
from requorum.plans.replace import replace_plan
from requorum.survey.evidence import codec
from requorum.survey.evidence.leftovers import (
    DisplacedFile,
    LeftoverDir,
    LeftoverFile,
    LeftoverRun,
    Leftovers,
    UnreadPath,
)
from requorum.survey.evidence.model import (
    NO_COMPARABLE_RECORDS,
    Comparison,
    Fork,
    LogEvidence,
    MemberEvidence,
    MemberValue,
    Survey,
    Unknown,
)
from requorum.survey.readers import leftovers as leftovers_reader
from requorum.verdict import model
from requorum.verdict.checks import leftovers
from requorum.verdict.decide import decide
from requorum.verdict.loss.quorum_proof import start_loss
from tests.helpers import evidence

OLD = LeftoverDir(
    path="/srv/old etcd", member_id=1, cluster_id=evidence.CLUSTER, last_term=2, last_index=50, db="/x/db"
)
UNFINISHED_RUN = LeftoverRun(
    run="R-1", path="/w/R-1", cluster="demo-c0ffee00", state="stopped or running", holds=("old",)
)


def with_leftovers(number: int = 1, *, gone: bool = False, **fields: object) -> MemberEvidence:
    """Return a member with these leftovers. With ``gone``, its data dir is empty."""
    member = evidence.lost(number) if gone else evidence.sound(number)
    return replace(member, around=Leftovers(**fields))  # type: ignore[arg-type]


def finding_texts(*members: MemberEvidence, level: str = "") -> list[str]:
    """Return the text of the members' leftover findings, optionally only those of one level."""
    return [finding.text for finding in leftovers.findings(evidence.survey(*members)) if level in ("", finding.level)]


def test_empty_or_unscanned_leftovers_give_no_findings() -> None:
    assert finding_texts(with_leftovers(), evidence.sound(2)) == []


def test_leftover_directory_is_a_danger_if_ahead_of_the_data_dir() -> None:
    assert "requorum rebuild '/srv/old etcd' -o FILE" in finding_texts(with_leftovers(folders=(OLD,)), level="info")[0]
    ahead = replace(OLD, last_index=101)
    assert "is ahead of the data dir" in finding_texts(with_leftovers(folders=(ahead,)), level="danger")[0]
    named = replace(OLD, named_in="/etc/etcd.env.bak")
    (text,) = finding_texts(with_leftovers(gone=True, folders=(named,)), level="danger")
    assert "has no data, but /srv/old etcd (referenced in /etc/etcd.env.bak) contains data" in text
    assert "in another cluster, ID 5" in finding_texts(with_leftovers(folders=(replace(OLD, cluster_id=5),)))[0]


def test_neighbor_cluster_is_recognized_by_id_and_ports() -> None:
    """Data from before a restore also has a different cluster ID, but uses the same ports."""
    events = replace(OLD, cluster_id=5, last_index=900, urls=("https://10.0.0.1:2382", "https://10.0.0.2:2382"))
    before = replace(events, urls=("https://10.9.9.1:2380",))
    for gone in (False, True):
        assert (
            "an unrelated cluster" in finding_texts(with_leftovers(gone=gone, folders=(events,)), evidence.sound(2))[0]
        )
        assert finding_texts(with_leftovers(gone=gone, folders=(before,)), evidence.sound(2), level="danger")
    assert finding_texts(with_leftovers(gone=True, folders=(events,)), level="danger"), (
        "no WAL identifies the surveyed cluster"
    )


def test_unfinished_run_is_reported_once_for_all_members() -> None:
    (text,) = finding_texts(
        with_leftovers(1, runs=(UNFINISHED_RUN,)), with_leftovers(2, runs=(UNFINISHED_RUN,)), level="danger"
    )
    assert "requorum resume R-1" in text
    assert "requorum rollback R-1" in text
    assert finding_texts(with_leftovers(runs=(replace(UNFINISHED_RUN, state="finished"),)), level="danger") == []
    assert finding_texts(with_leftovers(runs=(replace(UNFINISHED_RUN, holds=()),))) == []
    ended = replace(UNFINISHED_RUN, state="finished")
    three = [with_leftovers(number, runs=(run,)) for number, run in enumerate((UNFINISHED_RUN, ended, ended), 1)]
    assert finding_texts(*three, level="danger") == [], "the run finished without m1's host"
    assert finding_texts(three[0], three[1], evidence.sound(3), level="danger"), (
        "one host's record does not prove that the run finished"
    )


def test_refusal_first_suggests_resuming_an_unfinished_run() -> None:
    surveyed = evidence.survey(with_leftovers(1, runs=(UNFINISHED_RUN,)), evidence.sound(2), evidence.sound(3))
    with pytest.raises(Refused) as caught:
        replace_plan(surveyed, decide(surveyed), "m1", run="r1", bin_dir="/opt/etcd")
    assert caught.value.hint.startswith("run `requorum resume R-1` to continue")
    assert "; otherwise, " in caught.value.hint


def test_set_aside_or_unread_data_leaves_the_verdict_undecided() -> None:
    lost_members = [evidence.lost(number) for number in (2, 3)]

    def summary(first: MemberEvidence, kind: str = model.UNDECIDED) -> str:
        verdict = decide(evidence.survey(first, *lost_members))
        assert verdict.kind == kind
        return verdict.summary

    assert summary(with_leftovers(gone=True), model.NOTHING) == leftovers.NO_USABLE_DATA
    assert "requorum resume R-1" in summary(with_leftovers(gone=True, runs=(UNFINISHED_RUN,)))
    assert "leftover files are unreadable" in summary(
        with_leftovers(gone=True, unread=(UnreadPath(path="/x", why="denied"),))
    )
    unscanned = replace(evidence.lost(1), around=Unknown(code="no-python", unknown="the host has no Python"))
    assert "leftover files are unreadable" in summary(unscanned)


@pytest.mark.parametrize("deleted", [True, False])
def test_displaced_open_files_block_recovery(deleted: bool) -> None:
    """A cluster with quorum needs no refusal, because a recovery would not stop it."""
    open_files = (DisplacedFile(pid=7, fd=9, path="/srv/was/member/snap/db", deleted=deleted),)
    members = (with_leftovers(1, gone=True, held=open_files), evidence.sound(2), evidence.sound(3))
    assert decide(evidence.survey(*members)).refusal_code == "open-files-displaced"
    (text,) = finding_texts(members[0], level="danger")
    assert ("/proc/7/fd/9" in text) == deleted
    assert ("to /srv/was," in text) != deleted
    running = [replace(member, live=evidence.alive(number)) for number, member in enumerate(members, 1)]
    assert decide(evidence.survey(*running)).refusal == ""


@pytest.mark.parametrize("arrives", [False, True])
def test_db_that_enters_the_data_dir_during_the_scan_is_not_displaced(tmp_path, monkeypatch, arrives):
    """A defragmentation creates a new db at any moment."""
    layout, new_db, list_directory = datadir.layout_of(str(tmp_path / "data")), tmp_path / "db", os.listdir
    os.makedirs(layout.snap_dir)

    def move_in(path):
        if arrives and str(path).startswith("/proc/") and new_db.exists():
            new_db.rename(layout.db)
        return list_directory(path)

    with new_db.open("w") as file, subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file) as writer:
        monkeypatch.setattr(os, "listdir", move_in)
        displaced = leftovers_reader.find_displaced_files(layout, [writer.pid])
    assert [found.path for found in displaced] == ([] if arrives else [str(new_db)])


def test_broken_wal_and_foreign_files_are_listed() -> None:
    cut = LeftoverFile(path="/d/0.wal.broken", kind="cut-off log", inside=True, modified="then")
    foreign = tuple(LeftoverFile(path=f"/d/{number}", kind="foreign", inside=True) for number in range(9))
    texts = finding_texts(with_leftovers(files=(cut, *foreign)))
    assert "/d/0.wal.broken (then)" in texts[0]
    assert texts[1] == "the data dir contains non-etcd files: /d/0, /d/1, /d/2, /d/3, /d/4 and 4 more"


def test_leftovers_survive_a_json_round_trip() -> None:
    """An older survey without the field loads as not scanned."""
    import msgspec

    member = with_leftovers(
        files=(LeftoverFile(path="/a", kind="db", inside=False, ids=(1, 2), urls=("u",)),),
        folders=(OLD,),
        runs=(UNFINISHED_RUN,),
        held=(DisplacedFile(pid=1, fd=2, path="/p", deleted=True),),
        unread=(UnreadPath(path="/x", why="y"),),
        v2_keys=2,
        v2_some=("/k",),
    )
    survey = evidence.survey(member)
    assert codec.decode(msgspec.json.encode(survey), Survey) == survey
    raw = msgspec.to_builtins(survey)
    del raw["members"][0]["around"]
    old = codec.decode(msgspec.json.encode(raw), Survey)
    assert old.members[0].around.code == "skipped"


def test_rebuild_that_drops_v2_keys_requires_an_explicit_source() -> None:
    assert leftovers.v2_refusal(evidence.survey(with_leftovers())) == ("", "")
    why, hint = leftovers.v2_refusal(evidence.survey(with_leftovers(v2_keys=5, v2_some=("/a", "/b"))))
    assert "5 v2 API keys (/a, /b, …)" in why
    assert "--source ID" in hint


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ("ETCD_DATA_DIR=/var/lib/etcd-old\n", "/var/lib/etcd-old"),
        ('ETCD_DATA_DIR="/var/lib/etcd.2023/"\n', "/var/lib/etcd.2023"),
        ("Environment=ETCD_DATA_DIR=/mnt/etcd\n", "/mnt/etcd"),
        ("data-dir: '/srv/e'\n", "/srv/e"),
        ("    - --data-dir=/var/lib/etcd\n", "/var/lib/etcd"),
        ("ExecStart=/usr/bin/etcd --data-dir /data/etcd --name a\n", "/data/etcd"),
        ("      path: /var/lib/etcd-backup\n", "/var/lib/etcd-backup"),
        ("      path: /etc/ssl/certs\n", ""),
    ],
)
def test_old_data_dirs_are_found_in_configuration_backups(tmp_path: object, text: str, path: str) -> None:
    from pathlib import Path

    directory = Path(str(tmp_path))
    (directory / "etcd.env.2024~").write_text(text)
    paths = leftovers_reader.find_old_data_dirs([str(directory / "etcd.env")], units=False)
    assert paths == ({path: str(directory / "etcd.env.2024~")} if path else {})


def test_etcd_files_are_recognized_only_at_their_usual_paths() -> None:
    assert datadir.is_etcd_file("member/snap/db")
    assert not datadir.is_etcd_file("snap/db")
    assert not datadir.is_etcd_file("member/snap/db.bak")
    assert not datadir.is_etcd_file("member/wal/db")
    assert datadir.is_etcd_file("0.tmp", in_wal_dir=True)


def test_newer_entries_in_a_leftover_directory_count_as_lost() -> None:
    leftover = LeftoverDir(
        path="/var/lib/m1.bak", cluster_id=evidence.CLUSTER, member_id=1, last_term=2, last_index=130
    )
    member = replace(evidence.sound(1), around=Leftovers(folders=(leftover,)))
    verdict = decide(evidence.survey(member, evidence.sound(2), evidence.sound(3)))
    assert verdict.kind == "rebuild"
    assert verdict.sources[0].loss.at_most == 30
    assert "/var/lib/m1.bak has newer entries than the data dirs (from entry 101," in "".join(
        verdict.sources[0].loss.why
    )


@pytest.mark.parametrize(("number", "last", "lost"), [(1, 97, 3), (1, 94, 0), (4, 97, 0)])
def test_overwritten_entries_in_a_leftover_directory_count_as_lost(number: int, last: int, lost: int) -> None:
    """A member voted with an empty disk, so entries found only on its old disk may have been acknowledged.

    This does not apply to a replaced member, because no other disk voted under its ID.
    """
    leftover = LeftoverDir(path="/srv/x", cluster_id=evidence.CLUSTER, member_id=number, last_term=2, last_index=last)
    terms = [(1, 1), (4, 2), (95, 6)]
    members = [evidence.member(n, evidence.db(90, term=2), evidence.log(n, 100, terms=terms)) for n in (1, 2, 3)]
    members[0] = replace(members[0], around=Leftovers(folders=(leftover,)))
    verdict = decide(evidence.survey(*members))
    assert verdict.kind == ("rebuild" if lost else "start as is")
    assert verdict.sources[0].loss.at_most == lost


def test_leftover_directory_with_the_newer_db_ranks_first() -> None:
    """m1's data dir was copied over the other two. Their original data is nearby, and both WALs have the same writes."""
    members, saved = [evidence.sound(1)], []
    for number, revision in ((2, 150), (3, 130)):
        directory = f"/var/lib/m{number}.old"
        leftover = LeftoverDir(
            path=directory,
            cluster_id=evidence.CLUSTER,
            member_id=number,
            last_term=2,
            last_index=160,
            db=f"{directory}/db",
        )
        copied = evidence.member(number, evidence.db(90), evidence.log(1, 100))
        members.append(replace(copied, around=Leftovers(folders=(leftover,))))
        saved.append(replace(evidence.snapshot(revision, evidence.peers(1, 2, 3)), path=f"{directory}/db", found=True))
    same = tuple(
        Comparison.records(
            90,
            (MemberValue(member="m1", value="1f"), MemberValue(member=snapshot.name, value="1f")),
        )
        for snapshot in saved
    )
    first = decide(replace(evidence.survey(*members, snapshots=saved), compared=same)).sources[0]
    assert (first.revision, first.loss.at_most) == (150, 20), "the db has 50 of the 60 entries after index 100"


def test_moved_data_must_be_moved_back_if_its_wal_is_ahead() -> None:
    """Restoring only the db would lose the newer entries in the WAL."""
    leftover = LeftoverDir(
        path="/srv/x", member_id=1, last_term=2, last_index=167, consistent_index=155, db="/srv/x/db"
    )
    saved = replace(evidence.snapshot(148, evidence.peers(1, 2, 3)), path=leftover.db, found=True)
    members = [with_leftovers(1, gone=True, folders=(leftover,)), evidence.lost(2), evidence.lost(3)]
    verdict = decide(evidence.survey(*members, snapshots=[saved]))
    assert (verdict.rule, verdict.sources[0].id) == ("H", saved.name)
    assert all(part in verdict.summary for part in ("m1: /srv/x", "move the data back"))
    members[0] = with_leftovers(1, gone=True, folders=(replace(leftover, consistent_index=167),))
    assert decide(evidence.survey(*members, snapshots=[saved])).kind == model.REBUILD


def test_leftover_db_of_a_rebootstrapped_member_outranks_an_older_disk() -> None:
    """Two members were emptied and bootstrapped a new cluster. The loss includes the writes in their old data."""
    path = "/var/lib/m1.bak"
    leftover = LeftoverDir(
        path=path, cluster_id=evidence.CLUSTER, member_id=1, last_term=4, last_index=960, db=f"{path}/member/snap/db"
    )
    bootstrapped = [
        evidence.member(n, evidence.db(1, term=1), evidence.log(n, 7, terms=[(1, 1), (4, 2)], commit=4, near=8))
        for n in (1, 3)
    ]
    bootstrapped[0] = replace(bootstrapped[0], around=Leftovers(folders=(leftover,)))
    old = evidence.member(2, evidence.db(890, term=3), evidence.log(2, 900, terms=[(1, 1), (4, 2), (800, 3)]))
    saved = replace(evidence.snapshot(940, evidence.peers(1, 2, 3)), path=leftover.db, found=True)
    same = Comparison.records(
        890,
        (MemberValue(member="m2", value="1f"), MemberValue(member=saved.name, value="1f")),
    )
    survey = evidence.survey(bootstrapped[0], old, bootstrapped[1], snapshots=[saved])
    fork = Fork(index=5, term=2, groups=(("m1", "m3"), ("m2",)))
    verdict = decide(replace(survey, forks=(fork,), compared=(same,)))
    first, second = verdict.sources[:2]
    assert (first.id, first.loss.at_most) == (saved.name, 30), "10 in m2's WAL, and 20 after the snapshot"
    assert (second.id, second.loss.at_most) == ("m2: db + own log", 60)


@pytest.mark.parametrize("verified", [True, False])
def test_newer_snapshot_outranks_the_disks(verified: bool) -> None:
    member = evidence.member(1, evidence.db(5000), evidence.log(1, 5003))
    saved = evidence.snapshot(5050, evidence.peers(1, 2, 3))
    same = Comparison.records(
        5000,
        (MemberValue(member="m1", value="1f"), MemberValue(member=saved.name, value="1f")),
    )
    survey = evidence.survey(member, evidence.lost(2), evidence.lost(3), snapshots=[saved])
    verdict = decide(replace(survey, verified=verified, compared=(same,) if verified else ()))
    assert verdict.sources[0].id == saved.name
    assert verdict.sources[0].loss.at_most == (3 if verified else 0)
    assert verdict.sources[0].loss.unproven
    assert verdict.sources[1].loss.at_most == (50 if verified else 47), (
        "the 3 writes in the WAL may differ from the snapshot's"
    )


def test_newest_snapshot_raises_the_loss_of_every_other_source() -> None:
    members = [evidence.sound(n) for n in (1, 2, 3)]
    old, new = (
        replace(evidence.snapshot(revision, evidence.peers(1, 2, 3)), path=f"/{revision}.db") for revision in (95, 500)
    )
    verdict = decide(evidence.survey(*members, snapshots=[old, new]))
    first, *others = verdict.sources
    assert first.id == new.name
    for source in others:
        assert source.loss.at_most >= 400, source.id
        assert source.loss.unproven


@pytest.mark.parametrize(("restored_at", "revision"), [(3, 150), (3, 80), (0, 150)])
def test_newer_data_from_before_a_restore_makes_the_loss_unknown(restored_at: int, revision: int) -> None:
    """This does not apply if the cluster was bootstrapped instead of restored, or has passed the old revision."""
    leftover = LeftoverDir(
        path="/var/lib/m1.bak",
        cluster_id=7,
        member_id=8,
        last_term=2,
        last_index=100,
        consistent_index=100,
        db="/var/lib/m1.bak/member/snap/db",
        revision=revision,
        urls=evidence.peers(1)[0].peer_urls,
    )
    members = [evidence.sound(n) for n in (1, 2, 3)]
    for number, member in enumerate(members):
        assert isinstance(member.log, LogEvidence)
        members[number] = replace(member, log=replace(member.log, restored_at=restored_at))
    members[0] = replace(members[0], around=Leftovers(folders=(leftover,)))
    verdict = decide(evidence.survey(*members))
    assert verdict.kind == "start as is"
    doubted = restored_at > 0 and revision > 100
    loss = start_loss(verdict.basis)
    assert (loss.unknown_code, loss.proven_none) == (("data-before-restore", False) if doubted else ("", True))


@pytest.mark.parametrize(("state", "command"), [("stopped or running", "resume"), ("rolling back", "rollback")])
def test_unfinished_run_takes_precedence_over_a_nearby_copy(state: str, command: str) -> None:
    """The data that the run set aside is newer than the operator's earlier copy."""
    run = replace(UNFINISHED_RUN, state=state)
    copy = LeftoverFile(path="/srv/copy/member/snap/db", kind="db", inside=False, revision=3, ids=(1, 2, 3))
    leftover = replace(OLD, path="/srv/copy")
    three = [with_leftovers(number, gone=True, runs=(run,), folders=(leftover,), files=(copy,)) for number in (1, 2, 3)]
    verdict = decide(evidence.survey(*three))
    assert verdict.kind == "undecided"
    assert "the data was set aside by run R-1" in verdict.summary
    assert f"run `requorum {command} R-1`" in verdict.summary
    assert ("requorum resume" in verdict.summary) == (command == "resume")


def test_copy_from_before_a_rebuild_is_compared_by_revision() -> None:
    """Its indexes belong to a different raft log."""
    before = replace(OLD, cluster_id=5, revision=31, consistent_index=30, last_index=900)
    assert finding_texts(with_leftovers(folders=(replace(before, last_index=60),)), level="danger") == []
    assert finding_texts(with_leftovers(folders=(before,)), level="danger"), (
        "the copy's WAL may be ahead of the data dir"
    )


def test_data_from_before_a_restore_without_flags_is_recognized() -> None:
    """The restored db records localhost, so only the configuration shows that the leftover directory is this member's."""
    local = replace(evidence.peers(9)[0], peer_urls=("http://localhost:2380",))
    log = replace(evidence.log(9, 1, commit=1, sets=evidence.voters((0, (9,)))), restored_at=1, possible_writes=())
    member = evidence.member(1, evidence.db(1, revision=50, of=(local,)), log, of=(1,))
    before = replace(OLD, cluster_id=5, revision=60, consistent_index=50, urls=(evidence.url(1),))
    verdict = decide(evidence.survey(replace(member, around=Leftovers(folders=(before,)))))
    assert start_loss(verdict.basis).unknown_code == "data-before-restore"


@pytest.mark.parametrize(
    ("last", "term", "same", "first", "lost"),
    [
        (130, 2, True, 1, 30),
        (130, 2, False, 1, 129),
        (95, 2, False, 1, 94),
        (95, 2, True, 1, 0),
        (98, 1, True, 1, 8),
        (60, 2, False, 80, 0),
    ],
    ids=["goes further", "goes further, other records", "other records", "a plain copy", "other term", "long ago"],
)
def test_loss_includes_a_leftover_directory_on_another_timeline(
    last: int, term: int, same: bool, first: int, lost: int
) -> None:
    """A re-bootstrapped cluster reuses terms and indexes, so the directory's db determines where the timelines diverge."""
    at = min(last, 95)
    directory = replace(OLD, member_id=4, last_index=last, consistent_index=at, revision=at)
    saved = replace(evidence.snapshot(at), path=directory.db, found=True, db=evidence.db(at, term=term))
    members = [evidence.member(n, evidence.db(90), evidence.log(n, 100, first=first)) for n in (1, 2, 3)]
    members[0] = replace(members[0], around=Leftovers(folders=(directory,)))
    hashes = (MemberValue(member="m1", value="a"), MemberValue(member=saved.name, value="a" if same else "b"))
    verdict = decide(
        replace(evidence.survey(*members, snapshots=[saved]), compared=(Comparison.records(min(at, 90), hashes),))
    )
    assert next(source for source in verdict.sources if source.id == "m2: db + own log").loss.at_most == lost
    assert (verdict.start is None) == bool(lost)


def test_empty_disks_are_not_preferred_to_a_found_db_without_asking() -> None:
    empty = [
        evidence.member(number, evidence.db(8, revision=1), evidence.log(number, 8, near=9)) for number in (1, 2, 3)
    ]
    old = replace(evidence.snapshot(300, evidence.peers(1, 2, 3)), found=True)
    values = (MemberValue(member="m1", value=""), MemberValue(member=old.name, value=NO_COMPARABLE_RECORDS))
    verdict = decide(replace(evidence.survey(*empty, snapshots=[old]), compared=(Comparison.records(1, values),)))
    assert verdict.kind == model.UNDECIDED
    assert old.path in verdict.summary


def test_loss_on_reverted_disks_includes_a_snapshot_that_cannot_be_compared() -> None:
    early_disks = [evidence.member(n, evidence.db(8, revision=2), evidence.log(n, 8, near=9)) for n in (1, 2, 3)]
    early, late = (replace(evidence.snapshot(n, evidence.peers(1, 2, 3)), path=f"/{n}.db") for n in (100, 300))
    compared = tuple(
        Comparison.records(2, (MemberValue(member="m1", value="0"), MemberValue(member=snapshot.name, value=value)))
        for snapshot, value in ((early, "0"), (late, NO_COMPARABLE_RECORDS))
    )
    verdict = decide(replace(evidence.survey(*early_disks, snapshots=[early, late]), compared=compared))
    assert {(source.revision, source.loss.at_most) for source in verdict.sources} == {(2, 299), (100, 201), (300, -1)}


def test_leftover_entries_that_a_forced_member_overwrote_count_as_lost() -> None:
    sets = evidence.voters((1, (1, 2, 3)), (95, (1, 2)), (96, (2,)))
    forced = evidence.member(2, evidence.db(90), evidence.log(2, 100, terms=[(1, 2), (97, 3)], sets=sets))
    leftover = LeftoverDir(path="/srv/x", cluster_id=evidence.CLUSTER, member_id=1, last_term=2, last_index=96)
    verdict = decide(evidence.survey(with_leftovers(1, gone=True, folders=(leftover,)), forced, evidence.lost(3)))
    assert verdict.sources[0].loss.at_most == 2
