"""A WAL is never reported as damaged just because etcd is writing to it."""

import time
from pathlib import Path

import pytest

from requorum.etcd.wal import scan, waldir
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.load import Load

MAX_READS, MIN_READS = 50, 8
SECONDS = 20.0
"""The time limit once ``MIN_READS`` reads are done. Reads get slower as the WAL grows."""


def _latest_mtime(wal_dir: str) -> int:
    """Return the WAL's latest modification time, in nanoseconds."""
    return max((path.stat().st_mtime_ns for path in Path(wal_dir).glob("*.wal")), default=0)


@pytest.mark.slow
@pytest.mark.parametrize("live", [True, False], ids=["declared live", "detected live"])
def test_wal_under_load_never_appears_damaged_or_shorter(etcd_dir: Path, tmp_path: Path, live: bool) -> None:
    (member,) = cluster.write_configs(tmp_path, 1, etcd_dir, "live")
    wal_dir = str(member.data_dir / "member" / "wal")
    load = Load([member.client_url], writers=8, seed=1)
    start_time, last, last_indexes, mtime = time.monotonic(), 0, set(), 0
    try:
        running = cluster.start([member], etcd_dir)
        load.start()
        for reads in range(MAX_READS):
            if reads >= MIN_READS and time.monotonic() > start_time + SECONDS:
                break
            while _latest_mtime(wal_dir) == mtime and time.monotonic() < start_time + SECONDS:
                time.sleep(0.01)  # other processes may be keeping the disk busy
            mtime = _latest_mtime(wal_dir)
            wal = waldir.read_log(wal_dir, keep_after=1 << 62, live=live)
            assert [(damage.kind, damage.detail, damage.offset) for damage in wal.damage] == []
            assert wal.end == scan.CLEAN
            assert not wal.unreadable
            assert wal.readable_to(1) == wal.last[1] >= last
            last = wal.last[1]
            last_indexes.add(last)
        cluster.kill_at_once(running)
    finally:
        load.stop()
        cluster.kill_processes_under(tmp_path)
    assert waldir.read_log(wal_dir).last[1] >= last
    assert len(last_indexes) > (reads + 1) // 3, "the WAL received too few writes"
