"""Benchmark the time and memory needed to read etcd's files, compared with etcdutl on the same files.

Absolute times depend on the machine, so compare the ratios. A cold run first evicts the file from the page cache.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from lab.benchmarks.baseline import Baseline
from lab.datasets import filler
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.leaves import Leaves
from requorum.etcd.mvcc import dbfile, verify
from requorum.features.rehearsal import cluster, damage, wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.load import Load

DB_MB = 500
MEMBER_MB = 1000
SCALING_MB = (100, 2000)
UNAPPLIED_ENTRIES = 10_000
ROUNDS = 5
TIMEOUT_SECONDS = 900.0
SAMPLE_SECONDS = 0.02
"""The interval between memory samples, in seconds."""


def measure(etcd_dir: Path, against: Baseline | None = None) -> dict[str, Any]:
    """Run all file benchmarks. They need about 12 GB of temporary disk space.

    The main commands are also compared with ``against``, which keeps the results.
    """
    with own_directory() as work:
        surveys = _measure_surveys(work, etcd_dir, against)
    with own_directory() as work:
        replay = _measure_replay(work, etcd_dir, against)
    return {
        **_measure_db(filler.snapshot(DB_MB, etcd_dir), etcd_dir / "etcdutl"),
        **surveys,
        **_measure_growth(etcd_dir, against),
        **replay,
    }


@contextlib.contextmanager
def own_directory() -> Iterator[Path]:
    """Yield an empty directory for one benchmark. A survey reads a data dir's neighbors, so no two may share one."""
    with tempfile.TemporaryDirectory(prefix="requorum-bench-", ignore_cleanup_errors=True) as work:
        yield Path(work)


def _measure_db(db: Path, etcdutl: Path) -> dict[str, Any]:
    """Time reading a db's revision and hash, compared with ``etcdutl snapshot status``, which reads the whole file."""

    def status() -> None:
        subprocess.run([etcdutl, "snapshot", "status", db], check=True, capture_output=True, timeout=TIMEOUT_SECONDS)

    status_seconds = _time_warm_and_cold(db, status)
    warm, cold = status_seconds["warm"], status_seconds["cold"]
    revision = _best_time(lambda: dbfile.read_facts(str(db)), rounds=200)
    hashed = _time_warm_and_cold(db, lambda: _hash_db(db))
    verified = _time_warm_and_cold(db, lambda: verify.verify_db(str(db), trailer=False))
    return {
        "db_mb": DB_MB,
        "status_seconds": status_seconds,
        "revision_seconds": revision,
        "revision_speedup": warm / revision,
        "hash_seconds": hashed,
        "hash_speedup_warm": warm / hashed["warm"],
        "hash_speedup_cold": cold / hashed["cold"],
        "verify_seconds": verified,
        "verify_speedup_warm": warm / verified["warm"],
        "verify_speedup_cold": cold / verified["cold"],
    }


class _HashOnlyWalk(verify.Walk):
    """A db walk that does only the work of ``etcdutl snapshot status``: check the tree, and count and hash its items."""

    def read_key_leaves(self, leaves: Leaves) -> None:
        """Hash the records without decoding them."""
        self.content.add_leaves(leaves)


def _hash_db(db: Path) -> None:
    with bbolt.Bolt(str(db)) as bolt:
        _HashOnlyWalk.verify(bolt, verify.NO_KEYS, trailer=False)


def _measure_surveys(work: Path, etcd_dir: Path, against: Baseline | None) -> dict[str, Any]:
    """Time a quick and a full survey of three members."""
    data_dirs = [_restore(work / f"m{number}", MEMBER_MB, etcd_dir) for number in (1, 2, 3)]
    quick, quick_memory = _measure_command("survey", *data_dirs)
    full, full_memory = _measure_command("survey", "--verify", *data_dirs)
    if against:
        against.compare("start", ["--version"])
        against.compare("inspect_1gb", ["inspect", "--verify", data_dirs[0] / "member/snap/db"])
    return {
        "survey_3x1gb": {"seconds": quick, "peak_mb": quick_memory},
        "survey_3x1gb_verified": {"seconds": full, "peak_mb": full_memory},
        **_ratios("survey_3x1gb", data_dirs, against),
    }


def _measure_growth(etcd_dir: Path, against: Baseline | None) -> dict[str, Any]:
    """Time a quick survey of one member at different db sizes: alone, and beside three copies of its data dir."""
    alone, beside = {}, {}
    for megabytes in SCALING_MB:
        with own_directory() as work:
            path = _restore(work / "etcd", megabytes, etcd_dir)
            alone[megabytes] = _best_time(partial(_run, _argv("survey", path)))
            for number in (1, 2, 3):
                subprocess.run(["cp", "-a", path, f"{path}.bak{number}"], check=True, timeout=TIMEOUT_SECONDS)
            os.sync()
            beside[megabytes] = _best_time(partial(_run, _argv("survey", path)))
            if against and megabytes == SCALING_MB[0]:
                against.compare("survey_beside_copies", ["survey", path])
    small, large = (alone[size] for size in SCALING_MB)
    return {
        "survey_seconds_by_mb": alone,
        "survey_growth": large / small,
        "survey_beside_copies_seconds_by_mb": beside,
        "survey_beside_copies_ratio_by_mb": {size: beside[size] / alone[size] for size in SCALING_MB},
    }


