"""The deduced history agrees with a real etcd's watch stream."""

import os
import random
import shutil
from dataclasses import replace

import pytest

from lab.tools import etcds
from requorum.etcd.bolt.bbolt import Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import HardState
from requorum.etcd.mvcc import dbfile, verify
from requorum.etcd.replay import changes
from requorum.etcd.replay.past.evidence import StepEvidence
from requorum.etcd.replay.past.steps import Hole, Step
from requorum.etcd.replay.past.stored import Stored
from requorum.etcd.replay.requests import Grant, Revoke
from requorum.etcd.wal import waldir, writing
from requorum.features.objects.history import reading
from requorum.features.objects.history.archive.entries import Entries
from requorum.hosts.connection import LocalConnection
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.model import WalSlice
from tests.features.objects.workload import DB, WAL, record, rewrite_wal

SEED = int(os.environ.get("REQUORUM_SEED", "0"))
OLD = b"/registry/secrets/shop/old"


@pytest.fixture(scope="module")
def shop(etcd_dir, tmp_path_factory):
    return record(tmp_path_factory.mktemp("shop"), etcd_dir, 2, "kubernetes", guarded=True)


@pytest.fixture(scope="module")
def mixed(etcd_dir, tmp_path_factory):
    return record(tmp_path_factory.mktemp("mixed"), etcd_dir, 1, "mixed")


def read(recording, db="defragmented", wal=None, **options):
    db = recording.root / db / DB if isinstance(db, str) else db
    history = reading.read(db, wal or recording.root / "defragmented" / WAL, **options)
    recording.check(history)
    return history


def purged(recording, target, last=60):
    return rewrite_wal(recording.root / "defragmented" / WAL, target / "wal", lambda index: index > last)


@pytest.mark.slow
@pytest.mark.parametrize("db", ["middle", "defragmented"])
def test_a_whole_wal_gives_etcds_own_records(shop, mixed, db):
    for recording in (shop, mixed):
        history = read(recording, db)
        assert (history.complete_from, history.undecided, history.notes) == (1, 0, ())
        with Bolt(str(recording.root / "full" / DB)) as bolt:
            stored = [(bytes(item.key), bytes(item.value)) for item in bolt.items(bolt.bucket(b"key"))]
        assert [change.record() for change in history.changes()] == stored


@pytest.mark.slow
def test_a_purged_wal_gives_deleted_values_and_names_the_rest(shop, tmp_path):
    history = read(shop, wal=purged(shop, tmp_path))
    (old,) = history.deletions_of(OLD)
    assert [gone.key for gone in history.deletions() if gone.revision >= old.revision and not gone.last] == [OLD]
    assert history.partial_from < 80 < history.complete_from == old.revision
    assert history.state_at(old.revision - 1).missing == (OLD,)
    assert history.nearest_complete(100) == (old.revision,)
    assert 0 < history.undecided < 20


@pytest.mark.parametrize("parallel_from", [0, verify.MIN_PARALLEL_BYTES])
@pytest.mark.parametrize("entries", [15, 5, 0])
def test_setting_keys_aside_changes_no_result(shop, mixed, tmp_path, monkeypatch, entries, parallel_from):
    monkeypatch.setattr(verify, "MIN_PARALLEL_BYTES", parallel_from)
    set_aside = 0
    for number, recording in enumerate((shop, mixed)):
        (work := tmp_path / str(number)).mkdir()
        db = str(recording.root / "defragmented" / DB)
        wal = str(purged(recording, work, dbfile.read_facts(db).consistent_index - entries)) if entries else None
        for backups in ([], [str(recording.root / "middle" / DB)]):
            whole, settled = (changes.reconstruct(db, wal, backups, settle=settle) for settle in (False, True))
            found = [
                {key: [(*item[:-2], item.value) for item in versions] for key, versions in result.items()}
                for result in (whole.versions, {**settled.versions, **settled.settled})
            ]
            assert found[0] == found[1]
            for name in ("revision", "known", "indexes", "undecided", "notes", "backups"):
                assert getattr(whole, name) == getattr(settled, name), name
            set_aside += len(settled.settled)
    assert set_aside


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    with DataFiles(()) as result:
        yield result


