"""Build the survey of a simulated cluster."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.survey.compare.combine import Combinations, combine
from requorum.survey.evidence import backup_order
from requorum.survey.evidence.leftovers import LeftoverDir, LeftoverRun, Leftovers, UnreadPath
from requorum.survey.evidence.model import (
    NO_COMPARABLE_RECORDS,
    Comparison,
    DbEvidence,
    DbStatus,
    DiskLayout,
    Fault,
    Fork,
    IndexRange,
    LiveEvidence,
    LogEvidence,
    MemberConfig,
    MemberEvidence,
    MemberValue,
    Peer,
    ProcessDeployment,
    ProcessEvidence,
    ReplayResult,
    SnapshotEvidence,
    Survey,
    TermRange,
    Unknown,
    VoterSet,
    WalAlignment,
)
from requorum.survey.evidence.timelines import wals_overlap

from .history import CLUSTER, Disk, SimulatedCluster
from .hosts import SimulatedHost

GONE = Unknown(code="absent", unknown="no such directory")


def survey_of(life: SimulatedCluster) -> Survey:
    """Return what a real survey would report for this cluster."""
    forks = tuple(_forks(life))
    members = tuple(_member_with_context(life, n) for n in sorted(life.disks))
    snapshots = saved_dbs(life)
    # If any member is running, a survey neither compares dbs nor merges WALs.
    compared, combined, timelines = (), Combinations(), ()
    if not life.running:
        compared = (*_compare_dbs(life), *_compare_snapshots(life, snapshots))
        host = SimulatedHost(files_of(life), lambda disk: _wal(life, disk), life.conditional)
        combined = combine(members, [*snapshots], host.open, in_full=True, compared=compared, forks=forks)
    ordered = backup_order.by_revision([*snapshots])
    needed = combined.fits or not combined.members_suffice
    if len(ordered) > 1 and (needed or any(backup_order.is_newer(other, ordered[0], 1) for other in ordered)):
        timelines = backup_order.group(
            ordered, lambda lower, higher: _fork_of(life, snapshots[lower], snapshots[higher])
        )
    return Survey(
        cluster="demo",
        at="2026-01-01T00:00:00+00:00",
        verified=True,
        members=members,
        etcd_version="3.5.30",
        etcdutl_can_bump=True,
        merged=combined.merged,
        fits=combined.fits,
        wal_copies=combined.copies,
        assumed_restores=combined.assumed_restores,
        snapshot_timelines=tuple(timelines),
        forks=forks,
        compared=compared,
        snapshots=tuple(snapshots),
        seen_revision=life.seen_revision,
        untied=tuple(_compare_disjoint(life, members, forks)),
        logs_compared=True,
    )


def _fork_of(life: SimulatedCluster, lower: Disk, higher: Disk) -> tuple[int, bool]:
    """Return the last revision that two dbs share, and whether their records differ."""
    if life.compacted and lower.data != higher.data:
        return 1, len(lower.data) == len(higher.data)
    shared = max(size for size in range(len(lower.data) + 1) if lower.data[:size] == higher.data[:size])
    return 1 + shared, shared < len(lower.data)


def files_of(life: SimulatedCluster) -> dict[str, Disk]:
    """Return the disk of each member by its name and its host, and that of every other db and WAL by its path."""
    files = {f"{prefix}{n}": disk for n, disk in life.disks.items() for prefix in ("m", "host")}
    for n, disk in life.leftovers.items():
        files |= {f"/var/lib/m{n}.old/member/{name}": disk for name in ("wal", "snap/db")}
    return files | {snapshot.path + suffix: snapshot.disk for snapshot in life.snapshots for suffix in ("", ".wal")}


def saved_dbs(life: SimulatedCluster) -> dict[SnapshotEvidence, Disk]:
    """Return the snapshots and the dbs of leftover directories that a survey reads, each with its content."""
    snapshots = {}
    for snapshot in life.snapshots:
        db = _saved_db(life, snapshot.disk, snapshot.path, sealed=not snapshot.with_wal)
        if life.compacted:
            db = replace(db, compact_revision=db.revision)
        if snapshot.day and not life.dates_lost:
            db = replace(db, modified=f"2025-12-{snapshot.day:02} 00:00:00 UTC")
        if snapshot.bad_checksum:
            db = replace(
                db, faults=(Fault(path=snapshot.path, offset=0, kind="trailer", detail="the checksum is wrong"),)
            )
        wal_dir = f"{snapshot.path}.wal" if snapshot.with_wal else ""
        evidence = SnapshotEvidence(path=snapshot.path, host="", db=db, found=snapshot.found, wal_dir=wal_dir)
        snapshots[evidence] = snapshot.disk
    for n, disk in life.leftovers.items():
        if n not in life.silent and disk.cluster == CLUSTER:
            db = _saved_db(life, disk, f"/var/lib/m{n}.old/member/snap/db", sealed=False)
            snapshots[SnapshotEvidence(path=db.path, host=f"host{n}", db=db, found=True)] = disk
    return snapshots


def _saved_db(life: SimulatedCluster, disk: Disk, path: str, *, sealed: bool) -> DbEvidence:
    db = _db(life, disk)
    alignment = Unknown(code="undetermined", unknown="no WAL is available to compare with the db")
    return replace(db, path=path, saved_snapshot=sealed, checked=replace(db.checked, trailer=sealed), footing=alignment)


def _member_with_context(life: SimulatedCluster, n: int) -> MemberEvidence:
    """Return a member's evidence, including its live status and the leftovers next to its data dir."""
    member = _member(life, n)
    if n in life.silent or life.hidden == "denied":
        unknown = Unknown(code="unreachable" if n in life.silent else "denied", unknown="the directory cannot be read")
        return replace(member, db=unknown, log=unknown, tail=unknown, reachable=n not in life.silent)
    if n == life.shared[1]:
        owner = _member(life, life.shared[0])
        member = replace(member, db=owner.db, log=owner.log, tail=owner.tail, live=_live(life, life.shared[0]))
    elif n in life.running and n != life.shared[0]:
        member = replace(member, live=_live(life, n), process=replace(member.process, pids=(100 + n,)))
    run = LeftoverRun(
        run="R-1", path="/var/lib/requorum/R-1", cluster="demo", state="stopped or running", holds=("old",)
    )
    leftovers = Leftovers(
        folders=(_leftover_dir(life, n),) if n in life.leftovers else (),
        runs=(run,) if life.hidden == "set aside" else (),
        unread=(UnreadPath(path="/var/lib/old", why="denied"),) if life.hidden == "leftovers denied" else (),
    )
    return replace(member, around=leftovers, disk=("shared",) if n in life.shared else ())


