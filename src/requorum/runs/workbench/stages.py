"""Build a snapshot from a long run of entries, in stages, because etcd loads a whole WAL into memory.

Every stage uses the same db. This machine writes the next stage's WAL while etcd applies the current one.
"""

import itertools
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.etcd import new_cluster
from requorum.etcd.new_cluster import NewCluster
from requorum.etcd.replay import requests
from requorum.hosts import activity
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.parallel import in_background
from requorum.hosts.system import files
from requorum.runs.workbench import build
from requorum.runs.workbench.build import BuiltSnapshot, Recipe

STAGE_BYTES = 64 << 20
_DB_SHARE, _MAX_STAGE_MIB = 4, 256
"""etcd indexes the whole db at each start, so a stage grows to this fraction of a large db."""


@dataclass(frozen=True, slots=True)
class _Stage:
    """A WAL segment on the host, and its last index."""

    segment: Path
    last: int


def build_in_stages(
    host: Connection,
    recipe: Recipe,
    batches: Iterable[tuple[bytes, ...]],
    count: int,
    target: Path,
    binaries: Binaries,
    *,
    in_full: bool,
) -> BuiltSnapshot:
    """Like :func:`requorum.runs.workbench.build.build`, for ``count`` encoded entries. The host must have Python.

    The directory of ``target`` is the scratch space.
    """
    scratch, cluster = target.with_name("stage"), build.temporary_cluster()
    try:
        host.call(build.begin, recipe, scratch, cluster, binaries)
        db_bytes = host.call(files.read_size, str(scratch / "data/member/snap/db"))
        limit = max(STAGE_BYTES, min((db_bytes >> 20) // _DB_SHARE, _MAX_STAGE_MIB) << 20)
        stages = _write_stages(host, recipe, iter(batches), cluster, scratch, limit)
        stage = next(stages, None)
        assert stage
        entry_bytes = host.call(files.read_size, str(stage.segment)) // stage.last
        with activity.transferring("replay the WAL", count * entry_bytes) as advance:
            while stage:
                with in_background(partial(next, stages, None)) as following:
                    host.call(build.apply_segment, stage.segment, stage.last, scratch, cluster, binaries)
                advance((stage.last - cluster.index) * entry_bytes)
                stage = following.result()
        return host.call(build.end, recipe, target, scratch, in_full=in_full)
    finally:
        host.call(files.remove_created, scratch)


def _write_stages(
    host: Connection, recipe: Recipe, rest: Iterator[tuple[bytes, ...]], cluster: NewCluster, scratch: Path, limit: int
) -> Iterator[_Stage]:
    """Write one stage's WAL at each step. There is at least one."""
    batch = next(rest, None)

    def requests_of_stage() -> Iterator[bytes]:
        nonlocal batch
        size = 0
        while batch is not None and size < limit:
            yield from _requests_in(batch, recipe)
            size += sum(map(len, batch))
            batch = next(rest, None)

    for number in itertools.count():
        segment = scratch / f"{number}.wal"
        try:
            with host.append_to(str(segment)) as file:
                last = new_cluster.write_wal(file.write, cluster, build.MEMBER_NAME, requests_of_stage())
        except OSError as err:
            free = host.call(files.measure_free_space, scratch)  # if the connection has dropped, this makes a run retry
            raise RequorumError(
                f"{host.name}: cannot write {segment}: {err.strerror or err}; {free >> 20} MiB are free",
                hint="check the connection and the disk's free space, then try again",
            ) from err
        yield _Stage(segment, last)
        if batch is None:
            return


def _requests_in(batch: tuple[bytes, ...], recipe: Recipe) -> Iterator[bytes]:
    """Yield what to replay for each entry. A write is passed on as it is, without being decoded."""
    for raw in batch:
        if start := requests.match_write(raw):
            yield raw[start.end() :]
        else:
            # An empty entry would start the leases' timers in a leader, and they could expire during the stage.
            yield from filter(None, build.requests_to_replay(recipe, build.decode([raw])))
