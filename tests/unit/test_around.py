"""What is said of what lies around the members: the finding, its level, and what to type."""

from dataclasses import replace

import pytest

from requorum.errors import Refused
from requorum.etcdfiles import ownfiles
from requorum.evidence import codec
from requorum.evidence.leftovers import DisplacedFile, LeftoverDir, LeftoverFile, LeftoverRun, Leftovers, UnreadPath
from requorum.evidence.model import Comparison, Fork, LogEvidence, MemberEvidence, MemberValue, Survey, Unknown
from requorum.procedures.replace import replace_plan
from requorum.survey.readers import old_data_dirs
from requorum.verdict import model
from requorum.verdict.checks import leftovers
from requorum.verdict.decide import decide
from requorum.verdict.loss.quorum_proof import start_loss

from . import evidence

OLD = LeftoverDir(
    path="/srv/old etcd", member_id=1, cluster_id=evidence.CLUSTER, last_term=2, last_index=50, db="/x/db"
)
HALF = LeftoverRun(run="R-1", path="/w/R-1", cluster="demo-c0ffee00", state="stopped or running", holds=("old",))


def with_around(number: int = 1, *, gone: bool = False, **found: object) -> MemberEvidence:
    """A member with something around it."""
    member = evidence.lost(number) if gone else evidence.sound(number)
    return replace(member, around=Leftovers(**found))  # type: ignore[arg-type]


def said(*members: MemberEvidence, level: str = "") -> list[str]:
    """The findings on a survey of some members, of a level."""
    return [finding.text for finding in leftovers.findings(evidence.survey(*members)) if level in ("", finding.level)]


def test_nothing_around() -> None:
    """Nothing is said of nothing, nor of a survey from before this was looked for."""
    assert said(with_around(), evidence.sound(2)) == []


def test_another_folder_by_how_far_it_goes() -> None:
    """Less than the data dir holds is told; more is a danger; and so is anything beside an empty data dir."""
    assert "requorum rebuild '/srv/old etcd' -o FILE" in said(with_around(folders=(OLD,)), level="info")[0]
    more = replace(OLD, last_index=101)
    assert "is ahead of the data dir" in said(with_around(folders=(more,)), level="danger")[0]
    named = replace(OLD, named_in="/etc/etcd.env.bak")
    (text,) = said(with_around(gone=True, folders=(named,)), level="danger")
    assert "has no data, but /srv/old etcd (referenced in /etc/etcd.env.bak) contains data" in text
    assert "in another cluster, ID 5" in said(with_around(folders=(replace(OLD, cluster_id=5),)))[0]


def test_a_cluster_of_its_own_on_the_same_hosts() -> None:
    """Known by its id and its ports, also beside an emptied data dir; what was there before a restore has the ports of now."""
    events = replace(OLD, cluster_id=5, last_index=900, urls=("https://10.0.0.1:2382", "https://10.0.0.2:2382"))
    before = replace(events, urls=("https://10.9.9.1:2380",))
    for gone in (False, True):
        assert "an unrelated cluster" in said(with_around(gone=gone, folders=(events,)), evidence.sound(2))[0]
        assert said(with_around(gone=gone, folders=(before,)), evidence.sound(2), level="danger")
    assert said(with_around(gone=True, folders=(events,)), level="danger"), "no log tells which cluster this is"


def test_a_half_done_run_is_told_once() -> None:
    """One danger for all members whose data it keeps, with both ways out; a finished one is no danger."""
    (text,) = said(with_around(1, runs=(HALF,)), with_around(2, runs=(HALF,)), level="danger")
    assert "requorum resume R-1" in text
    assert "requorum rollback R-1" in text
    assert said(with_around(runs=(replace(HALF, state="finished"),)), level="danger") == []
    assert said(with_around(runs=(replace(HALF, holds=()),))) == []
    ended = replace(HALF, state="finished")
    three = [with_around(number, runs=(run,)) for number, run in enumerate((HALF, ended, ended), 1)]
    assert said(*three, level="danger") == [], "it ended without the first one's host"
    assert said(three[0], three[1], evidence.sound(3), level="danger"), "one host alone may say anything"


def test_a_refusal_names_a_half_done_run_first() -> None:
    """Whoever types a replacement again after requorum was killed is told how to go on with the first."""
    those = evidence.survey(with_around(1, runs=(HALF,)), evidence.sound(2), evidence.sound(3))
    with pytest.raises(Refused) as caught:
        replace_plan(those, decide(those), "m1", run="r1", tools="/opt/etcd")
    assert caught.value.hint.startswith("run `requorum resume R-1` to continue")
    assert "; otherwise, " in caught.value.hint


