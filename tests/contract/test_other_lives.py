"""Disks whose log and db do not tell one life at first sight, though nothing of them was damaged: a real etcd made them."""

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest

from requorum.etcdfiles import messages, protowire
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.replay import v2keys
from requorum.etcdfiles.wal import waldir, writing
from requorum.evidence.model import DbEvidence, LogEvidence, MemberEvidence, Survey, WalAlignment
from requorum.hosts.connection import LocalConnection
from requorum.rehearsal import cluster, damage
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.gateway import Gateway, RequestFailed, b64
from requorum.survey import gather
from requorum.survey.compare import dbs, merge
from requorum.survey.readers import leftovers
from requorum.verdict.decide import decide
from requorum.verdict.model import Verdict
from tests.unit.test_simulate import PUT, log, put

from .rewritten import rewrite

Life = Callable[[Gateway], None]


def live(member: Member, etcd_dir: Path, life: Life) -> None:
    """Let a member live so, and end it in order: its db holds all that it has applied then."""
    (process,) = cluster.start([member], etcd_dir)
    gateway = Gateway(member.client_url)
    try:
        life(gateway)
        process.terminate()
        process.wait(30)
    finally:
        gateway.close()
        cluster.kill_at_once([process])


@pytest.fixture
def alone(tmp_path: Path, etcd_dir: Path) -> Iterator[Callable[[Life], Member]]:
    """``alone(life)``: one member that has lived so; called again, it goes on."""
    (member,) = cluster.write_configs(tmp_path / "alone", 1, etcd_dir, "alone")

    def lived(life: Life) -> Member:
        live(member, etcd_dir, life)
        return member

    yield lived
    cluster.kill_processes_under(tmp_path)


def write(gateway: Gateway, *keys: str) -> None:
    """A put for each."""
    for key in keys:
        gateway.call("/v3/kv/put", {"key": b64(key), "value": b64("ok")})


def read(member: Member) -> MemberEvidence:
    """A member read in full, and its db held against its log."""
    one = gather.read_dir(LocalConnection(), str(member.data_dir), member.name, wal_dir="", in_full=True)
    (held,) = dbs.with_provenance([one], (), lambda _: LocalConnection())
    return held


def verdict_on(member: MemberEvidence) -> Verdict:
    """The verdict on it alone, with its log put together."""
    merged = merge.merge([member], lambda _: LocalConnection(), in_full=True)
    return decide(
        Survey(cluster="alone", at="2026-01-01T00:00:00+00:00", verified=True, members=(member,), merged=merged)
    )


def footing(member: MemberEvidence) -> str:
    """What ties its db to its log."""
    assert isinstance(member.db, DbEvidence)
    return member.db.footing.kind if isinstance(member.db.footing, WalAlignment) else ""


def test_the_same_written_again_and_again(alone: Callable[[Life], Member]) -> None:
    """The log has lost its end, and looks as if the db ended in it: the last writes are found there, and were made later."""
    member = alone(lambda gateway: write(gateway, *(f"host/{number % 250}" for number in range(700))))
    folder = member.data_dir / "member/wal"
    whole = waldir.read_log(str(folder))
    cut = [whole.entries[index] for index in sorted(whole.entries) if index <= 300]
    rewrite(folder, whole, cut, 299)
    found = read(member)
    assert footing(found) in ("", "beyond")
    assert not any(source.loss.proven_none for source in verdict_on(found).sources)
    assert verdict_on(found).sources[0].revision == 701


def test_writes_that_etcd_refused(alone: Callable[[Life], Member]) -> None:
    """While an alarm is raised puts are in the log and write nothing: that does not speak against the db."""

    def life(gateway: Gateway) -> None:
        write(gateway, *(f"a/{number}" for number in range(40)))
        alarm = {"action": "ACTIVATE", "memberID": "0", "alarm": "NOSPACE"}
        gateway.call("/v3/maintenance/alarm", alarm)
        for number in range(30):
            with pytest.raises(RequestFailed):
                write(gateway, f"b/{number}")

    member = read(alone(life))
    assert isinstance(member.db, DbEvidence)
    assert member.db.alarms
    assert member.db.revision == 41
    assert footing(member) in ("", "records"), member.db.footing
    assert {source.revision == 41 or not source.revision_exact for source in verdict_on(member).sources} == {True}


