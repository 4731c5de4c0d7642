"""The file readers and the replay simulator agree with a real etcd and etcdutl on the same files."""

import json
import os
import shutil
import struct
import subprocess
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from requorum.etcd import datadir
from requorum.etcd.bolt import bbolt, tree
from requorum.etcd.messages import Entry, KeyValue
from requorum.etcd.mvcc import dbfile, records, verify
from requorum.etcd.raft import identity, snapfile
from requorum.etcd.replay import matching, simulate
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.features.rehearsal.gateway import KeyValue as Stored
from tests.helpers.wal_rewrite import rewrite_wal

MEMBERS = ("m1", "m2", "m3")
STAGES = (
    "loaded",
    "deleted",
    "compacted",
    "defragmented",
    "leases",
    "emptied",
    "alarm",
    "roles",
    "auth enabled",
    "stopped",
    "restored",
)
RunAlone = Callable[[Path, Path], AbstractContextManager[Gateway]]


def run(*argv: str | Path) -> str:
    """Run a command that must succeed, and return its output."""
    env = {"PATH": os.defpath, "ETCDCTL_API": "3"}
    result = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, env=env)
    assert result.returncode == 0, result.stderr
    return result.stdout


@dataclass(frozen=True)
class ExercisedMember:
    """A member that served every kind of request, with its db after each stage and its final responses."""

    data_dir: Path
    peer_url: str
    stages: dict[str, Path]
    responses: dict[str, Any]
    last_events: list[tuple[bool, Stored]]


def put(key: str, value: str, **fields: Any) -> dict[str, Any]:
    """Return a put request for the gRPC gateway."""
    return {"key": b64(key), "value": b64(value), **fields}


@pytest.fixture(scope="module")
def exercised(etcd_dir: Path, tmp_path_factory: pytest.TempPathFactory) -> ExercisedMember:
    root = tmp_path_factory.mktemp("exercised")
    (member,) = cluster.write_configs(root, 1, etcd_dir, "exercised")
    stages: dict[str, Path] = {}
    etcdctl: list[str | Path] = [etcd_dir / "etcdctl", "--endpoints", member.client_url]

    def save(stage: str, *options: str) -> None:
        stages[stage] = root / f"{stage}.db"
        run(*etcdctl, *options, "snapshot", "save", stages[stage])

    try:
        (process,) = cluster.start([member], etcd_dir)
        gateway = Gateway(member.client_url)
        responses, events = _exercise(gateway, save, etcdctl)
        gateway.close()
        process.terminate()
        process.wait(30)
    finally:
        cluster.kill_processes_under(root)
    stages["stopped"] = member.data_dir / "member/snap/db"
    run(etcd_dir / "etcdutl", "snapshot", "restore", stages["roles"], "--data-dir", root / "restored")
    stages["restored"] = root / "restored/member/snap/db"
    return ExercisedMember(member.data_dir, member.peer_url, stages, responses, events)


