"""A restore with the same token reuses IDs, indexes and terms, so only the records can tell two timelines apart."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from requorum.etcd.mvcc import dbfile
from requorum.features.rehearsal import damage
from requorum.features.rehearsal.gateway import b64
from requorum.survey.compare.base_fit import WINDOWS

from .recording import TOKEN, record
from .scene import codes, corrupt, purge


@pytest.fixture(scope="module", params=["put", "update"])
def twins(request, tmp_path_factory, etcd_dir):
    """Two restores of one backup. Each gets five writes of its own, and then the same writes as the other."""
    with record(tmp_path_factory, etcd_dir) as etcd:
        write = getattr(etcd, request.param)
        etcd.puts("origin", 10)
        etcd.save("origin")
        for name in ("abandoned", "current"):
            etcd.restore("origin")
            while int(etcd.call("maintenance/status")["raftIndex"]) < 16:  # the number of startup entries varies
                etcd.call("lease/grant", TTL=3600)
            for moment, prefix in ((name, name), (f"{name}-alike", "same")):
                for number in range(5):
                    write(f"/{prefix}/{number}", prefix)
                etcd.save(moment)
        for number in range(10):
            write("/same/0", str(number))
        etcd.save("end")
    return etcd.moments


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["", "-alike"], ids=["different", "alike"])
def test_wal_is_replayed_only_onto_the_backup_of_its_own_timeline(request, scene, twins, suffix):
    abandoned, current = twins[f"abandoned{suffix}"], twins[f"current{suffix}"]
    headers = [dbfile.read_facts(str(moment.backup)) for moment in (abandoned, current)]
    assert len({(db.members[0].id, db.consistent_index, db.term, db.revision) for db in headers}) == 1
    scene.disk(twins["end"], db=False)
    bare = scene.backup(abandoned)
    # Plain puts would be the same if the cluster had been restored from this backup. Half of the updates would fail.
    assumed, plain = f"{bare} + WAL since restore", request.node.callspec.params["twins"] == "put"
    for in_full in (False, True):
        verdict = scene.assess(in_full=in_full).verdict
        assert [source.id for source in verdict.sources] == ([assumed, bare] if plain else [bare, assumed])
        assert verdict.kind == "undecided"
        assert not any(source.loss.known for source in verdict.sources)
    backup = scene.backup(current, days_old=1)
    assert scene.predicts(twins["end"]).source.id == f"{backup} + WAL"


def test_salvage_of_the_members_db_outranks_a_replay_onto_another_timeline(scene, twins):
    db = scene.disk(twins["end"]) / "member/snap/db"
    damage.write_at(db, 0, bytes(2 * os.sysconf("SC_PAGE_SIZE")))
    scene.backup(twins["abandoned"])
    first = scene.assess().verdict.sources[0]
    assert (bool(first.salvage), first.revision) == (True, twins["end"].revision)


def test_set_aside_wal_of_another_timeline_fills_no_hole(scene, twins):
    corrupt(scene.disk(twins["end"], db=False), twins["current"].index + 2)
    scene.copy(twins["abandoned-alike"], "m1/data.bak", db=False)
    scene.backup(twins["current"])
    scene.predicts(twins["end"], twins["current"].revision + 1)


@pytest.fixture(scope="module")
def shelf(tmp_path_factory, etcd_dir):
    """A cluster that went back to the backup "origin". The abandoned timeline has the highest revisions."""
    with record(tmp_path_factory, etcd_dir) as etcd:
        for name, rounds in (("older", 4), ("origin", 4), ("abandoned", 24)):
            etcd.kubernetes(name, rounds)
            etcd.save(name)
        etcd.compact()
        etcd.save("abandoned-compacted")
        etcd.restore("origin")
        etcd.save("idle")
        etcd.kubernetes("current")
        etcd.save("current")
        etcd.compact()
        etcd.save("current-compacted")
        etcd.kubernetes("end")
        etcd.save("end")
        etcd.txn("/leader", etcd.moments["abandoned"].revision, request_put={"key": b64("/leader")})
        etcd.save("stale-client")
    return etcd.moments


@pytest.mark.slow
@pytest.mark.parametrize("name", ["origin", "idle"])
@pytest.mark.parametrize("end", ["current", "end"])
def test_whole_wal_is_replayed_onto_the_restored_data(scene, shelf, name, end):
    scene.disk(shelf[end], db=False)
    scene.backup(shelf["older"], days_old=1)
    backup = scene.backup(shelf[name])
    source = scene.rebuilds(shelf[end]) if end == "end" else scene.predicts(shelf[end]).source
    assert (source.id, source.loss.unproven_code) == (f"{backup} + WAL", "replay-unproven")


@pytest.mark.parametrize("name", ["older", "abandoned", "abandoned-compacted"])
def test_wal_is_not_replayed_onto_other_backups_from_before_the_restore(scene, shelf, name):
    scene.disk(shelf["end"], db=False)
    bare = scene.backup(shelf[name])
    assessed = scene.assess()
    assert [(source.id, source.loss.known) for source in assessed.verdict.sources] == [(bare, False)]
    assert name == "abandoned-compacted" or [fit.kind for fit in assessed.survey.fits] == ["mismatch"]


def test_replay_is_left_to_the_operator_if_a_transaction_expects_another_history(scene, shelf):
    scene.disk(shelf["stale-client"], db=False)
    backup = scene.backup(shelf["origin"])
    assert scene.assess().verdict.kind == "undecided"
    scene.rebuilds(shelf["stale-client"], source=f"{backup} + WAL")


def stock(scene, shelf, suffix, *, dated):
    """Add backups of both timelines, and return the ID of the current one."""
    scene.backup(shelf["origin"], 40 * dated)
    scene.backup(shelf[f"abandoned{suffix}"], 30 * dated)
    return scene.backup(shelf[f"current{suffix}"], 1 * dated)


COMPACTED = pytest.mark.parametrize("suffix", ["", "-compacted"], ids=["whole", "compacted"])
DATED = pytest.mark.parametrize("dated", [True, False], ids=["dated", "undated"])
DEPTHS = pytest.mark.parametrize("in_full", [True, False], ids=["full", "quick"])


@COMPACTED
@DEPTHS
def test_dates_choose_between_timelines(scene, shelf, suffix, in_full):
    current = stock(scene, shelf, suffix, dated=True)
    verdict = scene.assess(in_full=in_full).verdict
    assert (verdict.kind, verdict.source.id, verdict.source.loss.known) == ("rebuild", current, False)
    assert "snapshot-superseded" in codes(verdict)


@COMPACTED
@DEPTHS
def test_undated_timelines_are_left_to_the_operator(scene, shelf, suffix, in_full):
    stock(scene, shelf, suffix, dated=False)
    verdict = scene.assess(in_full=in_full).verdict
    assert verdict.kind == "undecided"
    assert "/pods/abandoned/" in verdict.summary
    assert "/pods/current/" in verdict.summary
    assert suffix or f"after revision {shelf['origin'].revision}," in verdict.summary


@COMPACTED
@DATED
@pytest.mark.parametrize("purged", [False, True], ids=["from-restore", "purged"])
def test_wal_chooses_between_timelines(scene, shelf, suffix, dated, purged):
    data = scene.disk(shelf["end"], db=False)
    if purged:
        purge(data, 10)
    current = stock(scene, shelf, suffix, dated=dated)
    assert scene.predicts(shelf["end"]).source.id == f"{current} + WAL"
    assert scene.assess(in_full=False).verdict.source.id == f"{current} + WAL"


@COMPACTED
@DATED
@DEPTHS
def test_abandoned_backup_does_not_disturb_a_plain_power_cut(scene, shelf, suffix, dated, in_full):
    scene.disk(shelf["end"])
    stock(scene, shelf, suffix, dated=dated)
    verdict = scene.assess(in_full=in_full).verdict
    assert (verdict.kind, verdict.sources[0].revision) == ("start as is", shelf["end"].revision), verdict.summary


@pytest.mark.slow
@pytest.mark.parametrize(("write", "bump"), [("put", 0), ("update", 1_000_000_000), ("update", 7_654_321)])
def test_wal_since_a_restore_is_the_first_source_of_a_question(scene, tmp_path_factory, etcd_dir, write, bump):
    """Nothing proves which snapshot was restored. The conditions of the updates show the bump."""
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("old", 5)
        etcd.save("older")
        etcd.puts("before", 20)
        etcd.save("origin")
        etcd.restore("origin", bump)
        for number in range(40):
            getattr(etcd, write)(f"/before/{number % 8}", f"after {number}")
        etcd.save("end")
    scene.disk(etcd.moments["end"], db=False)
    scene.backup(etcd.moments["older"])
    replay = f"{scene.backup(etcd.moments['origin'])} + WAL since restore"
    verdict = scene.assess().verdict
    assert (verdict.rule_code, verdict.source.id, verdict.source.restore_bump) == ("replay-unconfirmed", replay, bump)
    source = scene.rebuilds(etcd.moments["end"], source=replay)
    assert not source.loss.known
    assert source.revision + source.bump > etcd.moments["end"].revision + 1_000_000_000 - 1


@pytest.mark.slow
def test_replay_whose_bump_just_misses_a_round_number_is_offered_but_not_first(scene, tmp_path_factory, etcd_dir):
    """A later, abandoned backup would give such a bump, but so can an operator."""
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("before", 20)
        etcd.save("origin")
        etcd.restore("origin", 999_999_000)
        for number in range(40):
            etcd.update(f"/before/{number % 8}", f"after {number}")
        etcd.save("end")
    scene.disk(etcd.moments["end"], db=False)
    bare = scene.backup(etcd.moments["origin"])
    verdict, replay = scene.assess().verdict, f"{bare} + WAL since restore"
    assert (verdict.kind, [source.id for source in verdict.sources]) == ("undecided", [bare, replay])
    scene.rebuilds(etcd.moments["end"], source=replay)


@pytest.mark.parametrize(("token", "days_old"), [(TOKEN, 3), ("another", 3), ("another", 0)])
def test_backup_from_right_after_a_restore_outranks_a_higher_revision(
    scene, tmp_path_factory, etcd_dir, token, days_old
):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("kept", 20)
        etcd.save("origin")
        etcd.puts("given-up", 40)
        etcd.save("abandoned")
        etcd.restore("origin", token=token)
        etcd.save("fresh")
    scene.disk(etcd.moments["fresh"], db=False)
    scene.backup(etcd.moments["abandoned"], days_old)
    fresh = scene.backup(etcd.moments["fresh"])
    verdict = scene.assess().verdict
    assert (verdict.source.base, verdict.kind) == (fresh, "rebuild" if days_old else "undecided")


@pytest.mark.slow
def test_entries_without_writes_do_not_hide_the_overlap(scene, tmp_path_factory, etcd_dir):
    """Each health probe of etcdctl adds such an entry."""
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("shared", 10)
        with ThreadPoolExecutor(10) as pool:
            list(pool.map(lambda _: etcd.call("maintenance/alarm", action="GET"), range(WINDOWS[0] + 100)))
        etcd.save("idle")
        etcd.puts("after", 10)
        etcd.save("end")
    purge(scene.disk(etcd.moments["end"], db=False), 3)
    backup = scene.backup(etcd.moments["idle"])
    source = scene.predicts(etcd.moments["end"]).source
    assert (source.id, source.loss.at_most) == (f"{backup} + WAL", 0)


@DATED
@pytest.mark.parametrize("wal", [True, False])
@pytest.mark.parametrize("left", ["wal", "both", "nothing"])
def test_set_aside_db_outranks_an_abandoned_backup(scene, shelf, wal, left, dated):
    data = scene.disk(shelf["idle"], db=left == "both")
    if left == "nothing":
        shutil.rmtree(data / "member/wal")
    aside = scene.copy(shelf["end"], "m1/data.aside")
    if not wal:
        shutil.rmtree(aside / "member/wal")
    scene.backup(shelf["abandoned"], days_old=30 * dated)
    verdict = scene.assess().verdict
    assert verdict.sources[0].revision == shelf["end"].revision


@pytest.mark.slow
@pytest.mark.parametrize(("bump", "gap"), [(0, True), (12345, False), (10**9, False), (10**9, True)])
def test_wal_since_a_restore_is_not_recommended_on_a_later_backup(scene, tmp_path_factory, etcd_dir, bump, gap):
    """Another bump would fit the later backup, and a gap hides the conditions from a replay."""
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("before", 10)
        etcd.save("origin")
        etcd.put("/shared", "abandoned")
        etcd.puts("given-up", 60)
        etcd.save("abandoned")
        etcd.restore("origin", bump)
        etcd.puts("first", 4)
        etcd.save("gap")
        for number in range(40):
            etcd.update(f"/after/{number % 8}", str(number))
        for number in range(2 * (bump == 12345)):  # the first is a create, which fails on the later backup
            etcd.update("/shared", str(number))
        etcd.save("end")
    data = scene.disk(etcd.moments["end"], db=False)
    if gap:
        corrupt(data, etcd.moments["gap"].index)
    bare = scene.backup(etcd.moments["abandoned"])
    # An operator could have chosen a bump just below a round number, so that replay stays available as a second choice.
    others = [f"{bare} + WAL since restore"] if bump == 10**9 else []
    assert [source.id for source in scene.assess().verdict.sources] == [bare, *others]
    replay = f"{scene.backup(etcd.moments['origin'])} + WAL"
    assert scene.assess().verdict.source.id.startswith(replay)


@DATED
def test_salvage_of_an_abandoned_backup_does_not_outrank_a_later_backup(scene, shelf, dated):
    current = scene.backup(shelf["end"])
    scene.backup(shelf["abandoned"], days_old=30 * dated)
    path = Path(scene.snapshots[-1])
    times = path.stat()
    damage.write_at(path, 0, bytes(2 * os.sysconf("SC_PAGE_SIZE")))
    os.utime(path, (times.st_atime, times.st_mtime))
    first, second = scene.assess().verdict.sources
    assert (first.id, second.loss.unknown_code) == (current, "snapshot-superseded")


@pytest.mark.slow
def test_moved_wal_since_a_restore_is_the_first_source_of_a_question(scene, tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("before", 20)
        etcd.save("origin")
        etcd.restore("origin", 12345)
        for number in range(20):
            etcd.update(f"/after/{number % 4}", str(number))
        etcd.save("end")
    aside = scene.copy(etcd.moments["end"], "m1/data.aside", db=False)
    scene.snapshots.append(str(aside / "member/wal"))
    replay = f"{scene.backup(etcd.moments['origin'])} + WAL since restore"
    verdict = scene.assess().verdict
    assert (verdict.kind, verdict.source.id) == ("undecided", replay)
    scene.rebuilds(etcd.moments["end"], source=replay)


@DATED
def test_backup_comes_before_a_cluster_that_was_bootstrapped_empty(scene, tmp_path_factory, etcd_dir, dated):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.save("blank")
        etcd.puts("kept", 20)
        etcd.compact()
        etcd.save("end")
    scene.disk(etcd.moments["blank"])
    backup = scene.backup(etcd.moments["end"], days_old=dated)
    first, *empty = scene.assess().verdict.sources
    assert first.id == backup
    assert all(source.loss.at_most for source in empty)


@pytest.mark.parametrize(("token", "used"), [(TOKEN, False), ("another", False), ("another", True)])
def test_wal_that_a_manual_restore_replaced_is_first_until_the_cluster_is_used(
    scene, tmp_path_factory, etcd_dir, token, used
):
    with record(tmp_path_factory, etcd_dir) as etcd:
        for name in ("origin", "later"):
            etcd.puts(name, 20)
            etcd.save(name)
        etcd.restore("origin", token=token, start=used)
        etcd.puts("new", used)
        etcd.stop()
        scene.dirs.append(shutil.copytree(etcd.members[0].data_dir, scene.root / "m1/data"))
    scene.copy(etcd.moments["later"], "m1/data.aside", db=False)
    verdict = scene.assess().verdict
    assert verdict.rule_code == ("start-as-is" if used else "restore-dropped-writes"), verdict.sources
    if not used:
        scene.rebuilds(etcd.moments["later"], source=verdict.sources[0].id)


def test_longer_wal_of_the_abandoned_timeline_does_not_hide_the_members_replay(scene, shelf):
    """The conditions of a stale client leave the replay unconfirmed. The other WAL only has higher indexes."""
    scene.disk(shelf["stale-client"], db=False)
    scene.copy(shelf["abandoned"], "m1/data.before-restore")
    backup = scene.backup(shelf["origin"], days_old=30)
    verdict = scene.assess().verdict
    assert (verdict.kind, verdict.sources[0].id) == ("undecided", f"{backup} + WAL")


def test_copied_backup_does_not_supersede_a_later_one_of_a_cluster_that_was_once_restored(
    scene, tmp_path_factory, etcd_dir
):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("origin", 40)
        etcd.save("origin")
        etcd.restore("origin")
        for name in ("earlier", "later"):
            etcd.puts(name, 20)
            etcd.call("lease/grant", TTL=3600)
            etcd.save(name)
    scene.backup(etcd.moments["earlier"])
    later = scene.backup(etcd.moments["later"], days_old=3)
    assert scene.assess().verdict.sources[0].id == later


def test_a_lost_race_does_not_hide_the_bump(scene, tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as etcd:
        etcd.puts("old", 20)
        etcd.save("origin")
        etcd.restore("origin", bump=12345)
        etcd.puts("new", 5)
        etcd.txn("/new/3", etcd.keys["/new/3"][1] - 1, request_range={"key": "Lw=="})
        etcd.update("/new/1", "updated")
        etcd.save("end")
    scene.disk(etcd.moments["end"], db=False)
    replay = f"{scene.backup(etcd.moments['origin'])} + WAL since restore"
    assert scene.rebuilds(etcd.moments["end"], source=replay).restore_bump == 12345
