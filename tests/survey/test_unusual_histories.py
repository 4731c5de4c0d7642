"""Unusual member histories in which a db and a WAL are easily misjudged, such as restores and rejected writes."""

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest

from requorum.etcd import messages, protowire
from requorum.etcd.mvcc import dbfile
from requorum.etcd.replay import v2keys
from requorum.etcd.wal import waldir, writing
from requorum.features.rehearsal import cluster, damage
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64
from requorum.hosts.connection import LocalConnection
from requorum.survey.compare import dbs
from requorum.survey.compare.combine import combine
from requorum.survey.evidence.model import DbEvidence, LogEvidence, MemberEvidence, Survey, WalAlignment
from requorum.survey.member import reading
from requorum.survey.readers import leftovers
from requorum.verdict.decide import decide
from requorum.verdict.model import Verdict
from tests.etcd.test_simulate import PUT, log, put
from tests.helpers.wal_rewrite import rewrite_wal

Workload = Callable[[Gateway], None]


def run_workload(member: Member, etcd_dir: Path, workload: Workload) -> None:
    """Start a member, run a workload, and stop the member cleanly so that its db contains every applied write."""
    (process,) = cluster.start([member], etcd_dir)
    gateway = Gateway(member.client_url)
    try:
        workload(gateway)
        process.terminate()
        process.wait(30)
    finally:
        gateway.close()
        cluster.kill_at_once([process])


@pytest.fixture
def standalone(tmp_path: Path, etcd_dir: Path) -> Iterator[Callable[[Workload], Member]]:
    """``standalone(workload)`` runs a workload on a one-member cluster. Later calls restart the same member."""
    (member,) = cluster.write_configs(tmp_path / "alone", 1, etcd_dir, "alone")

    def run(workload: Workload) -> Member:
        run_workload(member, etcd_dir, workload)
        return member

    yield run
    cluster.kill_processes_under(tmp_path)


def write(gateway: Gateway, *keys: str) -> None:
    """Put the same value under each key."""
    for key in keys:
        gateway.call("/v3/kv/put", {"key": b64(key), "value": b64("ok")})


def read_and_check(member: Member) -> MemberEvidence:
    """Read a member in full, and check its db against its WAL."""
    evidence = reading.read_dir(LocalConnection(), str(member.data_dir), member.name, wal_dir="", in_full=True)
    (checked,) = dbs.with_provenance([evidence], (), lambda _: LocalConnection())
    return checked


def verdict_on(member: MemberEvidence) -> Verdict:
    """Return the verdict for a single member, using its merged WAL."""
    merged = combine([member], (), lambda *_: LocalConnection(), in_full=True).merged
    return decide(
        Survey(cluster="alone", at="2026-01-01T00:00:00+00:00", verified=True, members=(member,), merged=merged)
    )


def alignment_kind(member: MemberEvidence) -> str:
    """Return the kind of alignment between a member's db and WAL, or "" if there is none."""
    assert isinstance(member.db, DbEvidence)
    return member.db.footing.kind if isinstance(member.db.footing, WalAlignment) else ""


@pytest.mark.slow
def test_repeated_writes_do_not_hide_a_truncated_wal(standalone: Callable[[Workload], Member]) -> None:
    """The db's last writes look identical to earlier ones that are still in the WAL."""
    member = standalone(lambda gateway: write(gateway, *(f"host/{number % 250}" for number in range(700))))
    wal_dir = member.data_dir / "member/wal"
    intact = waldir.read_log(str(wal_dir))
    remaining = [intact.entries[index] for index in sorted(intact.entries) if index <= 300]
    rewrite_wal(wal_dir, intact, remaining, 299)
    evidence = read_and_check(member)
    assert alignment_kind(evidence) in ("", "beyond")
    assert not any(source.loss.proven_none for source in verdict_on(evidence).sources)
    assert verdict_on(evidence).sources[0].revision == 701


