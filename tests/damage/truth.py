"""Establish the ground truth of a case from its disks and the clients' records."""

import shutil
import tempfile
import time
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from requorum.etcd.mvcc import dbfile
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import Gateway, RequestFailed
from requorum.features.rehearsal.load import Operation
from tests.damage import cases, judge, rawdisk, recoverable
from tests.damage.cases import Killed
from tests.damage.judge import GroundTruth, StoreContents
from tests.damage.recoverable import Recoverable
from tests.damage.stage import Stage

UP_SECONDS = 25.0
INDEX_AHEAD_VERSIONS = ("3.5.0", "3.5.1", "3.5.2")
"""etcd versions that may save the consistent index before the data applied at that index (etcd#13766)."""
EARLY_ACK_VERSIONS = ("3.5.1",)
"""etcd versions in which a single-member cluster may acknowledge a write before it is in the WAL (etcd#14370)."""


@cache
def prior_divergence(killed: Killed) -> str:
    """Describe how etcd itself let the members diverge before any damage (etcd#13766), or return an empty string.

    Diverged members have different revisions at the same index, or different records at the same revision. No member is
    then clearly the correct source.
    """
    revision_at: dict[int, int] = {}
    dbs = [
        member.data_dir / "member/snap/db" for member in killed.members if (member.data_dir / "member/snap/db").exists()
    ]
    facts = [dbfile.read_facts(str(path)) for path in dbs]
    for fact in facts:
        if revision_at.setdefault(fact.consistent_index, fact.revision) != fact.revision:
            return f"the members had already diverged at entry {fact.consistent_index}"
    first = max((fact.compact_revision for fact in facts), default=0)
    last = min((fact.revision for fact in facts), default=0)
    written: dict[tuple[int, int], rawdisk.KeyRecord] = {}
    records_by_db = [
        {(record.revision, record.sub): record for record in rawdisk.read_keys(db) if first < record.revision <= last}
        for db in dbs
    ]
    for records in records_by_db:
        for revision, record in records.items():
            if written.setdefault(revision, record) != record or any(revision not in other for other in records_by_db):
                return f"the members had already diverged at revision {revision[0]}"
    return _divergence_after_start(killed) if killed.etcd_dir.name.split("-")[1] in INDEX_AHEAD_VERSIONS else ""


def _divergence_after_start(killed: Killed) -> str:
    """Start copies of the voters, and describe any divergence that appears.

    If the consistent index is ahead of the data, etcd skips entries when it replays the WAL.
    """
    root = Path(tempfile.mkdtemp(prefix="requorum-apart-"))
    voters = [
        member
        for member in cases.copy_cluster(killed, root)
        if member.name in killed.voters and member.name in killed.names
    ]
    running = cluster.start(voters, killed.etcd_dir)
    try:
        deadline, states = time.monotonic() + UP_SECONDS, dict[str, tuple[int, object]]()
        while time.monotonic() < deadline:
            time.sleep(0.2)
            try:
                revisions = {member.name: judge.from_url(member.name, member.client_url).revision for member in voters}
                # Compare revisions too: a member that skipped its last entries lags forever, but has the same hash.
                lowest = min(revisions.values())
                states = {member.name: (revisions[member.name], _hash(member.client_url, lowest)) for member in voters}
            except RequestFailed:
                continue
            deadline = min(deadline, time.monotonic() + 3)  # long enough for every member to replay its WAL
        return f"the members diverge when they are restarted: {states}" if len(set(states.values())) > 1 else ""
    finally:
        cluster.kill_at_once(running)
        shutil.rmtree(root, ignore_errors=True)


def _hash(url: str, revision: int) -> object:
    gateway = Gateway(url)
    try:
        return gateway.call("/v3/maintenance/hash", {"revision": revision})["hash"]
    finally:
        gateway.close()


def read_truth(stage: Stage, directories: Sequence[Path], *, include_renamed: bool = False) -> dict[str, Any]:
    """Read the disks independently of requorum, and return the GroundTruth fields that they determine.

    With ``include_renamed``, a WAL in a renamed ``member`` directory counts as intact.
    """
    shown: set[str] = set()
    for directory in directories:
        shown |= rawdisk.values_in_wals(directory)
    disks = {member.name: rawdisk.read_disk(member.data_dir) for member in stage.voters}
    for disk in disks.values():
        shown |= disk.values
    for snapshot in stage.sound_backups(directories):
        shown |= rawdisk.db_values(snapshot)
    forgotten = bool(stage.lost_tail) and not stage.majority_of_wals
    learners = [member for member in stage.members if member.name in stage.killed.learners]
    known = {**disks, **{member.name: rawdisk.read_disk(member.data_dir) for member in learners}}
    contradiction = find_contradiction(stage, disks, {name: disk.commit for name, disk in known.items()})
    if contradiction:
        note = f"the disks contradict each other: {contradiction}"
        stage.notes += [] if note in stage.notes else [note]
    # A contradiction does not refute the proof if a majority of WALs are intact, because the proof may use only those.
    return {
        "shown": frozenset(shown),
        "forgotten": forgotten,
        "fork_forgotten": bool(
            stage.forced & stage.cut or (stage.forced and stage.killed.version in EARLY_ACK_VERSIONS)
        ),
        "refuted": ""
        if (stage.majority_with_renamed if include_renamed else stage.majority_of_wals)
        else contradiction,
        "doubtful": bool(
            contradiction
            or stage.divergence
            or prior_divergence(stage.killed)
            or stage.forced & (stage.unreadable | stage.cut)
        ),
    }


