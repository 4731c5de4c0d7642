"""Builders of survey evidence for small clusters in which entry N writes revision N."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.serialization import json_upgrade
from requorum.survey.evidence.model import (
    Binaries,
    DbEvidence,
    DbStatus,
    DiskLayout,
    Fault,
    IndexRange,
    LiveEvidence,
    LogEvidence,
    MemberConfig,
    MemberEvidence,
    Peer,
    ProcessDeployment,
    ProcessEvidence,
    ReplayResult,
    SnapshotEvidence,
    Survey,
    TermRange,
    Unknown,
    VoterSet,
)

CLUSTER = 0xC0FFEE00C0FFEE00
GONE = Unknown(code="absent", unknown="the directory does not exist")
IDLE = ProcessEvidence(pids=(), commands=(), ports=(), locked=False)
THREE = (1, 2, 3)
TOOLS = Binaries(etcd="/opt/etcd", etcdctl="/opt/etcdctl", etcdutl="/opt/etcdutl", version="3.5.30")


def url(number: int) -> str:
    """Return a member's peer URL."""
    return f"http://10.0.0.{number}:2380"


def peers(*numbers: int, learners: Sequence[int] = ()) -> tuple[Peer, ...]:
    """Return a member list as a db records it."""
    return tuple(
        Peer(id=number, name=f"m{number}", peer_urls=(url(number),), learner=number in learners) for number in numbers
    )


def db(
    index: int,
    *,
    term: int = 2,
    revision: int = -1,
    applied: int = -1,
    of: tuple[Peer, ...] = (),
    faults: int = 0,
    gaps: tuple[IndexRange, ...] = (),
    auth: bool = False,
    version: str = "3.5.0",
    saved: bool = False,
    path: str = "/d/member/snap/db",
) -> DbEvidence:
    """Return a fully read db with consistent index ``index`` and the member list ``of``."""
    at = applied if applied >= 0 else index
    revision = revision if revision >= 0 else at
    return DbEvidence(
        path=path,
        modified="2026-01-01 00:00:00 UTC",
        file_size=20480,
        total_size=20480,
        revision=revision,
        last_revision=revision,
        compact_revision=0,
        consistent_index=index,
        applied_index=at,
        term=term,
        peers=of or peers(*THREE),
        removed=(),
        cluster_version=version,
        storage_version="",
        alarms=(),
        auth_enabled=auth,
        saved_snapshot=saved,
        checked=DbStatus(
            hash="abc", revision=revision, total_keys=9, live_keys=5, total_size=20480, trailer=saved, gaps=gaps
        ),
        faults=tuple(fault("db") for _ in range(faults)),
    )


def fault(kind: str, index: int = 0) -> Fault:
    """Return a checksum error in the file named ``kind``."""
    return Fault(path=f"/d/{kind}", offset=4096, kind="checksum", detail="the checksum is wrong", index=index)


def voters(*sets: tuple[int, tuple[int, ...]], learners: tuple[int, ...] = ()) -> tuple[VoterSet, ...]:
    """Return voter sets from (first index, voter IDs) pairs."""
    return tuple(VoterSet(index=index, voters=ids, learners=learners) for index, ids in sets)


def log(
    number: int,
    last: int,
    *,
    terms: Sequence[tuple[int, int]] = (),
    commit: int = -1,
    first: int = 1,
    hole: int = 0,
    end: str = "clean",
    sets: tuple[VoterSet, ...] = (),
    cluster: int = CLUSTER,
    refusals: tuple[str, ...] = (),
    near: int = 1,
) -> LogEvidence:
    """Return the WAL of member ``number``, with entries ``first`` to ``last``.

    - ``terms``: (first index, term) pairs. By default, every entry is in term 2.
    - ``hole``: the index of an unreadable entry, or 0.
    - ``near``: the first entry that may be a write.
    - ``refusals``: why etcd would reject the WAL, in the old wording that ``json_upgrade.upgrade`` maps to codes.
    """
    terms = list(terms) or [(first, 2)]
    runs: list[TermRange] = []
    for n, (start, term) in enumerate(terms):
        stop = terms[n + 1][0] - 1 if n + 1 < len(terms) else last
        if start <= hole <= stop:
            runs += [TermRange(first=a, last=b, term=term) for a, b in ((start, hole - 1), (hole + 1, stop)) if a <= b]
        elif start <= stop:
            runs.append(TermRange(first=start, last=stop, term=term))
    reasons = list(refusals)
    if hole:
        reasons.append(f"0.wal is damaged at byte 4096 (entry {hole}): the checksum is wrong")
    if end in ("cut", "broken"):
        reasons.append("0.wal is damaged at byte 8192: what follows cannot be read")
    return LogEvidence(
        wal_dir="/d/member/wal",
        cluster_id=cluster,
        member_id=number,
        runs=tuple(runs),
        last_term=runs[-1].term if runs else 0,
        last_index=runs[-1].last if runs else 0,
        commit=last - 1 if commit < 0 else commit,
        end=end,
        reads_from=0,
        refusals=tuple(reasons),
        refusal_codes=tuple(json_upgrade.upgrade("LogEvidence", {"refusals": reasons})["refusal_codes"]),
        voter_sets=sets or voters((0, THREE)),
        possible_writes=tuple(
            IndexRange(first=max(run.first, near), last=run.last) for run in runs if run.last >= near
        ),
        unreadable=(IndexRange(first=hole, last=hole),) if hole else (),
        faults=(fault("wal", hole),) if hole or end in ("cut", "broken") else (),
        restored_at=0 if first == 1 else None,
    )