def _leftover_dir(life: SimulatedCluster, n: int) -> LeftoverDir:
    disk = life.leftovers[n]
    peers = _peers(life, disk)
    return LeftoverDir(
        path=f"/var/lib/m{n}.old",
        cluster_id=disk.cluster,
        member_id=disk.id or n,
        last_term=disk.last[0],
        last_index=disk.last[1],
        db=f"/var/lib/m{n}.old/member/snap/db",
        revision=1 + len(disk.data),
        consistent_index=disk.at,
        ids=tuple(peer.id for peer in peers),
        urls=tuple(url for peer in peers for url in peer.peer_urls),
    )


def _live(life: SimulatedCluster, n: int) -> LiveEvidence:
    disk = life.disks[n]
    lowest = min(len(life.disks[other].data) for other in life.running if other not in life.silent)
    return LiveEvidence(
        member_id=_id(life, n),
        cluster_id=disk.cluster,
        leader=_id(life, life.running[n]),
        revision=1 + len(disk.data),
        raft_index=disk.commit,
        raft_term=disk.term,
        version="3.5.30",
        errors=(),
        members=_peers(life, disk),
        applied_index=disk.at,
        hash=f"{_hash(disk, lowest)} revision {1 + lowest}, compacted at 0",
    )


def _hash(disk: Disk, count: int) -> str:
    """Return a hash of the first ``count`` writes in a db."""
    return str(hash(tuple(entry.number for entry in disk.data[:count])))


