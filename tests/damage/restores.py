"""Give a test cluster an earlier incarnation, which an operator abandoned by restoring a backup with the same token."""

import os
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.features.rehearsal.load import PUT, Load, Operation

DAY_SECONDS = 86400
LOAD_SECONDS = 120.0
IDLE_ENTRIES = 5500


@dataclass(frozen=True, slots=True, kw_only=True)
class Restore:
    """A deliberate restore before the main workload. ``root`` has the backups and the abandoned data dirs.

    - ``kept``: the requests that the restored backup includes
    - ``abandoned``: the requests that the restore discarded, which no recovery has to keep
    """

    root: Path
    kept: tuple[Operation, ...]
    abandoned: tuple[Operation, ...]

    @property
    def revision(self) -> int:
        """The last acknowledged revision that both timelines share."""
        return max(operation.revision for operation in self.kept)


def save_snapshot(member: Member, etcd_dir: Path, target: Path, *, days_ago: int = 0) -> Path:
    """Save a snapshot with etcdctl, date it, and return its path."""
    subprocess.run(
        [etcd_dir / "etcdctl", f"--endpoints={member.client_url}", "snapshot", "save", target],
        check=True,
        capture_output=True,
        timeout=60,
        env={"ETCDCTL_API": "3"},
    )
    _backdate(target, days_ago)
    return target


def _backdate(path: Path, days: int) -> None:
    then = time.time() - days * DAY_SECONDS
    os.utime(path, (then, then))


def _write(member: Member, count: int, seed: int, prefix: str) -> tuple[Operation, ...]:
    load = Load([member.client_url], 8, seed, prefix=prefix, max_failures=200, pause=0.01)
    load.start()
    try:
        load.wait_for(count, LOAD_SECONDS)
    finally:
        load.stop()
    return tuple(load.operations)


def can_bump(etcd_dir: Path) -> bool:
    """Return whether this version's restore has ``--bump-revision``."""
    return b"--bump-revision" in subprocess.check_output([etcd_dir / "etcdutl", "snapshot", "restore", "--help"])


def run_and_restore(
    members: Sequence[Member], etcd_dir: Path, root: Path, seed: int, token: str, bump: int = 0
) -> Restore:
    """Run a new cluster, take three backups, and restore the second one on every member."""
    root.mkdir()
    first = members[0]
    running = cluster.start(members, etcd_dir)
    kept = _write(first, 20, seed + 1, "older-")
    save_snapshot(first, etcd_dir, root / "older.db", days_ago=33)
    kept += _write(first, 20, seed + 2, "origin-")
    origin = save_snapshot(first, etcd_dir, root / "origin.db", days_ago=32)
    # This backup shares its keys, its term and its range of indexes with the main workload.
    abandoned = _write(first, 40, seed + 3, "")
    save_snapshot(first, etcd_dir, root / "abandoned.db", days_ago=31)
    cluster.kill_at_once(running)
    peers = ",".join(f"{member.name}={member.peer_url}" for member in members)
    for member in members:
        (root / member.name).mkdir()
        member.data_dir.rename(root / member.name / "data")
        flags = ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
        flags += ["--initial-cluster", peers, "--initial-cluster-token", token]
        flags += ["--bump-revision", str(bump), "--mark-compacted"] if bump else []
        argv = [etcd_dir / "etcdutl", "snapshot", "restore", origin, "--data-dir", member.data_dir, *flags]
        subprocess.run(argv, check=True, capture_output=True, timeout=60)
    return Restore(root=root, kept=kept, abandoned=abandoned)


def update_restored_keys(restore: Restore, member: Member) -> list[Operation]:
    """Update some restored keys as Kubernetes would, so that the new WAL refers to revisions in the old backups."""
    latest = {write.key: write for write in restore.kept if write.acknowledged}
    gateway, updates = Gateway(member.client_url, timeout=30), []
    try:
        for number, old in enumerate([write for write in latest.values() if write.kind == PUT][::8]):
            key, value = b64(old.key), f'{{"writer":8000,"n":{number},"data":"{old.revision:016x}"}}'
            condition = {"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": str(old.revision)}
            put = {"request_put": {"key": key, "value": b64(value)}}
            response = gateway.call("/v3/kv/txn", {"compare": [condition], "success": [put]})
            if response.get("succeeded"):
                updates.append(replace(old, value=value, lease=0, revision=int(response["header"]["revision"])))
    finally:
        gateway.close()
    return updates


def write_and_idle(member: Member, seed: int) -> tuple[Operation, ...]:
    """Write a few keys, and then add as many entries without a write as five hours of health probes do."""
    written, gateway = _write(member, 30, seed + 5, "idle-"), Gateway(member.client_url, timeout=30)
    try:
        for _ in range(IDLE_ENTRIES):
            gateway.call("/v3/maintenance/alarm", {"action": "GET"})
    finally:
        gateway.close()
    return written


def extend_abandoned(restore: Restore, members: Sequence[Member], etcd_dir: Path, seed: int, writes: int) -> Restore:
    """Add ``writes`` to the abandoned timeline and back it up. The restored members must be down.

    This runs last, because only then is it known how many writes put that timeline ahead.
    """
    old = [replace(member, directory=restore.root / member.name) for member in members]
    for member, copy in zip(members, old, strict=True):
        copy.config.write_text(member.config.read_text().replace(str(member.directory), str(copy.directory)))
    running = cluster.start(old[: len(old) // 2 + 1], etcd_dir)
    more = _write(old[0], writes, seed + 4, "ahead-")
    save_snapshot(old[0], etcd_dir, restore.root / "abandoned-ahead.db", days_ago=30)
    cluster.kill_at_once(running)
    return replace(restore, abandoned=restore.abandoned + more)


def backdate_abandoned(data_dir: Path) -> None:
    """Give an abandoned data dir the date of its last backup."""
    for path in (data_dir, *data_dir.rglob("*")):
        _backdate(path, 30)