def _ratios(name: str, dirs: Sequence[Path], against: Baseline | None) -> dict[str, dict[str, float]]:
    """Return the ratio of this checkout's survey time to that of ``against``, with and without ``--verify``."""
    if against is None:
        return {}
    quick = against.compare(name, ["survey", *dirs])
    in_full = against.compare(f"{name}_verified", ["survey", "--verify", *dirs])
    return {f"{name}_ratios": {"quick": quick, "in_full": in_full}}


def _restore(directory: Path, megabytes: int, etcd_dir: Path) -> Path:
    argv: list[str | Path] = [
        etcd_dir / "etcdutl",
        "snapshot",
        "restore",
        filler.snapshot(megabytes, etcd_dir),
        "--data-dir",
        directory,
    ]
    subprocess.run(argv, check=True, capture_output=True, timeout=TIMEOUT_SECONDS)
    return directory


def _measure_replay(work: Path, etcd_dir: Path, against: Baseline | None) -> dict[str, Any]:
    """Time merging and replaying many unapplied WAL entries in a cluster where every member is damaged."""
    root = work / "tail"
    members = cluster.write_configs(root, 3, etcd_dir, "bench")
    for member in members:
        with member.config.open("a") as config:
            config.write(
                "backend-batch-interval: 3600000000000\nbackend-batch-limit: 10000000\nsnapshot-count: 10000000\n"
                "unsafe-no-fsync: true\n"
            )
    load = Load([member.client_url for member in members], 16, 1)
    try:
        running = cluster.start(members, etcd_dir)
        load.start()
        load.wait_for(UNAPPLIED_ENTRIES, TIMEOUT_SECONDS)
        cluster.kill_at_once(running)
    finally:
        load.stop()
        cluster.kill_processes_under(root)
    _damage_members(members)
    dirs, snapshot = [member.data_dir for member in members], root / "out.db"
    survey, survey_memory = _measure_command("survey", "--verify", *dirs)
    args: list[str | Path] = ["rebuild", *dirs, "-o", snapshot, "--etcd-dir", etcd_dir]
    rebuild, rebuild_memory = _measure_command(*args, output_file=snapshot)
    if against:
        against.compare("tail_rebuild", args, snapshot)
        snapshot.unlink()  # a survey would read it as a backup
    return {
        "tail_entries": UNAPPLIED_ENTRIES,
        "tail_survey": {"seconds": survey, "peak_mb": survey_memory},
        "tail_rebuild": {"seconds": rebuild, "peak_mb": rebuild_memory},
        **_ratios("tail_survey", dirs, against),
    }


def _damage_members(members: Sequence[Member]) -> None:
    rng = Random(1)  # noqa: S311 - reproducible damage, not a secret
    newest_first = sorted(
        members,
        key=lambda member: (wreck.read_position(member).last_term, wreck.read_position(member).last_index),
        reverse=True,
    )
    damage.root_zeroed(newest_first[0].data_dir, rng)
    for member in newest_first[1:]:
        damage.tail_flipped(member.data_dir, rng)


def _best_time(
    function: Callable[[], object], *, rounds: int = ROUNDS, before: Callable[[], object] = lambda: None
) -> float:
    """Call ``function`` ``rounds`` times, and return the shortest duration in seconds."""
    durations = []
    for _ in range(rounds):
        before()
        started = time.perf_counter()
        function()
        durations.append(time.perf_counter() - started)
    return min(durations)


def _time_warm_and_cold(db: Path, function: Callable[[], object]) -> dict[str, float]:
    """Time ``function`` with the db in the page cache (warm) and evicted from it (cold)."""
    return {"warm": _best_time(function), "cold": _best_time(function, before=lambda: _evict(db))}


def _evict(path: Path) -> None:
    """Evict a file from the page cache."""
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    finally:
        os.close(fd)


def _measure_command(*args: str | Path, output_file: Path | None = None) -> tuple[float, float]:
    """Run a requorum command, and return its duration in seconds and the peak memory of its processes in MB.

    Memory is measured in a second run, because sampling adds about 10% to the time. ``output_file`` is deleted between
    runs.
    """
    argv = _argv(*args)
    started = time.perf_counter()
    _run(argv)
    seconds = time.perf_counter() - started
    if output_file:
        output_file.unlink()
    return seconds, _run(argv, SAMPLE_SECONDS) / 1000


def _argv(*args: str | Path) -> list[str]:
    return [sys.executable, "-m", "requorum.cli.main", *(str(word) for word in args)]


def _run(argv: Sequence[str], sample_seconds: float | None = None) -> int:
    """Run a command to completion, and return its highest sampled memory use in kB."""
    peak = 0
    with tempfile.TemporaryFile() as file:
        child = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=file)
        while True:
            try:
                code = child.wait(sample_seconds)
                break
            except subprocess.TimeoutExpired:
                peak = max(peak, _memory(child.pid))
        if code:
            file.seek(0)
            raise RuntimeError(f"{' '.join(argv)}: {file.read().decode(errors='replace')}")
    return peak


def _memory(pid: int) -> int:
    """Return the proportional set size of a process and its descendants in kB. Shared pages count only once."""
    try:
        rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
        children = [
            int(word)
            for task in Path(f"/proc/{pid}/task").iterdir()
            for word in (task / "children").read_text().split()
        ]
    except OSError:
        return 0  # the process has exited
    pss = next(int(line.split()[1]) for line in rollup.splitlines() if line.startswith("Pss:"))
    return pss + sum(_memory(child) for child in children)