def _exercise(
    gateway: Gateway, save: Callable[..., None], etcdctl: list[str | Path]
) -> tuple[dict[str, Any], list[tuple[bool, Stored]]]:
    call = gateway.call
    for n in range(150):
        call("/v3/kv/put", put(f"/k/{n % 60:03}", f"{n}-" * (20 + n % 50)))
    save("loaded")
    call("/v3/kv/deleterange", {"key": b64("/k/010"), "range_end": b64("/k/030")})
    call("/v3/kv/deleterange", {"key": b64("/k/040")})
    call("/v3/kv/deleterange", {"key": b64("/nothing")})
    save("deleted")
    call("/v3/kv/compaction", {"revision": str(gateway.revision() - 1), "physical": True})
    save("compacted")
    call("/v3/maintenance/defragment", {})
    save("defragmented")
    leases = [int(call("/v3/lease/grant", {"TTL": "3600"})["ID"]) for _ in range(3)]
    for n, lease in enumerate(leases):
        call("/v3/kv/put", put(f"/leased/{n}", "x", lease=str(lease)))
    call("/v3/kv/put", put("/leased/0", "again", ignore_lease=True))
    call("/v3/kv/put", put("/leased/1", "detached"))
    for lease in leases[:2]:
        call("/v3/lease/revoke", {"ID": str(lease)})
    save("leases")
    _transactions(gateway)
    call("/v3/kv/deleterange", {"key": b64("\0"), "range_end": b64("\0")})
    call("/v3/kv/compaction", {"revision": str(gateway.revision()), "physical": True})
    save("emptied")
    last = int(
        call("/v3/kv/txn", {"success": [{"request_put": put(f"/new/{n}", "v")} for n in range(3)]})["header"][
            "revision"
        ]
    )
    delete = {"request_delete_range": {"key": b64("/new/1"), "range_end": b64("/new/3")}}
    last = int(call("/v3/kv/txn", {"success": [{"request_put": put("/other", "w")}, delete]})["header"]["revision"])
    events = list(gateway.history(last, last))
    responses = {"members": call("/v3/cluster/member/list", {}), "status": call("/v3/maintenance/status", {})}
    member_id = responses["members"]["members"][0]["ID"]
    call("/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": member_id, "alarm": "NOSPACE"})
    save("alarm")
    call("/v3/maintenance/alarm", {"action": "DEACTIVATE", "memberID": member_id, "alarm": "NOSPACE"})
    call("/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": member_id, "alarm": "CORRUPT"})
    call("/v3/auth/user/add", {"name": "root", "password": "secret"})
    call("/v3/auth/role/add", {"name": "reader"})
    call("/v3/auth/role/grant", {"name": "reader", "perm": {"permType": "READ", "key": b64("/k/")}})
    call("/v3/auth/user/grant", {"user": "root", "role": "root"})
    save("roles")
    call("/v3/auth/enable", {})
    save("auth enabled", "--user", "root:secret")
    return responses, events


def _transactions(gateway: Gateway) -> None:
    """Send transactions with every kind of condition, nested transactions, and requests that etcd rejects."""

    def expect_rejection(path: str, body: dict[str, Any]) -> None:
        with pytest.raises(Exception, match="etcdserver"):
            gateway.call(path, body)

    def txn(
        conditions: list[dict[str, Any]], success: list[dict[str, Any]], failure: list[dict[str, Any]]
    ) -> dict[str, Any]:
        return {"compare": conditions, "success": success, "failure": failure}

    def condition(key: str, target: str, result: str, **value: str) -> dict[str, Any]:
        return {"key": b64(key), "target": target, "result": result, **value}

    call, revision = gateway.call, gateway.revision()
    put_on_success, put_on_failure = [{"request_put": put("/t/s", "s")}], [{"request_put": put("/t/f", "f")}]
    read = [{"request_range": {"key": b64("/t/s")}}]
    for request in (
        condition("/absent", "VALUE", "NOT_EQUAL", value=b64("x")),
        condition("/absent", "MOD", "EQUAL", mod_revision="0"),
        condition("/absent", "LEASE", "EQUAL", lease="0"),
        condition("/k/000", "VERSION", "GREATER", version="1"),
        condition("/k/000", "CREATE", "LESS", create_revision="3"),
        condition("/k/000", "VALUE", "GREATER", value=b64("0")),
        condition("/k/", "VERSION", "LESS", version="3", range_end=b64("/k0")),
        condition("/k/", "VERSION", "EQUAL", version="2", range_end=b64("\0")),
        condition("/none", "VERSION", "EQUAL", version="0", range_end=b64("/none0")),
    ):
        call("/v3/kv/txn", txn([request], put_on_success, put_on_failure))
        call("/v3/kv/txn", txn([request], put_on_success, read))
        call(
            "/v3/kv/txn",
            txn(
                [request],
                [{"request_txn": txn([request], read, put_on_success)}],
                [{"request_txn": txn([request], put_on_failure, read)}],
            ),
        )
    inner = txn(
        [condition("/t/new", "VERSION", "EQUAL", version="0")], [{"request_put": put("/t/then", "")}], put_on_failure
    )
    call("/v3/kv/txn", txn([], [{"request_put": put("/t/new", "n")}, {"request_txn": inner}], []))
    call("/v3/kv/txn", txn([], [{"request_delete_range": {"key": b64("/absent")}}], []))
    expect_rejection("/v3/kv/put", put("/t/x", "x", lease="12345"))
    expect_rejection("/v3/kv/put", put("/absent", "", ignore_value=True))
    expect_rejection("/v3/kv/txn", txn([], [*put_on_success, {"request_put": put("/t/x", "x", lease="12345")}], []))
    expect_rejection(
        "/v3/kv/txn",
        txn(
            [],
            [
                *put_on_success,
                {"request_txn": txn([], [{"request_range": {"key": b64("/"), "revision": str(revision + 1000)}}], [])},
            ],
            [],
        ),
    )
    expect_rejection(
        "/v3/kv/txn",
        txn(
            [],
            [*put_on_success, {"request_txn": txn([], [{"request_range": {"key": b64("/"), "revision": "2"}}], [])}],
            [],
        ),
    )
    expect_rejection("/v3/kv/compaction", {"revision": str(revision + 1000)})
    call("/v3/kv/txn", txn([], [*put_on_success, {"request_range": {"key": b64("/"), "revision": str(revision)}}], []))
    expect_rejection("/v3/lease/revoke", {"ID": "12345"})
    expect_rejection("/v3/lease/grant", {"ID": "777", "TTL": "9000000001"})
    expect_rejection("/v3/kv/put", put("/t/x", "x", lease="777"))


