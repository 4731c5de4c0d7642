"""Track the state of one case: the copied disks, the changes made to them, and the writes since the crash."""

import base64
import os
import subprocess
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from subprocess import Popen

from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.damage import NotApplicable
from requorum.features.rehearsal.gateway import Gateway, RequestFailed
from requorum.features.rehearsal.load import PUT, Operation
from tests.damage import rawdisk, recoverable
from tests.damage.cases import Killed
from tests.damage.judge import FORK_KEYS


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacedBackup:
    """A copy of the snapshot ``original``. Unless it is ``given`` with ``--snapshot``, requorum has to find it."""

    path: Path
    original: Path
    given: bool = True
    damaged: bool = False

    @property
    def name(self) -> str:
        """The text that identifies this backup in a source's ID."""
        return self.path.parent.name if self.path.name == "snapshot.db.zst" else self.path.name


@dataclass
class Stage:
    """The disks of one case, and a record of what was done to them.

    ``forked`` lists the writes made after the crash. ``divergence`` is set if restored members ran together with
    unrestored ones, so that clients may have seen conflicting data. These sets hold member names:

    - ``touched``: the disk or configuration changed after the crash
    - ``wal_touched``, ``db_touched``: the WAL or the db changed
    - ``flipped``: bits were flipped in the db
    - ``lost_tail``: the WAL may have lost its last entries without showing it
    - ``unreadable``: the WAL may have had entries that can no longer be read
    - ``foreign``: the WAL's indexes belong to another timeline
    - ``forced``: the WAL shows that --force-new-cluster discarded the entries not known to be committed
    - ``cut``: injected damage removed the end of the WAL without a trace
    - ``renamed``: the ``member`` directory is intact, but has another name
    - ``restored``: the data came from a snapshot
    """

    killed: Killed
    root: Path
    members: list[Member]
    rng: Random
    forked: list[Operation] = field(default_factory=list)
    snapshots: list[Path] = field(default_factory=list)
    """The arguments of ``--snapshot``."""
    stores: list[Path] = field(default_factory=list)
    """The arguments of ``--store``."""
    backups: list[PlacedBackup] = field(default_factory=list)
    damaged_dbs: set[Path] = field(default_factory=set)
    """The resolved paths of the dbs with injected damage."""
    timeline: recoverable.Timeline = field(init=False)
    """The cluster's history, including the writes after the crash that continue it."""
    touched: set[str] = field(default_factory=set)
    wal_touched: set[str] = field(default_factory=set)
    db_touched: set[str] = field(default_factory=set)
    flipped: set[str] = field(default_factory=set)
    lost_tail: set[str] = field(default_factory=set)
    unreadable: set[str] = field(default_factory=set)
    foreign: set[str] = field(default_factory=set)
    forced: set[str] = field(default_factory=set)
    cut: set[str] = field(default_factory=set)
    renamed: set[str] = field(default_factory=set)
    restored: set[str] = field(default_factory=set)
    divergence: str = ""
    running: list["Popen[bytes]"] = field(default_factory=list)
    keep_running: bool = False
    one_bit: bool = False
    """Whether this is a ``--meta-bits`` case, whose only damage is one flipped bit."""
    notes: list[str] = field(default_factory=list)
    safe_configs: dict[Path, str] = field(default_factory=dict)
    """The safe contents of each configuration file that has a dangerous setting. requorum must refuse and name it."""
    needs_operator: str = ""
    """Why even a careful expert would leave the decision to the operator, or an empty string."""

    def __post_init__(self) -> None:
        log = recoverable.true_log(member.data_dir for member in self.killed.members)
        self.timeline = recoverable.Timeline(operations=self.killed.operations, log=log)

    def supply(self, snapshot: Path) -> None:
        """Pass a snapshot to requorum as it is."""
        self.snapshots.append(snapshot)
        self.backups.append(PlacedBackup(path=snapshot, original=snapshot))

    def sound_backups(self, directories: Sequence[Path]) -> list[Path]:
        """Return the originals of the undamaged backups that are given, or are under one of ``directories``."""
        return [
            backup.original
            for backup in self.backups
            if not backup.damaged
            if backup.given or any(backup.path.is_relative_to(directory.resolve()) for directory in directories)
        ]

    def sound_dbs(self, directories: Sequence[Path]) -> list[Path]:
        """Return the dbs without injected damage under ``directories``, and the sound backups."""
        files = [path for directory in directories for path in rawdisk.files_under(directory)]
        dbs = [path for path in files if path.name == "db" or path.name.endswith(".snap.db")]
        return [*(db for db in dbs if db.resolve() not in self.damaged_dbs), *self.sound_backups(directories)]

    def member(self, name: str) -> Member:
        """Return the member with this name."""
        return next(member for member in self.members if member.name == name)

    @property
    def with_disk(self) -> list[Member]:
        """The members that have a data dir."""
        return [member for member in self.members if member.data_dir.exists()]

    @property
    def voters(self) -> list[Member]:
        """The voters that have a data dir."""
        return [member for member in self.with_disk if member.name in self.killed.voters]

    def pick_voter(self) -> Member:
        """Return a random voter whose disk is still untouched."""
        members = [
            member
            for member in self.voters
            if member.name not in self.touched and (member.data_dir / "member").is_dir()
        ]
        if not members:
            raise NotApplicable("every disk was touched already")
        return self.rng.choice(members)

    def touch(self, member: Member, *, wal: bool = False, db: bool = False) -> None:
        """Record that a member's disk changed after the crash."""
        self.touched.add(member.name)
        if wal:
            self.wal_touched.add(member.name)
            self.renamed.discard(member.name)
        if db:
            self.db_touched.add(member.name)

    def names_hazard(self, why: str) -> bool:
        """Return whether a refusal names the dangerous setting and its file."""
        return any(config.name in why and "force-new-cluster" in why for config in self.safe_configs)

    @property
    def majority(self) -> int:
        """The number of voters needed for a quorum."""
        return len(self.killed.voters) // 2 + 1

    @property
    def majority_untouched(self) -> bool:
        """Whether a majority of the voters' disks are unchanged since the crash."""
        return self._has_majority(self.killed.voters, self.touched)

    @property
    def majority_of_wals(self) -> bool:
        """Whether a majority of the voters' WALs are unchanged since the crash."""
        return self._has_majority(self.killed.voters, self.wal_touched)

    @property
    def majority_with_renamed(self) -> bool:
        """Whether a majority of the voters' WALs are unchanged, counting those in renamed directories."""
        return self._has_majority(self.killed.voters, self.wal_touched - self.renamed)

    def _has_majority(self, voters: Sequence[str], touched: Collection[str]) -> bool:
        return sum(voter not in touched for voter in voters) >= self.majority

    # Running etcd

    def spawn(self, members: Sequence[Member], *flags: str, cwd: Path | None = None) -> list["Popen[bytes]"]:
        """Start etcd for each member, with ``flags`` if given and otherwise with its configuration file."""
        processes = []
        for member in members:
            argv = [str(self.killed.etcd_dir / "etcd"), *(flags or ("--config-file", str(member.config)))]
            with (member.directory / "etcd.log").open("ab") as log:
                processes.append(
                    Popen(
                        argv,
                        stdin=subprocess.DEVNULL,
                        stdout=log,
                        stderr=log,
                        env={"PATH": os.defpath},
                        cwd=cwd or member.directory,
                        start_new_session=True,
                    )
                )
        return processes

    def boot(self, members: Sequence[Member], seconds: float) -> list["Popen[bytes]"]:
        """Start members, and wait up to ``seconds`` until each is serving or has exited."""
        running = self.spawn(members)
        restored = [member.name for member in members if member.name in self.restored]
        if 0 < len(restored) < len(members):
            self.divergence = f"{', '.join(restored)} ran on restored data together with unrestored members"
        deadline = time.monotonic() + seconds
        waiting = dict(zip((member.name for member in members), running, strict=True))
        while waiting and time.monotonic() < deadline:
            for member in members:
                if member.name in waiting and (waiting[member.name].poll() is not None or is_serving(member)):
                    del waiting[member.name]
            time.sleep(0.05)
        return running

    def end(self, running: Sequence["Popen[bytes]"]) -> None:
        """Kill and reap the processes."""
        cluster.kill_at_once(running)

    def settle(self, running: Sequence["Popen[bytes]"]) -> None:
        """Kill the processes, unless the case needs a live cluster."""
        if self.keep_running:
            self.running += running
        else:
            self.end(running)

    def write(self, member: Member, count: int, *, alone: bool = False) -> int:
        """Send ``count`` writes to a member, record them, and return how many were acknowledged.

        Set ``alone`` if the member was just split off from the cluster.
        """
        gateway, acked = Gateway(member.client_url, timeout=3), 0
        try:
            for _ in range(count):
                n = len(self.forked)
                value = f'{{"writer":9000,"n":{n},"data":"{self.rng.getrandbits(200):x}"}}'
                operation = Operation(
                    writer=9000, kind=PUT, key=f"{FORK_KEYS}{n}", value=value, lease=0, revision=put(gateway, n, value)
                )
                self.forked.append(operation)
                acked += operation.acknowledged
        finally:
            gateway.close()
        if acked and not ((alone or member.name in self.forced) and len(self.members) > 1):
            self._extend_timeline(member, self.forked[-count:])
        return acked

    def _extend_timeline(self, member: Member, writes: Sequence[Operation]) -> None:
        """Add writes to the timeline if the member that accepted them had every earlier acknowledged write."""
        log = rawdisk.wal_entries(sorted(member.data_dir.glob("member/wal/*.wal")))
        last, index = recoverable.write_indexes(self.timeline).popitem()
        follows = all(write.revision > last.revision for write in writes if write.acknowledged)
        if follows and log.get(index) == self.timeline.log[index]:
            earlier = {number: entry for number, entry in self.timeline.log.items() if number < index}
            self.timeline = recoverable.Timeline(operations=(*self.timeline.operations, *writes), log=earlier | log)


def put(gateway: Gateway, number: int, value: str) -> int:
    """Write a key and return its revision, or 0 if the request fails."""
    key = base64.b64encode(f"{FORK_KEYS}{number}".encode()).decode()
    try:
        response = gateway.call("/v3/kv/put", {"key": key, "value": base64.b64encode(value.encode()).decode()})
    except RequestFailed:
        return 0
    return int(response["header"]["revision"])


def is_serving(member: Member) -> bool:
    """Return whether a member serves a linearizable read or reports that it is a learner."""
    gateway = Gateway(member.client_url, timeout=0.5)
    try:
        gateway.call("/v3/kv/range", {"key": "Lw=="})
    except RequestFailed as err:
        return "not supported for learner" in str(err)
    finally:
        gateway.close()
    return True


def has_leader(member: Member) -> bool:
    """Return whether a member responds and has a leader."""
    gateway = Gateway(member.client_url, timeout=1)
    try:
        return bool(int(gateway.call("/v3/maintenance/status", {}).get("leader", 0)))
    except RequestFailed:
        return False
    finally:
        gateway.close()
