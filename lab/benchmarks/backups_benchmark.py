"""Benchmark a full survey of a directory with many backups against one with few.

500 copies of 200 MB would need 100 GB. Only the newest five are complete copies of a real snapshot. Each older one is a
separate sparse file of the same size with just the pages of its header, so no two share an inode or a cached page. The
benchmark fails if the survey verifies a sparse file, which would be faster than verifying a real one.
"""

import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import click

from lab.datasets import filler
from lab.options import Options
from requorum.etcd.mvcc import dbfile

FEW = 5
MAX_RATIO = 3.0
CHUNK_BYTES = 32768


@click.command("backups")
@click.option("--count", type=click.IntRange(FEW + 1), default=500, show_default=True, help="Number of backups.")
@click.option("--mb", type=click.IntRange(1), default=200, show_default=True, help="Size of each backup in MB.")
@click.option("--rounds", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of runs per count.")
def command(count: int, mb: int, rounds: int) -> None:
    """Time `survey --verify` with many backups and with five, with none of them in the page cache."""
    snapshot = filler.snapshot(mb, Path(Options().validated().etcd_dir))
    with tempfile.TemporaryDirectory(prefix="requorum-bench-") as name:
        work = Path(name)
        (work / "host/data/member").mkdir(parents=True)  # an empty member adds no time that would flatter the ratio
        _write_backups(snapshot, work / "all", count)
        times = [(_time(work, work / "all/new", FEW), _time(work, work / "all", count)) for _ in range(rounds)]
    few, many = map(statistics.median, zip(*times, strict=True))
    figures = {"few_seconds": few, "many_seconds": many, "ratio": many / few}
    sizes = {"file_mb": snapshot.stat().st_size // 10**6, "few": FEW, "many": count, "sparse": count - FEW}
    click.echo(json.dumps(sizes | {key: round(value, 2) for key, value in figures.items()}, indent=1))
    if many > MAX_RATIO * few:
        raise click.ClickException(f"{count} backups took more than {MAX_RATIO:g} times as long as {FEW}")


def _write_backups(snapshot: Path, directory: Path, count: int) -> None:
    (directory / "new").mkdir(parents=True)
    offsets = {0}
    for age in range(count):
        taken = time.time() - 3600 * age
        path = directory / ("new" if age < FEW else "") / time.strftime("etcd-%Y%m%d-%H%M.db", time.gmtime(taken))
        if age < FEW:
            shutil.copyfile(snapshot, path)
        else:
            offsets = _copy_header(snapshot, path, offsets)
        os.utime(path, (taken, taken))


def _copy_header(snapshot: Path, target: Path, offsets: set[int]) -> set[int]:
    """Write a sparse copy with the chunks at ``offsets`` and any others that the header needs. Return all offsets."""
    with snapshot.open("rb") as source, target.open("wb") as copy:
        copy.truncate(snapshot.stat().st_size)
        for offset in offsets:
            os.pwrite(copy.fileno(), os.pread(source.fileno(), CHUNK_BYTES, offset), offset)
    missing = {damage.offset for damage in dbfile.read_facts(str(target)).damage}
    if missing and missing <= offsets:
        raise click.ClickException(f"cannot copy the header of {snapshot}")
    return _copy_header(snapshot, target, offsets | missing) if missing else offsets


def _time(work: Path, directory: Path, count: int) -> float:
    for path in directory.rglob("*.db"):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    argv = [sys.executable, "-m", "requorum", "survey", f"{work}/host/data", "--verify", "--snapshot", str(directory)]
    env = {**os.environ, "REQUORUM_STATE_DIR": str(work / "state")}
    started = time.monotonic()
    output = subprocess.check_output([*argv, "-o", "json"], env=env, timeout=900)
    seconds = time.monotonic() - started
    survey = json.loads(output)["survey"]
    read = [Path(snapshot["path"]) for snapshot in survey["snapshots"]]
    if {path.parent.name for path in read} != {"new"} or len(read) + survey["other_backups"] != count:
        raise click.ClickException("the result is invalid: the survey verified a sparse file or overlooked a backup")
    return seconds