def _sound_dbs(life: SimulatedCluster) -> dict[int, Disk]:
    return {
        n: disk for n, disk in life.disks.items() if not (disk.gone or disk.no_db or disk.bad_db or n in life.silent)
    }


def _compare_snapshots(life: SimulatedCluster, snapshots: dict[SnapshotEvidence, Disk]) -> Iterator[Comparison]:
    """Compare each sound snapshot with each db at the lower of their revisions."""
    for snapshot, snapshot_disk in snapshots.items():
        dbs = _sound_dbs(life) if snapshot.db.sound else {}
        if life.compacted and dbs:
            newest = max(dbs, key=lambda n: len(life.disks[n].data))
            if len(dbs[newest].data) < len(snapshot_disk.data):
                nothing = MemberValue(member=snapshot.name, value=NO_COMPARABLE_RECORDS)
                yield Comparison.records(
                    1 + len(dbs[newest].data), (MemberValue(member=f"m{newest}", value=""), nothing)
                )
            dbs = {n: disk for n, disk in dbs.items() if len(disk.data) == len(snapshot_disk.data)}
        for n, disk in dbs.items():
            count = min(len(snapshot_disk.data), len(disk.data))
            values = (
                MemberValue(member=f"m{n}", value=_hash(disk, count)),
                MemberValue(member=snapshot.name, value=_hash(snapshot_disk, count)),
            )
            yield Comparison.records(1 + count, values)


def _compare_disjoint(
    life: SimulatedCluster, members: Sequence[MemberEvidence], forks: Sequence[Fork]
) -> Iterator[Comparison]:
    """Compare the dbs whose WALs share no entry with the furthest one, as :mod:`requorum.survey.compare.wals` does."""
    dbs, evidence = _sound_dbs(life), dict(zip(sorted(life.disks), members, strict=True))
    candidates = [n for n in dbs if n in life.running or not life.running]
    furthest = max(candidates, key=lambda n: (len(dbs[n].data), n), default=0)
    for n, disk in dbs.items() if furthest else ():
        restored = (
            life.running and disk.restored and isinstance(evidence[n].log, LogEvidence) and not dbs[furthest].restored
        )
        if (
            n == furthest
            or n in life.running
            or (wals_overlap(evidence[n], evidence[furthest], forks) and not restored)
        ):
            continue
        logs = [evidence[number].log for number in (n, furthest)]
        if not life.running and len({log.cluster_id for log in logs if isinstance(log, LogEvidence)}) > 1:
            continue
        count, names = len(disk.data), (f"m{n}", f"m{furthest}")
        if count > len(dbs[furthest].data):
            continue  # the running member cannot be asked for a revision that it has not reached
        shared = max(size for size in range(count + 1) if disk.data[:size] == dbs[furthest].data[:size])
        yield Comparison.records(1 + shared, tuple(MemberValue(member=name, value="the same") for name in names))
        if shared < count:
            yield Comparison.records(1 + count, tuple(MemberValue(member=name, value=name) for name in names))


def _forks(life: SimulatedCluster) -> Iterator[Fork]:
    logs = {n: disk.readable for n, disk in life.disks.items() if n not in life.silent}
    seen: set[frozenset[str]] = set()
    for index in range(1, max((len(disk.log) for disk in life.disks.values()), default=0) + 1):
        groups: dict[tuple[int, int], dict[int, set[str]]] = {}
        for n, log in logs.items():
            if index in log:
                key = life.disks[n].cluster, log[index].term
                groups.setdefault(key, {}).setdefault(log[index].number, set()).add(f"m{n}")
        for (_, term), value in groups.items():
            names = frozenset(name for group in value.values() for name in group)
            if len(value) > 1 and names not in seen:
                seen.add(names)
                yield Fork(
                    index=index, term=term, groups=tuple(sorted(tuple(sorted(group)) for group in value.values()))
                )