def replay_result(
    from_db: DbEvidence | Unknown, of: LogEvidence | Unknown, doubts: tuple[str, ...] = ()
) -> ReplayResult | Unknown:
    """Return the result of replaying a WAL onto a db. Each entry before the first gap is one write."""
    if not isinstance(from_db, DbEvidence) or not isinstance(of, LogEvidence):
        return Unknown(unknown="nothing to replay")
    if from_db.faults:
        return Unknown(unknown="the db is damaged")
    start = index = from_db.applied_index
    term = from_db.term
    for run in of.runs:
        if run.first <= index + 1 <= run.last:
            index, term = run.last, run.term
    writes = (IndexRange(first=start + 1, last=index),) if index > start else ()
    revision = from_db.revision + index - start
    return ReplayResult(from_index=start, to_index=index, to_term=term, revision=revision, writes=writes, doubts=doubts)


def config(number: int, of: Sequence[int] = THREE) -> MemberConfig:
    """Return a member's configuration."""
    return MemberConfig(
        name=f"m{number}",
        data_dir=f"/var/lib/m{number}",
        wal_dir=f"/var/lib/m{number}/member/wal",
        peer_urls=(url(number),),
        endpoint=f"http://10.0.0.{number}:2379",
        initial_cluster=",".join(f"m{peer}={url(peer)}" for peer in of),
        token="old",
        state="new",
        quota=2 << 30,
    )


def disk_layout(number: int, *, wal_apart: bool = False) -> DiskLayout:
    """Return a member's disk layout."""
    return DiskLayout(
        data_dir=f"/var/lib/m{number}",
        wal_dir=f"/wal/m{number}" if wal_apart else f"/var/lib/m{number}/member/wal",
        work=f"/var/lib/m{number}.requorum",
        wal_work=f"/wal/m{number}.requorum" if wal_apart else f"/var/lib/m{number}.requorum",
        wal_apart=wal_apart,
        used=1 << 20,
        free=1 << 30,
        wal_free=1 << 30,
    )


def member(
    number: int,
    member_db: DbEvidence | Unknown,
    member_wal: LogEvidence | Unknown,
    *,
    doubts: tuple[str, ...] = (),
    live: LiveEvidence | None = None,
    name: str = "",
    of: Sequence[int] = THREE,
    wal_apart: bool = False,
) -> MemberEvidence:
    """Return a member with this db and WAL, and the result of replaying the WAL."""
    layout = disk_layout(number, wal_apart=wal_apart)
    return MemberEvidence(
        name=name or f"m{number}",
        host=f"host{number}",
        data_dir=layout.data_dir,
        wal_dir=layout.wal_dir,
        config=config(number, of),
        deployment=ProcessDeployment(config=f"/etc/m{number}.yaml", log=f"/var/log/m{number}.log"),
        place=layout,
        process=IDLE,
        live=live or Unknown(code="not-running", unknown="etcd is not running"),
        db=member_db,
        log=member_wal,
        tail=replay_result(member_db, member_wal, doubts),
    )


def sound(number: int, last: int = 100, *, at: int = 90, of: Sequence[int] = THREE) -> MemberEvidence:
    """Return a member after a power failure, with its db at entry ``at`` and an intact WAL up to ``last``."""
    sets = voters((0, tuple(of)))
    return member(number, db(at, of=peers(*of)), log(number, last, sets=sets), of=of)


def lost(number: int, of: Sequence[int] = THREE) -> MemberEvidence:
    """Return a member that has no db and no WAL."""
    return member(number, GONE, GONE, of=of)


def empty(number: int, of: Sequence[int] = THREE, *, born_term: int = 1, serving: bool = False) -> MemberEvidence:
    """Return a member whose cluster was bootstrapped, and has had no write."""
    wal = log(number, 8, commit=8, sets=voters((0, tuple(of))))
    wal = replace(wal, blank=True, possible_writes=(), founders=tuple(of), born_term=born_term)
    live = replace(alive(number), revision=1, raft_index=8) if serving else None
    return member(number, db(8, revision=1, of=peers(*of)), wal, live=live, of=of)


def restored_alone(number: int, at: int, revision: int, cluster: int) -> MemberEvidence:
    """Return a member that was restored at revision ``at`` as a cluster of one, and has since reached ``revision``."""
    last = 1 + revision - at
    wal = replace(log(71, last, cluster=cluster, sets=voters((0, (71,))), near=2), restored_at=1)
    return member(number, db(last, revision=revision, of=peers(71)), wal)


def alive(number: int, *, leader: int = 1, cluster: int = CLUSTER) -> LiveEvidence:
    """Return the status of a running member."""
    return LiveEvidence(
        member_id=number,
        cluster_id=cluster,
        leader=leader,
        revision=100,
        raft_index=100,
        raft_term=2,
        version="3.5.30",
        errors=(),
    )


def survey(*members: MemberEvidence, snapshots: Sequence[SnapshotEvidence] = (), bump: bool = True) -> Survey:
    """Return a survey of the members as if run with ``--verify``."""
    return Survey(
        cluster="demo",
        at="2026-01-01T00:00:00+00:00",
        verified=True,
        members=members,
        snapshots=tuple(snapshots),
        etcd_version="3.5.30",
        etcdutl_can_bump=bump,
    )


def snapshot(index: int, of: tuple[Peer, ...] = ()) -> SnapshotEvidence:
    """Return a snapshot saved at entry ``index``."""
    return SnapshotEvidence(path="/backup.db", host="", db=db(index, of=of, saved=True, path="/backup.db"))


def finding_codes(verdict, subject=""):
    """Return the codes of a verdict's findings, about one subject or all."""
    return {finding.code for finding in verdict.findings if subject in ("", finding.subject)}