def restored(alone: Callable[[Life], Member], tmp_path: Path, etcd_dir: Path) -> Member:
    """A member that was restored from a snapshot, and has gone on."""
    source = alone(lambda gateway: write(gateway, *(f"a/{number}" for number in range(60))))
    (member,) = cluster.write_configs(tmp_path / "restored", 1, etcd_dir, "restored")
    subprocess.run(
        [
            *(
                etcd_dir / "etcdutl",
                "snapshot",
                "restore",
                source.data_dir / "member/snap/db",
                "--skip-hash-check=true",
            ),
            *("--data-dir", member.data_dir, "--name", member.name),
            *(
                "--initial-cluster",
                f"{member.name}={member.peer_url}",
                "--initial-advertise-peer-urls",
                member.peer_url,
            ),
        ],
        check=True,
        capture_output=True,
        timeout=60,
    )
    live(member, etcd_dir, lambda gateway: write(gateway, *(f"b/{number}" for number in range(20))))
    return member


def test_a_restored_log_does_not_tell_of_the_snapshot(
    alone: Callable[[Life], Member], tmp_path: Path, etcd_dir: Path
) -> None:
    """It begins with entry 1, and what the snapshot held is in none of its entries: nothing was altered; nothing can be built
    on such a log alone."""
    member = restored(alone, tmp_path, etcd_dir)
    found = read(member)
    assert footing(found) == "records"
    verdict = verdict_on(found)
    assert verdict.start is not None
    assert min(source.revision for source in verdict.sources) >= 61
    (member.data_dir / "member/snap/db").unlink()
    assert not verdict_on(read(member)).sources


def test_what_was_there_before_a_restore_is_found(alone: Callable[[Life], Member], etcd_dir: Path) -> None:
    """Under whatever name it lies beside, and although a restore makes new ids: it is this member's, by its peer URL."""
    member = alone(lambda gateway: write(gateway, "a", "b"))
    elsewhere = member.directory / "elsewhere"
    subprocess.run(
        [
            *(
                etcd_dir / "etcdutl",
                "snapshot",
                "restore",
                member.data_dir / "member/snap/db",
                "--skip-hash-check=true",
            ),
            *("--data-dir", elsewhere, "--name", member.name, "--initial-cluster", f"{member.name}={member.peer_url}"),
            *("--initial-advertise-peer-urls", member.peer_url, "--initial-cluster-token", "another"),
        ],
        check=True,
        capture_output=True,
        timeout=60,
    )
    own = read(member).log
    assert isinstance(own, LogEvidence)
    (folder,) = leftovers.scan(
        str(member.data_dir), str(member.data_dir / "member/wal"), member_id=own.member_id
    ).folders
    assert folder.path == str(elsewhere)
    assert folder.member_id not in (0, own.member_id)


@pytest.mark.slow
def test_a_log_that_was_begun_anew_beside_an_old_db(alone: Callable[[Life], Member]) -> None:
    """etcd passes over its entries up to the old db's index: they made nothing of it, and do not speak against it."""
    member = alone(lambda gateway: write(gateway, *(f"a/{number}" for number in range(80))))
    shutil.rmtree(member.data_dir / "member/wal")

    def unheard(gateway: Gateway) -> None:
        for number in range(3):
            with pytest.raises(RequestFailed):
                write(gateway, f"b/{number}")

    alone(unheard)
    found = read(member)
    assert footing(found) != "altered"
    assert not any(source.loss.proven_none and source.revision < 81 for source in verdict_on(found).sources)


def test_a_v2_request_far_behind_in_the_log(tmp_path: Path) -> None:
    """It is found wherever it lies, behind much that looks like one."""
    likeness = b"\x12\x03PUT\x1a"
    entries = log(*((PUT, put(b"k", likeness + bytes(1 << 20))) for _ in range(6)), first=1)
    request = protowire.bytes_field(2, b"PUT") + protowire.bytes_field(3, b"/1/k")
    entries.append(messages.Entry(messages.ENTRY_NORMAL, 2, 7, request))
    state = messages.HardState(2, 0, 7)
    (tmp_path / "snap").mkdir()
    writing.write_wal(str(tmp_path / "wal"), member_id=1, cluster_id=1, marks=[], entries=entries, state=state)
    assert v2keys.read(str(tmp_path / "snap"), str(tmp_path / "wal")).examples == ("/k",)