def assert_matches_etcdutl(etcdutl: Path, db: Path) -> None:
    """Assert that a db is undamaged, and has the hash, revision, key count and size that etcdutl reports."""
    status = json.loads(run(etcdutl, "snapshot", "status", "-w", "json", db))
    verified = verify.verify_db(str(db))
    assert {
        "hash": verified.hash,
        "revision": verified.revision,
        "totalKey": verified.total_keys,
        "totalSize": verified.total_size,
    } == {name: status[name] for name in ("hash", "revision", "totalKey", "totalSize")}
    assert verified.damage == ()
    facts = dbfile.read_facts(str(db))
    assert (facts.last_revision, facts.total_size, facts.damage) == (verified.revision, verified.total_size, ())


@pytest.mark.parametrize("member", MEMBERS)
def test_crashed_db_is_sound_and_matches_etcdutl(etcd_dir: Path, disks: Path, member: str) -> None:
    db = disks / member / "data/member/snap/db"
    assert_matches_etcdutl(etcd_dir / "etcdutl", db)
    assert verify.verify_db(str(db)).sound
    assert datadir.kind_of(str(db)) == "db"
    assert datadir.kind_of(str(disks / member / "data")) == "data dir"


@pytest.mark.parametrize("stage", STAGES)
def test_db_matches_etcdutl_after_each_stage(etcd_dir: Path, exercised: ExercisedMember, stage: str) -> None:
    db = exercised.stages[stage]
    assert_matches_etcdutl(etcd_dir / "etcdutl", db)
    verified = verify.verify_db(str(db))
    assert verified.sound
    saved = stage not in ("stopped", "restored")
    assert dbfile.read_facts(str(db)).has_trailer == saved
    assert (verified.sha256 is not None) == saved
    if saved:
        assert bytes.fromhex(verified.sha256 or "") == db.read_bytes()[-dbfile.TRAILER :]


def scan_with(processes: int, db: Path) -> verify.DbScan:
    """Scan a whole db with the given number of processes. Raises ParallelReadError if they cannot share the work."""
    everything = records.KeyFilter(ranges=((b"\0", b"\0"),))
    with bbolt.Bolt(str(db)) as bolt:
        return verify.Walk(bolt, everything, trailer=True, processes=processes).run()


@pytest.mark.slow
def test_parallel_scan_matches_serial_scan(exercised: ExercisedMember, crashed: Path) -> None:
    """Only a db that is too small to split may refuse a parallel scan."""
    killed = {name: crashed / name / "data/member/snap/db" for name in MEMBERS}
    shared = set()
    for name, db in {**exercised.stages, **killed}.items():
        serial = scan_with(1, db)
        for processes in (2, 3, 4):
            try:
                assert scan_with(processes, db) == serial
            except verify.ParallelReadError:
                assert name not in killed
                continue
            shared.add(name)
    assert shared >= {*MEMBERS, "loaded", "deleted"}