def as_archive(files, db, wal):
    log, after = waldir.read_log(str(wal)), dbfile.read_facts(str(db)).consistent_index
    entries = Entries(
        slices=[WalSlice(member="m", first=after - 64, last=max(log.entries), why="")],
        locate_wal=lambda _: (LocalConnection(), str(wal)),
        after=after,
        workspace=files.workspace,
        cluster_id=log.cluster_id,
    )
    return reading.Files("archive", db, entries=entries)


def answers(history):
    names = ("revision", "known", "complete", "expiries", "undecided", "notes", "backups", "cluster_id")
    return {name: getattr(history, name) for name in names} | {
        "changes": [(*item[:-2], item.value) for item in history.changes()],
        "deletions": [replace(item, last=item.last and item.last.revision) for item in history.deletions()],
        "puts": [sorted(history.puts_between(after, after + 40)) for after in range(0, history.revision, 30)],
        "indexes": [(history.index_of(at), history.revision_by(at)) for at in range(1000)],
    }


@pytest.mark.parametrize(
    ("name", "db", "overlap", "backups", "streams"),
    [
        ("mixed", "early.db", 65, [], True),
        ("mixed", "early.db", 0, [], True),
        ("mixed", f"middle/{DB}", 9, ["early.db"], True),
        ("shop", f"middle/{DB}", 65, [], True),  # denied writes, and an alarm
        ("shop", "early.db", 65, [], False),  # authentication is enabled later
        ("mixed", "early.db", 65, [f"middle/{DB}"], False),
    ],
)
def test_streamed_entries_give_the_history_of_their_wal(request, files, tmp_path, name, db, overlap, backups, streams):
    recording = request.getfixturevalue(name)
    db, backups = recording.root / db, [recording.root / backup for backup in backups]
    wal = purged(recording, tmp_path, dbfile.read_facts(str(db)).consistent_index - overlap)
    for past in (True, False):
        streamed = reading.read_files(as_archive(files, db, wal), backups, past=past)
        whole = reading.read(db, wal, backups=backups, past=past)
        assert bool(streamed.spool) == streams
        assert answers(streamed) == answers(whole)
        assert [*streamed.settled] == [*whole.settled]
        recording.check(streamed)
        listed = streamed.changes(50)
        assert streamed.newest_changes(7, 50, {*streamed}) == (listed[-7:], len(listed) - 7)


def test_entries_that_contradict_the_db_are_not_streamed(shop, mixed, files, tmp_path):
    history = reading.read_files(as_archive(files, shop.root / "early.db", purged(mixed, tmp_path, 10)))
    assert history.notes == ("the WAL is not used: it contradicts the db",)
    shop.check(history)


def test_a_truncated_spool_gives_the_history_of_fewer_entries(mixed, files, tmp_path):
    db, wal = mixed.root / "early.db", purged(mixed, tmp_path)
    spool = reading.read_files(as_archive(files, db, wal), past=False).spool
    spool.truncate(300)
    shorter = rewrite_wal(wal, tmp_path / "shorter", lambda index: index <= 300)
    found = replace(as_archive(files, db, shorter), spool=spool)
    assert answers(reading.read_files(found)) == answers(reading.read(db, shorter))
    assert [*found.entries.at([60, 61, 200, 300, 301])] == [61, 200, 300]


@pytest.mark.parametrize(("lease", "blind"), [(1, [2]), (0x694D77AA9E38260F, [])])
def test_a_lease_with_a_chosen_id_may_have_keys_from_before_its_grant(lease, blind):
    steps = [Step(9, Hole(9)), Step(10, Grant(lease, 60)), Step(11, Revoke(lease))]
    assert StepEvidence(steps, {}, Stored(), {}).blind == blind


def test_a_backup_supplies_what_precedes_the_wal(shop, tmp_path):
    assert read(shop, wal=purged(shop, tmp_path), backups=[shop.root / "early.db"]).complete_from == 1


def test_a_condition_confirms_a_value_from_a_much_older_backup(shop, tmp_path):
    history = read(shop, wal=purged(shop, tmp_path, 250), backups=[shop.root / "early.db"])
    (old,) = history.deletions_of(OLD)
    assert (old.last.origin, old.stale, len(history.complete)) == ("backup", False, 2)


def test_freed_pages_give_values_without_a_wal(shop):
    history = reading.read(shop.root / "compacted" / DB)
    shop.check(history)
    assert any(gone.last and gone.last.origin == "freed-page" for gone in history.deletions())