def test_writes_rejected_during_an_alarm_do_not_discredit_the_db(standalone: Callable[[Workload], Member]) -> None:

    def workload(gateway: Gateway) -> None:
        write(gateway, *(f"a/{number}" for number in range(40)))
        alarm = {"action": "ACTIVATE", "memberID": "0", "alarm": "NOSPACE"}
        gateway.call("/v3/maintenance/alarm", alarm)
        for number in range(30):
            with pytest.raises(RequestFailed):
                write(gateway, f"b/{number}")

    member = read_and_check(standalone(workload))
    assert isinstance(member.db, DbEvidence)
    assert member.db.alarms
    assert member.db.revision == 41
    assert alignment_kind(member) in ("", "records"), member.db.footing
    assert {source.revision == 41 or not source.revision_exact for source in verdict_on(member).sources} == {True}


@pytest.mark.slow
@pytest.mark.parametrize("forced", [True, False])
def test_forced_start_of_an_only_member_leaves_the_loss_unproven(standalone, forced):
    """etcd acknowledges a write before it saves the commit index, and the flag discards the entries after that index."""
    member = standalone(lambda gateway: write(gateway, "early"))
    db, wal_dir = member.data_dir / "member/snap/db", member.data_dir / "member/wal"
    before = db.read_bytes()
    standalone(lambda gateway: write(gateway, "last"))
    wal = waldir.read_log(str(wal_dir))
    last = max(index for index, entry in wal.entries.items() if b"last" in entry.data)
    rewrite_wal(wal_dir, wal, [wal.entries[index] for index in range(1, last + 1)], last - 1)
    db.write_bytes(before)
    with member.config.open("a") as config:
        config.write(f"force-new-cluster: {str(forced).lower()}\n")
    source = verdict_on(read_and_check(standalone(lambda gateway: write(gateway, "later")))).sources[0]
    assert (source.revision, source.loss.unproven_code) == ((3, "forced-member") if forced else (4, ""))


def restored_member(standalone: Callable[[Workload], Member], tmp_path: Path, etcd_dir: Path) -> Member:
    """Return a member that was restored from a snapshot and then received more writes."""
    source = standalone(lambda gateway: write(gateway, *(f"a/{number}" for number in range(60))))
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
    run_workload(member, etcd_dir, lambda gateway: write(gateway, *(f"b/{number}" for number in range(20))))
    return member


def test_wal_of_a_restored_member_is_no_source_without_its_db(
    standalone: Callable[[Workload], Member], tmp_path: Path, etcd_dir: Path
) -> None:
    """The WAL starts at entry 1, but contains none of the snapshot's data. That does not mean the db was altered."""
    member = restored_member(standalone, tmp_path, etcd_dir)
    evidence = read_and_check(member)
    assert alignment_kind(evidence) == "records"
    verdict = verdict_on(evidence)
    assert verdict.start is not None
    assert min(source.revision for source in verdict.sources) >= 61
    (member.data_dir / "member/snap/db").unlink()
    assert not verdict_on(read_and_check(member)).sources


def test_leftover_data_dir_is_recognized_by_its_peer_url(
    standalone: Callable[[Workload], Member], etcd_dir: Path
) -> None:
    """A restore changes the member ID, and the directory may have any name."""
    member = standalone(lambda gateway: write(gateway, "a", "b"))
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
    wal = read_and_check(member).log
    assert isinstance(wal, LogEvidence)
    (leftover,) = leftovers.scan(
        str(member.data_dir), str(member.data_dir / "member/wal"), member_id=wal.member_id
    ).folders
    assert leftover.path == str(elsewhere)
    assert leftover.member_id not in (0, wal.member_id)


@pytest.mark.slow
def test_recreated_wal_does_not_discredit_an_old_db(standalone: Callable[[Workload], Member]) -> None:
    """etcd skips the new entries up to the old db's index, so they are not expected in the db."""
    member = standalone(lambda gateway: write(gateway, *(f"a/{number}" for number in range(80))))
    shutil.rmtree(member.data_dir / "member/wal")

    def skipped_writes(gateway: Gateway) -> None:
        for number in range(3):
            with pytest.raises(RequestFailed):
                write(gateway, f"b/{number}")

    standalone(skipped_writes)
    evidence = read_and_check(member)
    assert alignment_kind(evidence) != "altered"
    assert not any(source.loss.proven_none and source.revision < 81 for source in verdict_on(evidence).sources)


