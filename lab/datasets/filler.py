"""Generate and cache snapshots of a given size, using a real etcd on loopback. Put them on a host, and damage it."""

import base64
import contextlib
import os
import random
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path

from lab.machines.rootfs import cache
from lab.programs import LabError, run
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import scan, waldir
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, b64

VALUE_BYTES = 4096
PUTS_PER_TXN = 100


def snapshot(megabytes: int, etcd_dir: Path) -> Path:
    """Return the path of a cached snapshot of about ``megabytes`` MB, generating it if needed."""
    return cached_snapshot(f"{megabytes}MB", etcd_dir, lambda gateway: _fill(gateway, megabytes * 1_000_000))


def cached_snapshot(name: str, etcd_dir: Path, fill: Callable[[Gateway], None]) -> Path:
    """Return the path of a cached snapshot. If it does not exist yet, ``fill`` writes its keys to a new etcd."""
    cached = cache() / "bench" / f"{name}.db"
    if cached.is_file():
        return cached
    cached.parent.mkdir(parents=True, exist_ok=True)
    work = Path(tempfile.mkdtemp(prefix="requorum-fill-"))
    try:
        (member,) = cluster.write_configs(work, 1, etcd_dir, "fill")
        with member.config.open("a") as config:
            config.write("unsafe-no-fsync: true\nquota-backend-bytes: 8589934592\n")
        running = cluster.start([member], etcd_dir)
        try:
            with contextlib.closing(Gateway(member.client_url, timeout=60)) as gateway:
                fill(gateway)
            partial = cached.with_name(f".{cached.name}.{os.getpid()}.part")
            run(
                [etcd_dir / "etcdctl", f"--endpoints={member.client_url}", "snapshot", "save", partial],
                seconds=300,
                env={"ETCDCTL_API": "3", "PATH": os.defpath},
            )
            partial.rename(cached)
        finally:
            cluster.kill_at_once(running)
            cluster.kill_processes_under(work)
    finally:
        shutil.rmtree(work, ignore_errors=True)
    return cached


def _fill(gateway: Gateway, size: int) -> None:
    """Write about ``size`` bytes of random values under Kubernetes-style keys, in batched transactions."""
    rng = random.Random(size)  # noqa: S311 - data to fill a db with, not a secret
    for number in range(size // (VALUE_BYTES + 200) // PUTS_PER_TXN):
        keys = (f"/registry/configmaps/ns-{number % 97}/object-{number}-{n}" for n in range(PUTS_PER_TXN))
        put_all(gateway, ((key, rng.randbytes(VALUE_BYTES)) for key in keys))


def put_all(gateway: Gateway, items: Iterable[tuple[str, bytes]]) -> None:
    """Write keys in one transaction."""
    puts = [{"request_put": {"key": b64(key), "value": base64.b64encode(value).decode()}} for key, value in items]
    if not gateway.call("/v3/kv/txn", {"success": puts}).get("succeeded", True):
        raise LabError("etcd rejected a write")


def restore_on(root: Path, etcdutl: Path, snapshot_file: Path, args: list[str]) -> None:
    """Restore a snapshot over the data dir of the host whose file system is mounted at ``root``."""
    data_dir = root / "var/lib/etcd"
    for child in data_dir.iterdir():
        if child.name != "lost+found":
            shutil.rmtree(child)
    fresh = root / "var/lib/etcd.fill"
    shutil.rmtree(fresh, ignore_errors=True)
    result = subprocess.run(
        [etcdutl, "snapshot", "restore", snapshot_file, "--data-dir", fresh, *args],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    if result.returncode:
        raise LabError(f"the snapshot could not be restored: {result.stderr[-400:]}")
    (fresh / "member").rename(data_dir / "member")
    fresh.rmdir()


def flip_wal_bit(data_dir: Path) -> None:
    """Flip a bit in a WAL entry that has already been applied to the db."""
    index = dbfile.read_facts(str(data_dir / "member/snap/db")).consistent_index
    records = [
        record
        for record in waldir.records_of(str(data_dir / "member/wal"))
        if record.type == scan.ENTRY and len(record.data) > 64 and waldir.entry_index(record.data) < index
    ]
    record = records[len(records) // 2]
    with Path(record.path).open("r+b") as file:
        file.seek(record.end - len(record.data) // 2 - 8)
        byte = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 0x10]))