def test_files_of_another_cluster_are_not_used(shop, mixed):
    assert read(shop, backups=[mixed.root / "early.db"]).notes
    assert read(shop, "middle", mixed.root / "full" / WAL).notes


@pytest.mark.parametrize("bump", [0, pytest.param(10**9, marks=pytest.mark.versions)])
def test_a_wal_that_begins_with_a_restore(etcd_dir, tmp_path, bump):
    binaries = etcds.directory_for(etcds.STABLE) if bump else etcd_dir
    recording = record(tmp_path, binaries, 4, "kubernetes", restored=True, bump=bump)
    assert read(recording).undecided < 10
    history = read(recording, backups=[tmp_path / "early.db"])
    assert (history.undecided, history.notes, len(history.changes())) == (0, (), len(recording.events))


@pytest.mark.slow
def test_denied_writes_are_found_after_authentication_is_disabled(etcd_dir, tmp_path):
    assert read(record(tmp_path, etcd_dir, 2, "kubernetes", guarded="for a while")).undecided < 10


def test_uncommitted_entries_are_only_counted(shop, tmp_path):
    facts = dbfile.read_facts(str(shop.root / "middle" / DB))
    wal = rewrite_wal(shop.root / "full" / WAL, tmp_path / "wal", bool, commit=facts.consistent_index)
    history = read(shop, "middle", wal)
    assert history.revision == facts.revision
    assert history.uncommitted > 100
    assert read(shop, "middle", wal, committed=10**6, past=False).revision == shop.events[-1][1].mod_revision


def test_overwritten_entries_are_ignored(shop, mixed, tmp_path):
    logs = (waldir.read_log(str(history.root / "full" / WAL)) for history in (shop, mixed))
    ours, theirs = (list(log.entries.values()) for log in logs)
    entries = ours[:50] + theirs[50:90] + [replace(entry, term=9) for entry in ours[50:]]
    state = HardState(9, 0, ours[-1].index)
    writing.write_wal(str(tmp_path / "wal"), member_id=1, cluster_id=1, marks=(), entries=entries, state=state)
    assert read(shop, wal=tmp_path / "wal").complete_from == 1


def test_the_wal_corrects_a_silently_damaged_value(mixed, tmp_path):
    value = next(kv.value.encode() for _, kv in mixed.events[200:] if len(kv.value) > 99)
    (tmp_path / "db").write_bytes((mixed.root / "full" / DB).read_bytes().replace(value, value[::-1]))
    history = read(mixed, tmp_path / "db")
    assert history.notes
    assert history.complete_from == 1


def test_a_value_is_not_read_from_a_changed_file(shop, tmp_path):
    db = shutil.copy(shop.root / "full" / DB, tmp_path / "db")
    version = reading.read(db).versions_of(OLD)[0]
    db.write_bytes(bytes(db.stat().st_size))
    with pytest.raises(EtcdFileError):
        version.record()


def check_random_losses(recording, root, count):
    for case in range(count):
        rng = random.Random(f"{SEED} {case}")
        hole = rng.randrange(600)
        lost = {*range(rng.randrange(300)), *range(hole, hole + rng.choice((0, 1, 30)))}
        wal = rewrite_wal(
            recording.root / "defragmented" / WAL, root / f"wal{case}", lambda i, lost=lost: i not in lost
        )
        data = bytearray(
            (recording.root / rng.choice(("middle", "full", "compacted", "defragmented")) / DB).read_bytes()
        )
        for page in rng.choice(((), (), (0, 1), rng.sample(range(len(data) // 4096), 4))):
            data[page * 4096 : (page + 1) * 4096] = bytes(4096)
        (root / "db").write_bytes(data)
        read(recording, root / "db", wal, backups=[recording.root / "early.db"] * (rng.random() < 0.3))


@pytest.mark.slow
def test_damage_invents_nothing(mixed, tmp_path):
    check_random_losses(mixed, tmp_path, 20)


@pytest.mark.versions
@pytest.mark.parametrize("style", ["kubernetes", "mixed"])
@pytest.mark.parametrize("version", ["3.4.23", etcds.STABLE, "3.6.16", "3.7.3"])
def test_random_workloads_invent_nothing(tmp_path, version, style):
    recording = record(tmp_path, etcds.directory_for(version), f"{SEED} {version}", style, guarded=True)
    check_random_losses(recording, tmp_path, 20)