def test_what_is_said_where_there_is_no_source() -> None:
    """Never that there is nothing, while a run has set the data aside or something was not read."""
    none = [evidence.lost(number) for number in (2, 3)]

    def summary(first: MemberEvidence, kind: str = model.UNDECIDED) -> str:
        verdict = decide(evidence.survey(first, *none))
        assert verdict.kind == kind
        return verdict.summary

    assert summary(with_around(gone=True), model.NOTHING) == leftovers.NO_USABLE_DATA
    assert "requorum resume R-1" in summary(with_around(gone=True, runs=(HALF,)))
    assert "near a data dir could not be read" in summary(
        with_around(gone=True, unread=(UnreadPath(path="/x", why="denied"),))
    )
    silent = replace(
        evidence.lost(1), around=Unknown(code="no-python", unknown="there is no Python on its host to look around with")
    )
    assert "near a data dir could not be read" in summary(silent)


@pytest.mark.parametrize("deleted", [True, False])
def test_what_is_held_forbids_to_stop_anything(deleted: bool) -> None:
    """No recovery stops an etcd whose files its data dir has lost; where a quorum lives nothing is stopped anyhow."""
    held = (DisplacedFile(pid=7, fd=9, path="/srv/was/member/snap/db", deleted=deleted),)
    members = (with_around(1, gone=True, held=held), evidence.sound(2), evidence.sound(3))
    assert decide(evidence.survey(*members)).refusal_code == "open-files-displaced"
    (text,) = said(members[0], level="danger")
    assert ("/proc/7/fd/9" in text) == deleted
    assert ("to /srv/was," in text) != deleted
    living = [replace(member, live=evidence.alive(number)) for number, member in enumerate(members, 1)]
    assert decide(evidence.survey(*living)).refusal == ""


def test_files() -> None:
    """A log that was cut is a warning, what is not etcd's is only listed."""
    cut = LeftoverFile(path="/d/0.wal.broken", kind="cut-off log", inside=True, modified="then")
    mine = tuple(LeftoverFile(path=f"/d/{number}", kind="foreign", inside=True) for number in range(9))
    told = said(with_around(files=(cut, *mine)))
    assert "/d/0.wal.broken (then)" in told[0]
    assert told[1] == "the data dir contains non-etcd files: /d/0, /d/1, /d/2, /d/3, /d/4 and 4 more"


