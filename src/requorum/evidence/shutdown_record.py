"""The power-off certificate: what an orderly shutdown saw last. Frozen, serialisable."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True, kw_only=True)
class Disk:
    """One member's files after its etcd had stopped. Its log ends at ``term`` and ``index``, and knows ``commit`` to be
    committed; ``db_hash`` is that of ``etcdutl snapshot status``, empty where the db was not read in full.
    ``clock`` is its host's, in seconds since 1970. ``damaged``: it was so then."""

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
class PowerOff:
    """Where the cluster stood when it was stopped, ``by`` whom (``user@machine``) and ``at`` what time (UTC).

    ``serial`` counts these hosts' certificates: clocks lie after an outage. ``hash`` is what every member answered for
    ``hash_revision``, with its history ``compacted`` so far; empty where they were not compared. ``stopped`` are units and
    programs, as ``HOST: NAME``. Without ``doubts``, all logs end at one entry and all dbs are sound. ``closed_by``
    is the run that has brought the cluster back since; until then the disks are held against it.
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
    disks: tuple[Disk, ...]
    cordoned: tuple[str, ...] = ()
    cordoned_before: tuple[str, ...] = ()
    stopped: tuple[str, ...] = ()
    snapshots: tuple[str, ...] = ()
    held: bool = False
    doubts: tuple[str, ...] = ()
    closed_by: str = ""

    def disk(self, member: str) -> Disk | None:
        """A member's, by its name."""
        return next((disk for disk in self.disks if disk.member == member), None)