def _id(life: SimulatedCluster, n: int) -> int:
    return life.disks[n].id or n


def _url(number: int) -> str:
    return f"http://10.0.0.{number}:2380"


def _peers(life: SimulatedCluster, disk: Disk) -> tuple[Peer, ...]:
    if disk.restored and disk.id:
        voters = disk.log[disk.begins - 1].voters or ()
        urls = {voter: _url(voter - 90) if voter != 99 else "http://localhost:2380" for voter in voters}
        return tuple(Peer(id=voter, name=f"m{voter - 90}", peer_urls=(urls[voter],)) for voter in voters)
    changed = disk.changes or [entry for entry in disk.log[: disk.at] if entry.voters is not None]
    last = changed[-1] if len(changed) >= len(life.initial_members) else None
    voters, learners = ((last.voters or ()), last.learners) if last else (life.initial_members, ())
    return tuple(
        Peer(id=number, name=f"m{number}", peer_urls=(_url(number),), learner=number in learners)
        for number in (*voters, *learners)
    )


def _removed(life: SimulatedCluster, disk: Disk) -> tuple[int, ...]:
    """Return the initial members that the disk's db no longer lists."""
    current = {peer.id for peer in _peers(life, disk)}
    return (
        () if disk.restored and disk.id else tuple(number for number in life.initial_members if number not in current)
    )


def _member(life: SimulatedCluster, n: int) -> MemberEvidence:
    disk = life.disks[n]
    db: DbEvidence | Unknown = GONE if disk.gone or disk.no_db else _db(life, disk)
    log: LogEvidence | Unknown = GONE if disk.gone or disk.no_log or not disk.log else _wal(life, disk)
    return MemberEvidence(
        name=f"m{n}",
        host=f"host{n}",
        data_dir=f"/var/lib/m{n}",
        wal_dir=f"/var/lib/m{n}/member/wal",
        config=Unknown(code="skipped", unknown="the configuration is not available") if life.bare else _config(life, n),
        deployment=ProcessDeployment(config=f"/etc/m{n}.yaml", log=f"/var/log/m{n}.log"),
        place=DiskLayout(
            data_dir=f"/var/lib/m{n}",
            wal_dir=f"/var/lib/m{n}/member/wal",
            work=f"/var/lib/m{n}.requorum",
            wal_work=f"/var/lib/m{n}.requorum",
            wal_apart=False,
            used=1 << 20,
            free=1 << 30,
            wal_free=1 << 30,
        ),
        process=ProcessEvidence(pids=(), commands=(), ports=(), locked=False),
        live=Unknown(code="not-running", unknown="etcd is not running"),
        db=db,
        log=log,
        tail=_replay(disk, db, log),
    )


def _config(life: SimulatedCluster, n: int) -> MemberConfig:
    return MemberConfig(
        name=f"m{n}",
        data_dir=f"/var/lib/m{n}",
        wal_dir=f"/var/lib/m{n}/member/wal",
        peer_urls=(_url(n),),
        endpoint=f"http://10.0.0.{n}:2379",
        initial_cluster=",".join(f"m{number}={_url(number)}" for number in life.initial_members),
        token="old",
        state="new",
        quota=2 << 30,
    )