@pytest.mark.parametrize(("own", "born"), [(True, 1), (False, 2)])
def test_who_founds_a_cluster_slowly(tmp_path: Path, own: bool, born: int) -> None:
    """It hears of the others' leader before it has written anything: its own first entries stand before that leader's term. One
    that was emptied and joins again has none."""
    first = [messages.Entry(messages.ENTRY_CONF_CHANGE, 1, 1, b"")]
    (tmp_path / "member/snap").mkdir(parents=True)
    writing.write_wal(
        str(tmp_path / "member/wal"),
        member_id=1,
        cluster_id=1,
        marks=[messages.SnapshotRecord(0, 0, None)],
        entries=first if own else [],
        state=messages.HardState(2, 0, 1 if own else 0),
    )
    log = gather.read_dir(LocalConnection(), str(tmp_path), "m1", wal_dir="", in_full=True).log
    assert isinstance(log, LogEvidence), log
    assert log.born_term == born


def test_one_delete_looks_like_another(alone: Callable[[Life], Member]) -> None:
    """Under leases and guards alone an entry may have written or not. The index was flipped to an earlier delete of the key that
    was deleted last: the revisions before tell the two apart."""

    def life(gateway: Gateway) -> None:
        lease = gateway.call("/v3/lease/grant", {"TTL": "3600"})["ID"]
        never = {"compare": [{"key": b64("none"), "target": "VERSION", "result": "EQUAL", "version": "7"}]}
        put = {"request_put": {"key": b64("none"), "value": b64("x")}}
        for _ in range(120):
            gateway.call("/v3/kv/txn", {**never, "success": [put]})
        for number in range(240):
            key = b64(f"busy/{number % 3}")
            if number % 8 == 7:
                gateway.call("/v3/kv/deleterange", {"key": b64("busy/0")})
            gateway.call("/v3/kv/put", {"key": key, "value": b64(str(number)), "lease": lease})
        gateway.call("/v3/kv/put", {"key": b64("busy/0"), "value": b64("last"), "lease": lease})
        gateway.call("/v3/kv/deleterange", {"key": b64("busy/0")})

    member = alone(life)
    db = member.data_dir / "member/snap/db"
    index = dbfile.read_facts(str(db)).consistent_index
    raw = db.read_bytes()
    told = b"consistent_index"
    for back in (5, 9, 17, 33, 65, 99):
        db.write_bytes(raw.replace(told + index.to_bytes(8, "big"), told + (index - back).to_bytes(8, "big")))
        found = read(member)
        assert isinstance(found.db, DbEvidence)
        assert found.db.applied_index >= index - 4, (back, found.db.footing)


def test_a_log_that_etcd_has_repaired(disks: Path) -> None:
    """It ends cleanly now, and no better than before: what was cut off may have been more than the half record that is left."""
    data_dir = disks / "m1/data"
    damage.last_wal_cut_in_a_record(data_dir, Random(1))
    before = gather.read_dir(LocalConnection(), str(data_dir), "m1", wal_dir="", in_full=True).log
    segment = max((data_dir / "member/wal").glob("*.wal"))
    end = max(
        record.end for record in waldir.records_of(str(segment.parent)) if record.path == str(segment) and record.sound
    )
    shutil.copy(segment, segment.with_name(f"{segment.name}.broken"))
    os.truncate(segment, end)
    after = gather.read_dir(LocalConnection(), str(data_dir), "m1", wal_dir="", in_full=True).log
    assert isinstance(before, LogEvidence)
    assert isinstance(after, LogEvidence)
    assert (before.end_is_read, after.end_is_read, after.refusals) == (False, False, ())
    assert after.last_index == before.last_index
    segment.with_name(f"{segment.name}.broken").unlink()
    cleared = gather.read_dir(LocalConnection(), str(data_dir), "m1", wal_dir="", in_full=True).log
    assert isinstance(cleared, LogEvidence)
    assert (cleared.end, cleared.end_is_read, cleared.refusals) == ("short", False, ())