def test_parallel_scan_detects_a_page_visited_twice(crashed: Path) -> None:
    with bbolt.Bolt(str(crashed / "m1/data/member/snap/db")) as bolt:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        top, *trees = (tree.Tree(bolt) for _ in range(4))
        first, second = top.split(bucket, 2)
        for worker, part in zip(trees, (first, second, [*second, first[-1]]), strict=True):
            assert list(worker.subtree_leaves(part))
        assert trees[0].join(bytes(top.visited))
        assert trees[0].join(bytes(trees[1].visited))
        assert not trees[0].join(bytes(trees[2].visited))


def test_damaged_db_falls_back_to_a_serial_scan(crashed: Path, tmp_path: Path) -> None:
    killed = crashed / "m1/data/member/snap/db"
    with bbolt.Bolt(str(killed)) as bolt:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        leaves = [(page.pgid * bolt.meta.page_size, len(page.data)) for page in bolt.leaves(bucket)]
    db = tmp_path / "db"
    for offset, size in (leaves[0], leaves[len(leaves) // 2], leaves[-1]):
        shutil.copy(killed, db)
        with db.open("r+b") as file:
            file.seek(offset)
            file.write(bytes(size))
        assert scan_with(1, db).damage
        with pytest.raises(verify.ParallelReadError):
            scan_with(3, db)
        os.truncate(db, verify.MIN_PARALLEL_BYTES)
        assert verify.verify_db(str(db)).damage == scan_with(1, db).damage


def test_snapshot_checksum_detects_a_flipped_bit(exercised: ExercisedMember, tmp_path: Path) -> None:
    raw = bytearray(exercised.stages["loaded"].read_bytes())
    raw[-dbfile.TRAILER - 1] ^= 1
    (tmp_path / "bad.db").write_bytes(raw)
    verified = verify.verify_db(str(tmp_path / "bad.db"))
    assert verified.sha256 is None
    assert "trailer" in {damage.kind for damage in verified.damage}


def last_leaf(db: Path) -> tuple[int, bbolt.Page]:
    """Return the file offset and the page of the key bucket's last leaf."""
    with bbolt.Bolt(str(db)) as bolt:
        bucket = bolt.bucket(b"key")
        assert bucket is not None
        page = bolt.page(bucket.root)
        while page.flags == bbolt.BRANCH:
            page = bolt.page(bbolt.branch_items(page)[-1][1])
        return page.pgid * bolt.meta.page_size, page


def test_leaf_with_gaps_between_items_matches_etcdutl(
    etcd_dir: Path, exercised: ExercisedMember, tmp_path: Path
) -> None:
    """bbolt writes a leaf's items contiguously, but its format does not require that."""
    saved, db = exercised.stages["defragmented"], tmp_path / "gap.db"  # its key bucket is not inline
    shutil.copy(saved, db)
    os.truncate(db, saved.stat().st_size - dbfile.TRAILER)
    start, page = last_leaf(db)
    element = bbolt.HEADER_SIZE + (page.elements - 1) * bbolt.ELEMENT_SIZE
    flags, pos, ksize, vsize = struct.unpack_from("<4I", page.data, element)
    item_offset, gap = element + pos, 8
    assert item_offset + ksize + vsize + gap <= len(page.data)
    with db.open("r+b") as file:
        file.seek(start + item_offset + gap)
        file.write(page.data[item_offset : item_offset + ksize + vsize])
        file.seek(start + element)
        file.write(struct.pack("<4I", flags, pos + gap, ksize, vsize))
    assert_matches_etcdutl(etcd_dir / "etcdutl", db)
    assert verify.verify_db(str(db)).hash == verify.verify_db(str(saved)).hash


@pytest.fixture
def without_last_leaf(exercised: ExercisedMember, tmp_path: Path) -> Path:
    """A compacted db with the last leaf of its key bucket zeroed."""
    path = tmp_path / "leaf.db"
    shutil.copy(exercised.stages["compacted"], path)
    start, page = last_leaf(path)
    with path.open("r+b") as file:
        file.seek(start)
        file.write(bytes(len(page.data)))
    return path


def test_lost_leaf_does_not_turn_compacted_revisions_into_gaps(
    exercised: ExercisedMember, without_last_leaf: Path
) -> None:
    compacted = dbfile.read_facts(str(exercised.stages["compacted"])).compact_revision
    verified = verify.verify_db(str(without_last_leaf))
    assert verified.damage
    assert [gap for gap in verified.gaps if gap[0] <= compacted] == []


def test_lost_leaf_does_not_hide_the_other_buckets(exercised: ExercisedMember, without_last_leaf: Path) -> None:
    intact = dbfile.read_facts(str(exercised.stages["compacted"]))
    facts = dbfile.read_facts(str(without_last_leaf))
    assert facts.damage
    assert (facts.consistent_index, facts.term, facts.compact_revision) == (
        intact.consistent_index,
        intact.term,
        intact.compact_revision,
    )
    assert (facts.members, facts.cluster_version, facts.conf_state) == (
        intact.members,
        intact.cluster_version,
        intact.conf_state,
    )


def test_live_keys_exclude_deleted_keys(exercised: ExercisedMember) -> None:
    """Of 60 keys, 21 are deleted before the first compaction, and the rest before the second."""
    everything = records.KeyFilter(ranges=((b"\0", b"\0"),))
    verified = verify.verify_db(str(exercised.stages["compacted"]), everything)
    deleted = {f"/k/{n:03}" for n in range(10, 30)} | {"/k/040"}
    assert set(verified.live) == {f"/k/{n:03}".encode() for n in range(60)} - {key.encode() for key in deleted}
    assert verified.live_keys == 39
    assert verify.verify_db(str(exercised.stages["emptied"]), everything).live == {}


def test_db_metadata_matches_etcd_responses(exercised: ExercisedMember) -> None:
    """Early 3.5 releases omit a member's client URLs from the db: 3.5.1 does, and 3.5.30 does not."""
    facts = dbfile.read_facts(str(exercised.stages["stopped"]))
    (record,) = exercised.responses["members"]["members"]
    (member,) = facts.members
    assert (member.id, member.name) == (int(record["ID"]), record["name"])
    assert member.peer_urls == tuple(record["peerURLs"])
    assert member.client_urls in ((), tuple(record["clientURLs"]))
    assert not member.learner
    assert member.id == identity.member_id([exercised.peer_url], "exercised")
    wal = waldir.read_log(str(exercised.data_dir / "member/wal"))
    assert (wal.member_id, wal.cluster_id) == (member.id, identity.cluster_id([member.id]))
    assert wal.cluster_id == int(exercised.responses["members"]["header"]["cluster_id"])
    assert facts.conf_state is not None
    assert facts.conf_state.voters == (member.id,)
    assert exercised.responses["status"]["version"].startswith(facts.cluster_version.rpartition(".")[0])
    assert [(alarm.member_id, alarm.kind) for alarm in facts.alarms] == [(member.id, "CORRUPT")]
    assert facts.auth_enabled
    assert (facts.term, facts.consistent_index) == wal.last
    alarm = dbfile.read_facts(str(exercised.stages["alarm"]))
    assert [active.kind for active in alarm.alarms] == ["NOSPACE"]
    assert not alarm.auth_enabled
    assert dbfile.read_facts(str(exercised.stages["loaded"])).alarms == ()


def test_emptied_store_is_at_its_compact_revision(exercised: ExercisedMember) -> None:
    facts = dbfile.read_facts(str(exercised.stages["emptied"]))
    assert facts.revision == facts.compact_revision
    assert facts.last_revision <= facts.revision


def test_records_of_a_revision_match_its_watch_events(exercised: ExercisedMember) -> None:
    with bbolt.Bolt(str(exercised.stages["stopped"])) as bolt:
        revision = dbfile.read_facts(bolt.path).last_revision
        last_records = [row[2:] for row in matching.records_of(bolt) if row.revision == revision][::-1]
    assert [(deleted, kv.key.decode(), kv.value.decode()) for deleted, kv in last_records] == [
        (deleted, event.key, event.value) for deleted, event in exercised.last_events
    ]
    assert len(last_records) == 3


def test_replay_onto_an_empty_store_matches_the_db(exercised: ExercisedMember) -> None:
    """The WAL also contains requests that etcd rejected."""
    wal = waldir.read_log(str(exercised.data_dir / "member/wal"))
    store = simulate.Store(1, 0, {}, set())
    outcome = store.apply(wal.entries[index] for index in sorted(wal.entries))
    verified = verify.verify_db(str(exercised.stages["stopped"]), records.KeyFilter(ranges=((b"\0", b"\0"),)))
    assert outcome.revision == verified.revision
    assert store.keys == verified.live
    assert store.leases == verified.leases


@dataclass(frozen=True)
class Prediction:
    """The outcome of a simulated replay, and the resulting state of each key that it touched."""

    outcome: simulate.Outcome
    keys: dict[bytes, KeyValue | None]


def predict(data_dir: Path, commit: int | None = None) -> Prediction:
    """Simulate the entries after the db's consistent index, up to ``commit`` or the end of the WAL."""
    layout = datadir.layout_of(str(data_dir))
    facts = dbfile.read_facts(layout.db)
    wal = waldir.read_log(layout.wal_dir, from_index=facts.consistent_index + 1, keep_after=facts.consistent_index)
    last = wal.last[1] if commit is None else commit
    tail: list[Entry] = [entry for index, entry in sorted(wal.entries.items()) if index <= last]
    wanted = simulate.required_keys(tail)
    verified = verify.verify_db(layout.db, wanted)
    store = simulate.Store(facts.revision, facts.compact_revision, dict(verified.live), set(verified.leases))
    outcome = store.apply(tail)
    assert facts.revision + len(outcome.writes) == outcome.revision
    assert set(outcome.writes) <= set(simulate.possible_writes(tail))
    return Prediction(outcome, {key: store.keys.get(key) for key in wanted.keys})


def assert_matches_etcd(predicted: Prediction, gateway: Gateway) -> None:
    """Assert that etcd serves the predicted revision and the predicted state of each key."""
    assert predicted.outcome.exact
    assert gateway.revision() == predicted.outcome.revision
    served = {stored.key.encode(): stored for stored in gateway.read_all()}
    for key, kv in predicted.keys.items():
        stored = served.get(key)
        assert (stored is None) == (kv is None)
        if stored is not None and kv is not None:
            assert (
                stored.create_revision,
                stored.mod_revision,
                stored.version,
                stored.value.encode(),
                stored.lease,
            ) == (
                kv.create_revision,
                kv.mod_revision,
                kv.version,
                kv.value,
                kv.lease,
            )


@pytest.mark.parametrize("member", MEMBERS)
def test_prediction_matches_etcd_at_the_commit_index(
    disks: Path, tmp_path: Path, run_alone: RunAlone, member: str
) -> None:
    """With force-new-cluster, etcd applies its WAL up to HardState.commit."""
    data_dir = disks / member / "data"
    state = waldir.read_log(str(data_dir / "member/wal")).hard_state
    assert state is not None
    predicted = predict(data_dir, state.commit)
    with run_alone(data_dir, tmp_path / "alone") as gateway:
        assert_matches_etcd(predicted, gateway)


@pytest.mark.parametrize("member", MEMBERS)
def test_prediction_matches_etcd_with_the_whole_wal_committed(
    disks: Path, tmp_path: Path, run_alone: RunAlone, member: str
) -> None:
    data_dir = disks / member / "data"
    wal = waldir.read_log(str(data_dir / "member/wal"))
    assert wal.hard_state is not None
    predicted = predict(data_dir)
    rewrite_wal(data_dir / "member/wal", wal, [wal.entries[index] for index in sorted(wal.entries)], wal.last[1])
    assert predict(data_dir) == predicted
    with run_alone(data_dir, tmp_path / "alone") as gateway:
        assert_matches_etcd(predicted, gateway)


def test_restored_wal_snap_and_db_agree(exercised: ExercisedMember) -> None:
    """``snapshot restore`` writes one WAL entry, a snapshot record, and a .snap file with the new configuration."""
    data_dir = exercised.stages["restored"].parent.parent.parent
    wal = waldir.read_log(str(data_dir / "member/wal"))
    snaps, damage = snapfile.read_snaps(str(data_dir / "member/snap"))
    assert (damage, wal.damage) == ((), ())
    (snap,) = snaps
    assert (snap.term, snap.index) == wal.last == (1, 1)
    assert snap.conf_state.voters == (wal.member_id,)
    assert (snap.index, snap.term) in {(mark.index, mark.term) for mark in wal.marks}
    facts = dbfile.read_facts(str(exercised.stages["restored"]))
    assert (facts.term, facts.consistent_index) == (1, 1)
    assert [(member.id, member.peer_urls) for member in snap.members] == [
        (member.id, member.peer_urls) for member in facts.members
    ]