def find_contradiction(stage: Stage, disks: Mapping[str, rawdisk.Disk], commits: Mapping[str, int]) -> str:
    """Explain why no majority of the current WALs can have held a committed entry, or return an empty string.

    A recreated WAL does not count as holding the entry. A WAL truncated by --force-new-cluster may count, because it
    shows that entries were discarded.
    """
    if stage.restored >= {*stage.killed.voters}:
        return ""  # a restore restarts the indexes, so an old learner's commit says nothing about these WALs
    known = {name: commit for name, commit in commits.items() if name not in stage.foreign}
    committed = max(known.values(), default=0)
    short = [
        name
        for name, disk in disks.items()
        if disk.member_id and disk.last_index < committed and not disk.damaged
        if (name not in stage.unreadable or name in stage.lost_tail) and name not in stage.forced
    ]
    short = [name for name in short if disks[name].last_index or name in stage.foreign]
    # Two copies of one disk count as one member. The contents of the overwritten disk are unknown.
    complete = {disk.member_id for name, disk in disks.items() if name not in short and disk.last_index >= committed}
    short = [*{disks[name].member_id: name for name in short if disks[name].member_id not in complete}.values()]
    if len(stage.killed.voters) - len(short) >= stage.majority:
        return ""
    newest = max(known, key=lambda name: known[name])
    return f"{newest} records entry {committed} as committed, but the WALs of {', '.join(short)} end before it"


def _flip_is_undetectable(stage: Stage) -> bool:
    """Return whether bits were flipped in a db, and fewer than two intact dbs remain to compare it with."""
    return bool(stage.flipped) and sum(member.name not in stage.db_touched for member in stage.with_disk) < 2


def ground_truth(
    stage: Stage, truth: Mapping[str, Any], served: Sequence[StoreContents], source: str = "", **more: Any
) -> GroundTruth:
    """Compare the data that ``source`` produced with the clients' records. ``truth`` comes from :func:`read_truth`."""
    operations: list[Operation] = [*stage.killed.operations, *stage.forked]
    lost, wrong = judge.compare(operations, served) if served else ((), ())
    hybrid, fork = "", judge.present(fork_writes(stage), served)
    if fork and not (prior_divergence(stage.killed) or stage.divergence):
        start = min(write.revision for write in fork)
        hybrid = judge.find_hybrid(
            fork, (write for write in stage.killed.operations if write.revision >= start), served
        )
    restore = stage.killed.restore
    if restore and judge.present(restore.abandoned, served):
        # The abandoned timeline is real data, but it lacks every write since the restore, whatever its revisions are.
        since = operations[len(restore.kept) :]
        lost = tuple(write for write in since if write.acknowledged)
        _, wrong = judge.compare([*restore.kept, *restore.abandoned], served)
        hybrid = judge.find_hybrid(since, restore.abandoned, served)
    # A backup with a bad checksum is still a last resort. If sound data has the value, it counts as a recoverable write.
    blind = _flip_is_undetectable(stage) or any(backup.damaged and backup.name in source for backup in stage.backups)
    changed = judge.altered_writes(lost, served) if blind else ()
    if prior_divergence(stage.killed) or stage.divergence:
        wrong = ()  # after a divergence, any result contradicts what some client saw
        moved = {*judge.renumbered_writes(lost, served)}
        lost = tuple(operation for operation in lost if operation not in moved)
    return GroundTruth(
        lost=tuple(operation for operation in lost if operation not in changed),
        altered=changed,
        wrong=wrong,
        hybrid=hybrid,
        on_fork=bool(fork),
        last_put=max((revision for contents in served for revision, _, _ in contents.state.values()), default=0),
        revisions={contents.where: contents.revision for contents in served},
        keys=frozenset(key for contents in served for key in contents.state),
        blind=blind,
        **truth,
        **more,
    )


def fork_writes(stage: Stage) -> list[Operation]:
    """Return the acknowledged writes after the crash that do not continue the cluster's timeline."""
    continuing = stage.timeline.operations[len(stage.killed.operations) :]
    return [write for write in stage.forked if write.acknowledged and write not in continuing]


def find_recoverable(stage: Stage, members: Sequence[Member]) -> Recoverable:
    """Return the writes that the given backups and these members' hosts hold."""
    directories = [member.directory for member in members]
    return recoverable.find(stage.timeline, stage.sound_dbs(directories), directories)