def _db(life: SimulatedCluster, disk: Disk) -> DbEvidence:
    revision = 1 + len(disk.data)
    bad = Fault(path="/d/db", offset=4096, kind="page", detail="a page is damaged")
    in_wal = 0 < disk.at <= len(disk.log)
    alignment: WalAlignment | Unknown = WalAlignment(kind="records", index=disk.at)
    if disk.restored and disk.at <= disk.begins:
        alignment = WalAlignment(kind="start", index=disk.at)
        if (disk.no_log and not life.restored_on) or len(disk.log) < disk.at:
            alignment = WalAlignment(kind="refuted", index=0, why="the WAL cannot produce this db")
    elif disk.foreign_db:
        alignment = WalAlignment(kind="refuted", index=0, why="too few WAL entries to reach this revision")
    elif disk.no_log or not disk.log:
        logs = [other for other in life.disks.values() if other is not disk and not other.gone and not other.no_log]
        alignment = Unknown(unknown="the member has no readable WAL")
        reach = [other for other in logs if len(other.log) >= disk.at]
        matches = [tuple(other.writes(disk.at)) == disk.data for other in reach] or [True]
        if logs and not any(matches):
            alignment = WalAlignment(kind="refuted", index=0, why="no remaining WAL can produce this db")
    elif disk.at and not in_wal:
        alignment = WalAlignment(kind="beyond", index=len(disk.log), extra=len(disk.data) - len(disk.writes(disk.at)))
    if disk is life.disks.get(life.altered):
        alignment = WalAlignment(kind="altered", index=disk.at, why="no entry wrote one of its records")
    return DbEvidence(
        path="/d/db",
        modified=f"2026-01-01 0{int(disk.served)}:00:00 UTC",
        file_size=20480,
        total_size=20480,
        revision=revision,
        last_revision=revision,
        compact_revision=0,
        consistent_index=disk.at,
        applied_index=disk.at,
        term=disk.db_term or (disk.log[disk.at - 1].term if in_wal else 0),
        peers=_peers(life, disk),
        removed=_removed(life, disk),
        cluster_version="3.5.0",
        storage_version="",
        alarms=(),
        auth_enabled=False,
        saved_snapshot=False,
        checked=DbStatus(hash="a", revision=revision, total_keys=1, live_keys=1, total_size=1, trailer=False, gaps=()),
        faults=(bad,) if disk.bad_db else (),
        footing=alignment,
        of_its_log=bool(disk.skipped),
    )


def _wal(life: SimulatedCluster, disk: Disk) -> LogEvidence:
    readable = sorted(disk.readable)
    runs: list[list[int]] = []
    for index in readable:
        term = disk.log[index - 1].term
        if runs and runs[-1][1] == index - 1 and runs[-1][2] == term:
            runs[-1][1] = index
        else:
            runs.append([index, index, term])
    last = readable[-1] if readable else 0
    reasons = [("wal-damaged", f"entry {hole} is damaged") for hole in sorted(disk.holes)]
    if disk.end in ("cut", "broken"):
        reasons.append(("wal-damaged", "the end is damaged"))
    if last < disk.at and not disk.no_db:
        reasons.append(("db-ahead-of-wal", "the db is ahead of the WAL"))
    sets = tuple(
        VoterSet(index=index, voters=voters, learners=entry.learners)
        for index, entry in sorted(disk.readable.items())
        if (voters := entry.voters) is not None
    )
    if disk.no_snap:
        reasons.append(("snap-missing", "no .snap file is usable"))
        peers = _peers(life, disk)
        sets = (
            VoterSet(
                index=disk.at,
                voters=tuple(peer.id for peer in peers if not peer.learner),
                learners=tuple(peer.id for peer in peers if peer.learner),
            ),
            *(voter_set for voter_set in sets if voter_set.index > disk.at),
        )
    if disk.restored and disk.id:  # recorded in the .snap file
        voters = disk.log[disk.begins - 1].voters or ()
        sets = (VoterSet(index=disk.begins, voters=voters, learners=()),)
    holes = tuple(IndexRange(first=hole, last=hole) for hole in sorted(disk.holes))
    wal = LogEvidence(
        wal_dir="/d/wal",
        cluster_id=disk.cluster,
        member_id=disk.id or disk.member,
        runs=tuple(TermRange(first=first, last=stop, term=term) for first, stop, term in runs),
        last_term=runs[-1][2] if runs else 0,
        last_index=last,
        commit=disk.commit,
        end=disk.end,
        reads_from=0,
        refusals=tuple(text for _, text in reasons),
        refusal_codes=tuple(code for code, _ in reasons),
        voter_sets=sets,
        possible_writes=tuple(IndexRange(first=index, last=index) for index in readable if disk.log[index - 1].writes),
        unreadable=holes,
        faults=tuple(
            Fault(path="/d/wal", offset=4096, kind="checksum", detail="wrong", index=hole) for hole in disk.holes
        ),
        peers=_peers(life, disk),
        blank=not any(entry.writes for entry in disk.log)
        and not disk.holes
        and disk.end == "clean"
        and not disk.restored,
        shared_changes=tuple(index for index, entry in sorted(disk.readable.items()) if entry.voters is not None),
        founders=disk.log[disk.begins - 1].voters or () if disk.restored and disk.id else life.initial_members,
        born_term=disk.born,
        restored_at=disk.begins if disk.restored else 0,
    )
    if not disk.purged:
        return wal
    sets = (VoterSet(index=disk.purged, voters=disk.voters, learners=()),)
    return replace(
        wal, reads_from=disk.purged, voter_sets=sets, blank=False, founders=(), born_term=0, restored_at=None
    )


