"""A log that a running etcd is writing is not damaged, whenever it is read."""

import time
from pathlib import Path

import pytest

from requorum.etcdfiles.wal import scan, waldir
from requorum.rehearsal import cluster
from requorum.rehearsal.load import Load

READS, AT_LEAST = 50, 8
SECONDS = 20.0
"""After so long no more is read than that: the log grows all the while."""


def _written(wal_dir: str) -> int:
    """When the log was written to last, in nanoseconds."""
    return max((path.stat().st_mtime_ns for path in Path(wal_dir).glob("*.wal")), default=0)


@pytest.mark.slow
@pytest.mark.parametrize("live", [True, False], ids=["known to run", "seen to change"])
def test_a_log_that_is_being_written_is_not_damaged(etcd_dir: Path, tmp_path: Path, live: bool) -> None:
    """Read again and again under eight writers: never a fault, and never less than before."""
    (member,) = cluster.write_configs(tmp_path, 1, etcd_dir, "live")
    wal_dir = str(member.data_dir / "member" / "wal")
    load = Load([member.client_url], writers=8, seed=1)
    began, last, lasts, written = time.monotonic(), 0, set(), 0
    try:
        running = cluster.start([member], etcd_dir)
        load.start()
        for reads in range(READS):
            if reads >= AT_LEAST and time.monotonic() > began + SECONDS:
                break
            while _written(wal_dir) == written and time.monotonic() < began + SECONDS:
                time.sleep(0.01)  # the disk may be busy with what others write
            written = _written(wal_dir)
            log = waldir.read_log(wal_dir, keep_after=1 << 62, live=live)
            assert [(damage.kind, damage.detail, damage.offset) for damage in log.damage] == []
            assert log.end == scan.CLEAN
            assert not log.unreadable
            assert log.readable_to(1) == log.last[1] >= last
            last = log.last[1]
            lasts.add(last)
        cluster.kill_at_once(running)
    finally:
        load.stop()
        cluster.kill_processes_under(tmp_path)
    assert waldir.read_log(wal_dir).last[1] >= last
    assert len(lasts) > (reads + 1) // 3, "it was hardly written to"