def test_it_survives_being_saved() -> None:
    """A survey with all of that comes back from JSON as it was; one from before this reads as not looked for."""
    import msgspec

    member = with_around(
        files=(LeftoverFile(path="/a", kind="db", inside=False, ids=(1, 2), urls=("u",)),),
        folders=(OLD,),
        runs=(HALF,),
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


def test_a_rebuild_that_drops_v2_keys_wants_a_word() -> None:
    """Refused with a hint, and only where there are such keys."""
    assert leftovers.v2_refusal(evidence.survey(with_around())) == ("", "")
    why, hint = leftovers.v2_refusal(evidence.survey(with_around(v2_keys=5, v2_some=("/a", "/b"))))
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
def test_paths_in_configurations(tmp_path: object, text: str, path: str) -> None:
    """Of env files, units, manifests and configuration files, and of copies of them beside them."""
    from pathlib import Path

    folder = Path(str(tmp_path))
    (folder / "etcd.env.2024~").write_text(text)
    paths = old_data_dirs.find([str(folder / "etcd.env")], units=False)
    assert paths == ({path: str(folder / "etcd.env.2024~")} if path else {})


def test_names_of_etcds_own() -> None:
    """Only in the place where etcd puts them."""
    assert ownfiles.is_etcd_file("member/snap/db")
    assert not ownfiles.is_etcd_file("snap/db")
    assert not ownfiles.is_etcd_file("member/snap/db.bak")
    assert not ownfiles.is_etcd_file("member/wal/db")
    assert ownfiles.is_etcd_file("0.tmp", in_wal_dir=True)


def test_a_folder_that_holds_more_of_this_cluster_is_in_the_loss() -> None:
    """Data that was moved beside its dir and forgotten: nobody says that nothing is lost while it is not counted."""
    beside = LeftoverDir(path="/var/lib/m1.bak", cluster_id=evidence.CLUSTER, member_id=1, last_term=2, last_index=130)
    member = replace(evidence.sound(1), around=Leftovers(folders=(beside,)))
    verdict = decide(evidence.survey(member, evidence.sound(2), evidence.sound(3)))
    assert verdict.kind == "rebuild"
    assert verdict.sources[0].loss.at_most == 30
    assert "/var/lib/m1.bak has newer entries than the data dirs (from entry 101," in "".join(
        verdict.sources[0].loss.why
    )


@pytest.mark.parametrize(("number", "last", "lost"), [(1, 97, 3), (1, 94, 0), (4, 97, 0)])
def test_a_folder_that_holds_what_others_wrote_over(number: int, last: int, lost: int) -> None:
    """A member's disk was moved away, and the member voted with an empty one: what only the old one held may have been
    acknowledged. Data of a member that was replaced since says nothing: no other voted in its name."""
    beside = LeftoverDir(path="/srv/x", cluster_id=evidence.CLUSTER, member_id=number, last_term=2, last_index=last)
    terms = [(1, 1), (4, 2), (95, 6)]
    members = [evidence.member(n, evidence.db(90, term=2), evidence.log(n, 100, terms=terms)) for n in (1, 2, 3)]
    members[0] = replace(members[0], around=Leftovers(folders=(beside,)))
    verdict = decide(evidence.survey(*members))
    assert verdict.kind == ("rebuild" if lost else "start as is")
    assert verdict.sources[0].loss.at_most == lost


def test_of_two_folders_that_hold_more_the_later_db_goes_first() -> None:
    """One member's dir was copied over the others', whose own lie beside: either of them holds the other's writes, too."""
    members, saved = [evidence.sound(1)], []
    for number, revision in ((2, 150), (3, 130)):
        folder = f"/var/lib/m{number}.old"
        beside = LeftoverDir(
            path=folder, cluster_id=evidence.CLUSTER, member_id=number, last_term=2, last_index=160, db=f"{folder}/db"
        )
        copied = evidence.member(number, evidence.db(90), evidence.log(1, 100))
        members.append(replace(copied, around=Leftovers(folders=(beside,))))
        saved.append(replace(evidence.snapshot(revision, evidence.peers(1, 2, 3)), path=f"{folder}/db", found=True))
    same = tuple(
        Comparison.records(
            90,
            (MemberValue(member="m1", value="1f"), MemberValue(member=snapshot.name, value="1f")),
        )
        for snapshot in saved
    )
    first = decide(replace(evidence.survey(*members, snapshots=saved), compared=same)).sources[0]
    assert (first.revision, first.loss.at_most) == (150, 20), "50 of the 60 entries behind 100 are in it"


def test_all_data_was_moved_away() -> None:
    """Its dbs could be restored, without what their logs go on with: it is to be put back first."""
    beside = LeftoverDir(path="/srv/x", member_id=1, last_term=2, last_index=167, consistent_index=155, db="/srv/x/db")
    saved = replace(evidence.snapshot(148, evidence.peers(1, 2, 3)), path=beside.db, found=True)
    members = [with_around(1, gone=True, folders=(beside,)), evidence.lost(2), evidence.lost(3)]
    verdict = decide(evidence.survey(*members, snapshots=[saved]))
    assert (verdict.rule, verdict.sources[0].id) == ("H", saved.name)
    assert all(part in verdict.summary for part in ("m1: /srv/x", "move the data back"))
    members[0] = with_around(1, gone=True, folders=(replace(beside, consistent_index=167),))
    assert decide(evidence.survey(*members, snapshots=[saved])).kind == model.REBUILD


def test_a_folder_beside_a_member_that_was_booted_anew() -> None:
    """Two were emptied and founded a cluster of their own; of what they held nothing is left out, and the db that lies there
    goes before the older disk."""
    path = "/var/lib/m1.bak"
    beside = LeftoverDir(
        path=path, cluster_id=evidence.CLUSTER, member_id=1, last_term=4, last_index=960, db=f"{path}/member/snap/db"
    )
    young = [
        evidence.member(n, evidence.db(1, term=1), evidence.log(n, 7, terms=[(1, 1), (4, 2)], commit=4, near=8))
        for n in (1, 3)
    ]
    young[0] = replace(young[0], around=Leftovers(folders=(beside,)))
    old = evidence.member(2, evidence.db(890), evidence.log(2, 900, terms=[(1, 1), (4, 2), (800, 3)]))
    saved = replace(evidence.snapshot(940, evidence.peers(1, 2, 3)), path=beside.db, found=True)
    same = Comparison.records(
        890,
        (MemberValue(member="m2", value="1f"), MemberValue(member=saved.name, value="1f")),
    )
    survey = evidence.survey(young[0], old, young[1], snapshots=[saved])
    fork = Fork(index=5, term=2, groups=(("m1", "m3"), ("m2",)))
    verdict = decide(replace(survey, forks=(fork,), compared=(same,)))
    first, second = verdict.sources[:2]
    assert (first.id, first.loss.at_most) == (saved.name, 30), "10 that m2's log holds, and 20 behind the snapshot"
    assert (second.id, second.loss.at_most) == ("m2: db + own log", 60)


@pytest.mark.parametrize("verified", [True, False])
def test_a_snapshot_that_is_ahead_goes_before_the_disks(verified: bool) -> None:
    """However much the disks hold: it is there, too."""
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
    assert verdict.sources[1].loss.at_most == (50 if verified else 47), "the 3 writes in the WAL may be other ones"


def test_another_snapshot_beside_one_that_is_ahead() -> None:
    """What the newest one shows to be lost with the disks is lost with every older snapshot, too."""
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
def test_what_was_there_before_a_restore(restored_at: int, revision: int) -> None:
    """The data of the same members under another id lies beside: where these were restored, and that may hold more, nobody says
    that nothing is lost. A cluster that was founded anew, or that has gone on beyond it, is another life."""
    beside = LeftoverDir(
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
    members[0] = replace(members[0], around=Leftovers(folders=(beside,)))
    verdict = decide(evidence.survey(*members))
    assert verdict.kind == "start as is"
    doubted = restored_at > 0 and revision > 100
    loss = start_loss(verdict.basis)
    assert (loss.unknown_code, loss.proven_none) == (("data-before-restore", False) if doubted else ("", True))


@pytest.mark.parametrize(("state", "typed"), [("stopped or running", "resume"), ("rolling back", "rollback")])
def test_a_run_keeps_the_data_and_a_copy_lies_beside_it(state: str, typed: str) -> None:
    """Whoever copied the data dirs before must not be led to that copy: the run's own data goes further."""
    run = replace(HALF, state=state)
    copy = LeftoverFile(path="/srv/copy/member/snap/db", kind="db", inside=False, revision=3, ids=(1, 2, 3))
    beside = replace(OLD, path="/srv/copy")
    three = [with_around(number, gone=True, runs=(run,), folders=(beside,), files=(copy,)) for number in (1, 2, 3)]
    verdict = decide(evidence.survey(*three))
    assert verdict.kind == "undecided"
    assert "the data was set aside by run R-1" in verdict.summary
    assert f"run `requorum {typed} R-1`" in verdict.summary
    assert ("requorum resume" in verdict.summary) == (typed == "resume")


def test_an_old_copy_beside_a_cluster_that_was_rebuilt() -> None:
    """Its indexes are those of another log: it is held against the revision."""
    before = replace(OLD, cluster_id=5, revision=31, consistent_index=30, last_index=900)
    assert said(with_around(folders=(replace(before, last_index=60),)), level="danger") == []
    assert said(with_around(folders=(before,)), level="danger"), "its log may go further than the data dir"


def test_data_from_before_a_restore_without_flags() -> None:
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
def test_a_folder_on_another_timeline(last: int, term: int, same: bool, first: int, lost: int) -> None:
    """A re-bootstrapped cluster reuses terms and indexes, so the folder's db decides from where its writes count."""
    at = min(last, 95)
    folder = replace(OLD, member_id=4, last_index=last, consistent_index=at, revision=at)
    saved = replace(evidence.snapshot(at), path=folder.db, found=True, db=evidence.db(at, term=term))
    members = [evidence.member(n, evidence.db(90), evidence.log(n, 100, first=first)) for n in (1, 2, 3)]
    members[0] = replace(members[0], around=Leftovers(folders=(folder,)))
    stands = (MemberValue(member="m1", value="a"), MemberValue(member=saved.name, value="a" if same else "b"))
    verdict = decide(
        replace(evidence.survey(*members, snapshots=[saved]), compared=(Comparison.records(min(at, 90), stands),))
    )
    assert next(source for source in verdict.sources if source.id == "m2: db + own log").loss.at_most == lost
    assert (verdict.start is None) == bool(lost)