def _replay(disk: Disk, db: DbEvidence | Unknown, log: LogEvidence | Unknown) -> ReplayResult | Unknown:
    if isinstance(db, Unknown) or isinstance(log, Unknown) or db.faults:
        return Unknown(unknown="nothing to replay")
    start = index = db.applied_index
    for run in log.runs:
        if run.first <= index + 1 <= run.last:
            index = run.last
    return ReplayResult(
        from_index=start,
        to_index=index,
        to_term=disk.log[index - 1].term if 0 < index <= len(disk.log) else disk.term,
        revision=1 + len(disk.data) + sum(entry.writes for entry in disk.log[start:index]),
        writes=tuple(IndexRange(first=n, last=n) for n in range(start + 1, index + 1) if disk.log[n - 1].writes),
        doubts=(),
    )


def _compare_dbs(life: SimulatedCluster) -> Iterator[Comparison]:
    dbs = {
        n: [entry.number for entry in disk.data]
        for n, disk in life.disks.items()
        if not disk.gone and not disk.no_db and not disk.bad_db
    }
    restored = {len(life.disks[n].base) for n in dbs if life.disks[n].restored}
    for count in sorted({*restored, *(len(db) for db in dbs.values())}):
        values = tuple(
            MemberValue(member=f"m{n}", value=str(hash(tuple(writes[:count]))))
            for n, writes in sorted(dbs.items())
            if len(writes) >= count
        )
        if len(values) > 1:
            yield Comparison.records(count + 1, values)
    for cluster in sorted({disk.cluster for disk in life.disks.values()}):
        disks = {n: life.disks[n] for n in dbs if life.disks[n].cluster == cluster}
        index = max((disk.at for disk in disks.values()), default=0)
        comparable = [n for n, disk in disks.items() if set(range(max(disk.at, 1), index + 1)) <= set(disk.readable)]
        at_index = {n: disks[n].readable[index].number for n in comparable if index in disks[n].readable}
        comparable = [n for n in comparable if at_index.get(n) == at_index.get(comparable[0])]  # on the same timeline
        values = tuple(
            MemberValue(
                member=f"m{n}",
                value=str(1 + len(disks[n].data) + sum(entry.writes for entry in disks[n].log[disks[n].at : index])),
            )
            for n in comparable
        )
        if len(values) > 1:
            yield Comparison.revisions(index, values)
