"""Data types for the shutdown record, which stores the state of a cluster after an orderly shutdown."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedDisk:
    """The state of one member's files after its etcd stopped.

    - ``term``, ``index``: the last WAL entry.
    - ``commit``: the WAL's commit index.
    - ``db_hash``: the hash as reported by ``etcdutl snapshot status``, or empty if the db was not read in full.
    - ``clock``: the host's time, in seconds since the Unix epoch.
    - ``damaged``: whether the files were already damaged at shutdown.
    """

    member: str
    member_id: int
    data_dir: str
    peer_urls: tuple[str, ...]
    term: int
    index: int
    commit: int
    revision: int
    db_hash: str
    clock: float
    damaged: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ShutdownRecord:
    """The state of a cluster when it was shut down.

    - ``serial``: a sequence number that orders the records, because clocks are unreliable after an outage.
    - ``at``: the time of the shutdown, in UTC.
    - ``by``: the operator, as ``user@machine``.
    - ``hash``: the hash that all members reported for ``hash_revision`` with compact revision ``compacted``, or empty
      if they were not compared.
    - ``stopped``: the units and processes that were stopped, each as ``HOST: NAME``.
    - ``doubts``: the problems found. If there are none, all WALs end at the same entry and all dbs are intact.
    - ``closed_by``: the run that has since restarted the cluster. While this field is empty, the disks are checked
      against this record.
    """

    schema: Literal["requorum/PowerOff/v1"] = "requorum/PowerOff/v1"
    cluster: str
    cluster_id: int
    run: str
    serial: int
    at: str
    by: str
    term: int
    index: int
    revision: int
    hash: str = ""
    hash_revision: int = 0
    compacted: int = 0
    disks: tuple[RecordedDisk, ...]
    cordoned: tuple[str, ...] = ()
    cordoned_before: tuple[str, ...] = ()
    stopped: tuple[str, ...] = ()
    snapshots: tuple[str, ...] = ()
    held: bool = False
    doubts: tuple[str, ...] = ()
    closed_by: str = ""

    def disk(self, member: str) -> RecordedDisk | None:
        """Return the recorded disk state of the named member, or None."""
        return next((disk for disk in self.disks if disk.member == member), None)