def test_v2_request_is_found_after_many_false_matches(tmp_path: Path) -> None:
    false_match = b"\x12\x03PUT\x1a"
    entries = log(*((PUT, put(b"k", false_match + bytes(1 << 20))) for _ in range(6)), first=1)
    request = protowire.bytes_field(2, b"PUT") + protowire.bytes_field(3, b"/1/k")
    entries.append(messages.Entry(messages.ENTRY_NORMAL, 2, 7, request))
    state = messages.HardState(2, 0, 7)
    (tmp_path / "snap").mkdir()
    writing.write_wal(str(tmp_path / "wal"), member_id=1, cluster_id=1, marks=[], entries=entries, state=state)
    assert v2keys.read(str(tmp_path / "snap"), str(tmp_path / "wal")).examples == ("/k",)


@pytest.mark.parametrize(("bootstrapped", "first_term"), [(True, 1), (False, 2)])
def test_slow_initial_member_is_distinguished_from_a_rejoined_one(
    tmp_path: Path, bootstrapped: bool, first_term: int
) -> None:
    """Both first save the leader's term, but only an initial member writes its bootstrap entries before that."""
    first = [messages.Entry(messages.ENTRY_CONF_CHANGE, 1, 1, b"")]
    (tmp_path / "member/snap").mkdir(parents=True)
    writing.write_wal(
        str(tmp_path / "member/wal"),
        member_id=1,
        cluster_id=1,
        marks=[messages.SnapshotRecord(0, 0, None)],
        entries=first if bootstrapped else [],
        state=messages.HardState(2, 0, 1 if bootstrapped else 0),
    )
    log = reading.read_dir(LocalConnection(), str(tmp_path), "m1", wal_dir="", in_full=True).log
    assert isinstance(log, LogEvidence), log
    assert log.born_term == first_term


@pytest.mark.slow
def test_identical_deletes_are_distinguished_by_earlier_revisions(standalone: Callable[[Workload], Member]) -> None:
    """The corrupt index points to an earlier delete of the key that was deleted last.

    All puts use a lease or a condition, so their entries alone do not show whether they succeeded.
    """

    def workload(gateway: Gateway) -> None:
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

    member = standalone(workload)
    db = member.data_dir / "member/snap/db"
    index = dbfile.read_facts(str(db)).consistent_index
    raw = db.read_bytes()
    index_key = b"consistent_index"
    for back in (5, 9, 17, 33, 65, 99):
        db.write_bytes(raw.replace(index_key + index.to_bytes(8, "big"), index_key + (index - back).to_bytes(8, "big")))
        evidence = read_and_check(member)
        assert isinstance(evidence.db, DbEvidence)
        assert evidence.db.applied_index >= index - 4, (back, evidence.db.footing)


def test_wal_repaired_by_etcd_is_still_treated_as_truncated(disks: Path) -> None:
    """The WAL now ends cleanly, but the truncation may have removed more than the partial record."""
    data_dir = disks / "m1/data"
    damage.last_wal_cut_in_a_record(data_dir, Random(1))
    before = reading.read_dir(LocalConnection(), str(data_dir), "m1", wal_dir="", in_full=True).log
    segment = max((data_dir / "member/wal").glob("*.wal"))
    end = max(
        record.end for record in waldir.records_of(str(segment.parent)) if record.path == str(segment) and record.sound
    )
    shutil.copy(segment, segment.with_name(f"{segment.name}.broken"))
    os.truncate(segment, end)
    after = reading.read_dir(LocalConnection(), str(data_dir), "m1", wal_dir="", in_full=True).log
    assert isinstance(before, LogEvidence)
    assert isinstance(after, LogEvidence)
    assert (before.end_is_read, after.end_is_read, after.refusals) == (False, False, ())
    assert after.last_index == before.last_index
    segment.with_name(f"{segment.name}.broken").unlink()
    cleared = reading.read_dir(LocalConnection(), str(data_dir), "m1", wal_dir="", in_full=True).log
    assert isinstance(cleared, LogEvidence)
    assert (cleared.end, cleared.end_is_read, cleared.refusals) == ("short", False, ())
