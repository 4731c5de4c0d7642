"""Simulate a cluster's history: raft, followed by operator mistakes and disk damage."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from random import Random

CLUSTER, OTHER_CLUSTER = 0xC0FFEE, 0xBAD


@dataclass(frozen=True, slots=True)
class Entry:
    """A raft entry.

    - ``number``: a unique ID
    - ``voters``: the voters once the entry is applied, or None if it does not change the membership
    - ``learners``: the learners once the entry is applied
    """

    term: int
    number: int
    writes: bool = False
    voters: tuple[int, ...] | None = None
    learners: tuple[int, ...] = ()


@dataclass(slots=True)
class Disk:
    """The contents of a member's disk.

    - ``at``: the index of the last entry applied to the db
    - ``data``: the writes in the db
    - ``base``: the writes that a restored db started with
    - ``begins``: the index at which the db was restored
    - ``served``: whether the member served as a separate cluster after the original one had stopped
    - ``foreign_db``: whether the db was copied in, and so was not produced by this WAL
    - ``changes``: the membership changes that the db has applied
    - ``skipped``: a write that the db counts as applied but lacks
    - ``purged``: the number of entries that etcd has deleted from the start of the WAL
    """

    member: int
    log: list[Entry] = field(default_factory=list)
    term: int = 0
    at: int = 0
    data: tuple[Entry, ...] = ()
    db_term: int = 0
    commit: int = 0
    cluster: int = CLUSTER
    id: int = 0
    base: tuple[Entry, ...] = ()
    restored: bool = False
    begins: int = 0
    served: bool = False
    end: str = "clean"
    holes: set[int] = field(default_factory=set)
    bad_db: bool = False
    no_db: bool = False
    no_log: bool = False
    no_snap: bool = False
    gone: bool = False
    foreign_db: bool = False
    changes: tuple[Entry, ...] = ()
    born: int = 1
    skipped: Entry | None = None
    purged: int = 0

    def apply(self, at: int) -> None:
        """Set the db to its state at entry ``at``."""
        self.at, self.data = at, tuple(self.writes(at))
        self.db_term = self.log[at - 1].term if at else 0
        self.changes = tuple(entry for entry in self.log[:at] if entry.voters is not None)

    def copy(self) -> "Disk":
        """Return an independent copy."""
        return replace(self, log=[*self.log], holes={*self.holes})

    @property
    def last(self) -> tuple[int, int]:
        """The term and index of the last entry."""
        return (self.log[-1].term if self.log else 0), len(self.log)

    def writes(self, upto: int) -> list[Entry]:
        """Return the writes up to and including entry ``upto``."""
        return [*self.base, *(entry for entry in self.log[:upto] if entry.writes and entry != self.skipped)]

    @property
    def voters(self) -> tuple[int, ...]:
        """The voters as of the last entry."""
        return next((entry.voters for entry in reversed(self.log) if entry.voters is not None), ())

    @property
    def readable(self) -> dict[int, Entry]:
        """The intact WAL entries, by index."""
        log = [] if self.gone or self.no_log else self.log
        return {index: entry for index, entry in enumerate(log, 1) if index > self.purged and index not in self.holes}

    @property
    def intact_writes(self) -> set[int]:
        """The IDs of the writes that are intact on this disk."""
        numbers = {entry.number for entry in self.readable.values() if entry.writes}
        if not (self.gone or self.no_db or self.bad_db):
            numbers |= {entry.number for entry in self.data}
        return numbers


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A saved copy of the db of ``disk``.

    - ``found``: whether it is next to a data dir, and the operator did not name it
    - ``day``: when it was taken, or 0 if it is as old as the members' files
    - ``with_wal``: whether it is a copy of the whole data dir
    """

    path: str
    disk: Disk
    found: bool = False
    bad_checksum: bool = False
    day: int = 0
    with_wal: bool = False


class SimulatedCluster:
    """A simulated cluster, from its bootstrap to the survey."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.count = 0
        self.learner = 0
        self.size = rng.choice([1, 3, 3, 3, 3, 5])
        self.voters = tuple(range(1, self.size + 1))
        boot = [self._entry(1, voters=self.voters[: n + 1]) for n in range(self.size)]
        self.disks = {n: Disk(member=n, log=[*boot], commit=self.size, at=self.size, term=1) for n in self.voters}
        self.removed = 0
        self.changing = False
        self.initial_members = self.voters
        self.acknowledged: set[int] = set()
        self.fork_writes: set[int] = set()
        self.leads: dict[int, int] = {}
        self.match: dict[int, dict[int, int]] = {}
        self.earlier: list[dict[int, Disk]] = []
        self.history: list[str] = []
        self.touched: set[int] = set()
        self.forgetful: set[int] = set()
        self.damaged: set[int] = set()
        self.foreign: set[int] = set()
        self.forced: set[int] = set()
        self.cut: set[int] = set()
        self.bare = False
        self.backup = 0
        self.at_outage: dict[int, Disk] = {}
        # The remaining attributes describe what a survey finds besides the data dirs.
        self.snapshots: list[Snapshot] = []
        self.leftovers: dict[int, Disk] = {}
        self.seen_revision = 0
        self.running: dict[int, int] = {}  # member -> its leader
        self.silent: set[int] = set()  # running, but on unreachable hosts
        self.shared = (0, 0)  # the second member runs on the first member's disk
        self.hidden = ""  # why data may exist that the survey cannot read
        self.likely_restarted = False  # the operator is likely to restart the cluster
        self.skipped = 0
        self.altered = 0
        self.backed_up = False  # the operator took daily backups, and made no mistake
        self.restored_on = 0  # the day after whose backup all members were last restored
        self.dates_lost = False  # the backups were copied, which reset their times
        self.compacted = False  # dbs at different revisions have no records in common
        self.conditional = False  # each write names the revision of the one before it

    def _entry(self, term: int, *, writes: bool = False, voters: tuple[int, ...] | None = None) -> Entry:
        self.count += 1
        return Entry(term, self.count, writes, voters, (self.learner,) if self.learner and voters is not None else ())

    # -- raft ---------------------------------------------------------------------------------------------------------

    @property
    def majority(self) -> int:
        """The size of a quorum."""
        return self.size // 2 + 1

    def elect(self, candidate: int, contacted: Sequence[int]) -> bool:
        """Hold an election in a new term, and return whether the candidate wins.

        Each contacted member grants its vote unless its own log is more up to date. A member can be a candidate only
        once it knows that it is a voter.
        """
        disk = self.disks[candidate]
        voters = [entry.voters for entry in disk.log[: disk.commit] if entry.voters is not None]
        if not voters or candidate not in voters[-1]:
            return False
        term = max(self.disks[n].term for n in {candidate, *contacted}) + 1
        granted = [n for n in {candidate, *contacted} if self.disks[n].last <= disk.last]
        for n in granted:
            self.disks[n].term = term
        if len(granted) < self.majority:
            return False
        self.leads[candidate] = term
        self.match[candidate] = {candidate: len(disk.log) + 1}
        disk.log.append(self._entry(term))
        self._commit(candidate)
        return True

    def write(self, leader: int, number: int) -> None:
        """Append entries to the log of a leader, which may have been deposed without knowing it."""
        disk = self.disks[leader]
        if self.leads.get(leader) == disk.term:
            for _ in range(number):
                disk.log.append(self._entry(disk.term, writes=self.rng.random() < 0.85))
            self.match[leader][leader] = len(disk.log)
            self._commit(leader)

    def replicate(self, leader: int, follower: int, back: int = 0) -> None:
        """Copy the leader's log to a follower, except for the last ``back`` entries."""
        disk, other = self.disks[leader], self.disks[follower]
        if follower == leader or self.leads.get(leader) != disk.term or other.term > disk.term:
            return
        upto = max(len(disk.log) - back, self.match[leader].get(follower, 0))
        shared = 0
        while shared < min(len(disk.log), len(other.log)) and disk.log[shared] == other.log[shared]:
            shared += 1
        if shared < max(other.commit, other.at):
            return  # etcd panics if the leader lacks an entry that the follower knows to be committed
        if other.log[:upto] != disk.log[:upto]:
            other.log = disk.log[:upto]
        other.term = disk.term
        if follower in self.voters:
            self.match[leader][follower] = upto
            self._commit(leader)
        other.commit = max(other.commit, min(disk.commit, upto))

    def _commit(self, leader: int) -> None:
        disk = self.disks[leader]
        matched = sorted(self.match[leader].values(), reverse=True)
        upto = matched[self.majority - 1] if len(matched) >= self.majority else 0
        if upto > disk.commit and disk.log[upto - 1].term == disk.term:
            disk.commit = upto
            self.acknowledged |= {entry.number for entry in disk.log[:upto] if entry.writes}

    def simulate(self, steps: int, among: Sequence[int] = ()) -> None:
        """Simulate random elections, writes and partial replications."""
        members = [*(among or self.voters)]
        for _ in range(steps):
            leaders = [n for n in members if self.leads.get(n) == self.disks[n].term]
            action = self.rng.choice(["write", "write", "replicate", "replicate", "all", "all", "elect"])
            if action == "elect" or not leaders:
                contacted = members if self.rng.random() < 0.6 else [n for n in members if self.rng.random() < 0.6]
                self.elect(self.rng.choice(members), contacted)
            elif action == "write":
                self.write(self.rng.choice(leaders), self.rng.randint(1, 4))
            elif action == "all":
                leader = self.rng.choice(leaders)
                for n in [*members, *members, *([self.learner] if self.learner else [])]:
                    self.replicate(leader, n)
            else:
                others = [*members, *([self.learner] if self.learner else [])]
                self.replicate(self.rng.choice(leaders), self.rng.choice(others), self.rng.randint(0, 3))
            self._apply()
            self.earlier.append({n: disk.copy() for n, disk in self.disks.items()})

    def _apply(self) -> None:
        for disk in self.disks.values():
            if self.rng.random() < 0.3 and disk.commit > disk.at:
                disk.apply(self.rng.randint(disk.at, disk.commit))

    # -- operator mistakes, membership changes and damage

    def touch(self, n: int) -> None:
        """Record that a member's WAL was changed after the crash."""
        self.touched.add(n)

    def untouched_voters(self) -> list[int]:
        """Return the voters whose WALs have not been changed since the crash."""
        return [n for n in self.voters if n not in self.touched]

    def pick_voter(self) -> int:
        """Return a random untouched voter, or 0 if there is none."""
        remaining = self.untouched_voters()
        return self.rng.choice(remaining) if remaining else 0

    def roll_back_disks(self) -> None:
        """Roll some disks back to images taken at the same earlier time."""
        moment = self.rng.choice(self.earlier)
        for _ in range(self.rng.choice([1, 1, 2, self.size])):
            n = self.pick_voter()
            if n in moment:
                self.disks[n] = moment[n].copy()
                self.touch(n)
                self.forgetful.add(n)

    def force_new_cluster(self) -> None:
        """Start one member with ``--force-new-cluster``, and possibly write to it."""
        n = self.pick_voter()
        if not n or self.size == 1:
            return
        disk = self.disks[n]
        disk.log = disk.log[: max(disk.commit, self.size)]
        remaining = self.voters
        for other in [number for number in self.voters if number != n]:
            remaining = tuple(number for number in remaining if number != other)
            disk.log.append(self._entry(max(disk.term, 1), voters=remaining))
        if self.learner:  # the learner is removed too
            disk.log.append(replace(self._entry(max(disk.term, 1), voters=remaining), learners=()))
        disk.term += 1
        disk.log.append(self._entry(disk.term))
        for _ in range(self.rng.choice([0, 0, 1, 3])):
            entry = self._entry(disk.term, writes=True)
            disk.log.append(entry)
            self.acknowledged.add(entry.number)
            self.fork_writes.add(entry.number)
        disk.commit = len(disk.log)
        disk.apply(self.rng.randint(max(disk.at, self.size), disk.commit))
        self.touch(n)
        self.foreign.add(n)
        self.forgetful.add(n)
        self.forced.add(n)

    def _blank(self, n: int) -> Disk:
        boot = self.earlier[0][1].log[: len(self.initial_members)]
        return Disk(member=n, log=[*boot], commit=len(boot), at=len(boot), term=1)

    def bootstrap_again(self) -> None:
        """Wipe some members, and bootstrap them as a new cluster with the same token."""
        chosen = []
        for _ in range(self.rng.choice([1, 1, 2, self.size])):
            n = self.pick_voter()
            if n in self.initial_members:
                chosen.append(n)
                self.touch(n)
                self.foreign.add(n)
                self.forgetful.add(n)
                self.disks[n] = self._blank(n)
        if len(chosen) >= self.majority and not self.removed:
            self.leads, self.match = {}, {}
            self.simulate(self.rng.randint(1, 3), chosen)

    def false_quorum(self) -> None:
        """Damage one WAL, roll back a second disk and wipe the third. The last two then serve without the newer writes."""
        if self.size != 3 or len(self.untouched_voters()) < 3 or self.voters != self.initial_members:
            return
        damaged, back, wiped = self.rng.sample(self.voters, 3)
        self.damage(damaged, "hole")
        self.disks[back] = self.rng.choice(self.earlier)[back].copy()
        self.touch(back)
        self.forgetful.add(back)
        self.disks[wiped] = Disk(member=wiped, term=0)
        self.touch(wiped)
        self.forgetful.add(wiped)
        self.foreign.add(wiped)
        self.leads, self.match = {}, {}
        if self.elect(back, [wiped]):
            self.replicate(back, wiped)
            self.simulate(self.rng.randint(1, 6), [back, wiped])
            self.disks[wiped].born = self.disks[back].term

    def restored(self) -> None:
        """Restore some members from a recent snapshot, with the full member list or as single-member clusters."""
        source = self.rng.choice([*self.earlier[-4:], self.disks])[self.rng.choice(self.initial_members)]
        restored_writes = tuple(source.writes(source.commit))
        alone = self.rng.random() < 0.5
        same = self.rng.random() < 0.5
        for _ in range(self.rng.choice([1, 1, 2, self.size])):
            n = self.pick_voter()
            if not n:
                break
            member_id = 99 if same else 90 + n
            voters = (member_id,) if alone else tuple(90 + number for number in self.voters)
            log = [Entry(1, -(number + 1), False, voters[: number + 1]) for number in range(len(voters))]
            cluster = OTHER_CLUSTER if alone and same else OTHER_CLUSTER + n if alone else OTHER_CLUSTER + 50
            self.disks[n] = Disk(
                member=n,
                log=log,
                commit=len(log),
                at=len(log),
                term=1,
                cluster=cluster,
                id=member_id if alone else 90 + n,
                base=restored_writes,
                data=restored_writes,
                restored=True,
                begins=len(log),
            )
            if alone and not same and self.rng.random() < 0.5:
                self._serve_alone(self.disks[n])
            self.touch(n)
            self.forgetful.add(n)
            self.foreign.add(n)

    def _serve_alone(self, disk: Disk) -> None:
        """Accept client writes as a single-member cluster."""
        disk.served, disk.term = True, 2
        disk.log.append(self._entry(2))
        for _ in range(self.rng.choice([1, 2, 5])):
            entry = self._entry(2, writes=True)
            disk.log.append(entry)
            self.acknowledged.add(entry.number)
            self.fork_writes.add(entry.number)
        disk.commit = len(disk.log)
        disk.apply(self.rng.randint(disk.begins, disk.commit))

    def restore_one_and_wipe_others(self) -> None:
        """Wipe all disks, restore a backup on one member with the original token, and possibly run the cluster."""
        if self.touched or self.voters != self.initial_members or self.learner or self.size == 1:
            return
        source = self.disks[self.rng.choice(self.voters)]
        restored_writes = tuple(source.writes(source.commit))
        self.acknowledged = {entry.number for entry in restored_writes}
        for n in self.voters:
            self.disks[n] = self._blank(n)
            self.touch(n)
            self.foreign.add(n)
            self.forgetful.add(n)
        self.backup = self.rng.choice(self.voters)
        self.disks[self.backup] = replace(
            self.disks[self.backup],
            base=restored_writes,
            data=restored_writes,
            restored=True,
            begins=len(self.initial_members),
        )
        self.leads, self.match = {}, {}
        self.simulate(self.rng.choice([0, 1, 3, 12]))

    def restore_one_member(self) -> None:
        """Restore one member with the original token, and possibly let it run with the unchanged members."""
        n = self.pick_voter()
        others = [number for number in self.voters if number != n]
        if not n or len(others) < self.majority or self.touched or self.voters != self.initial_members:
            return
        source = self.rng.choice(self.earlier)[self.rng.choice(self.initial_members)]
        restored_writes = tuple(source.writes(source.commit))
        self.disks[n] = replace(
            self._blank(n), base=restored_writes, data=restored_writes, restored=True, begins=len(self.initial_members)
        )
        self.touch(n)
        self.forgetful.add(n)
        self.foreign.add(n)
        self.leads, self.match = {}, {}
        leader = self.rng.choice(others)
        if self.rng.random() < 0.7 and self.elect(leader, others):
            self.simulate(self.rng.randint(0, 3), others)
            leaders = [number for number in others if self.leads.get(number) == self.disks[number].term]
            for number in leaders[:1]:
                self.replicate(number, n)
                self.disks[n].apply(
                    self.rng.randint(self.disks[n].begins, max(self.disks[n].commit, len(self.initial_members)))
                )

    def copy_restored_db(self) -> None:
        """Copy the db of a restored snapshot next to the old WAL."""
        for _ in range(self.rng.choice([1, 1, self.size])):
            n = self.pick_voter()
            if not n or len(self.disks[n].log) < len(self.initial_members):
                return
            source = self.rng.choice(self.earlier)[self.rng.choice(self.initial_members)]
            disk = self.disks[n]
            disk.data, disk.at, disk.db_term = tuple(source.writes(source.commit)), len(self.initial_members), 1
            disk.foreign_db = bool(disk.data)

    def wipe_and_rejoin(self) -> None:
        """Wipe one member, and rejoin it with its old ID while the others are running."""
        n = self.pick_voter()
        others = [number for number in self.voters if number != n]
        if not n or len(others) < self.majority or self.touched - {n}:
            return
        self.leads, self.match = {}, {}
        leader = self.rng.choice(others)
        if not self.elect(leader, others):
            return
        self.simulate(self.rng.randint(0, 3), others)
        self.disks[n] = Disk(member=n)
        leaders = [number for number in others if self.leads.get(number) == self.disks[number].term]
        if leaders:
            self.replicate(leaders[0], n)
            self.disks[n].born = self.disks[n].term
        self.touch(n)
        self.forgetful.add(n)
        self.foreign.add(n)

    def copy_data_dir(self) -> None:
        """Copy one member's data dir over another's."""
        source, target = self.pick_voter(), self.pick_voter()
        if not source or source == target:
            return
        copy = self.disks[source].copy()
        copy.id = copy.id or source
        self.disks[target] = copy
        self.touch(target)
        self.damaged.add(target)

    def remove(self, *, settled: bool = True) -> None:
        """Remove a member properly, but keep its disk. Unless ``settled``, few members learn that this is committed."""
        leader = self.leader()
        if self.size < 3 or not leader:
            return
        removed = self.rng.choice([n for n in self.voters if n != leader])
        for n in self.voters:
            self.replicate(leader, n)
        remaining = tuple(n for n in self.voters if n != removed)
        self.disks[leader].log.append(self._entry(self.disks[leader].term, voters=remaining))
        self.match[leader][leader] = len(self.disks[leader].log)
        for n in self.voters:
            if n != removed or self.rng.random() < 0.5:
                self.replicate(leader, n)
        assert self.disks[leader].commit == len(self.disks[leader].log)
        for n in (*remaining, *remaining):
            if settled or self.rng.random() < 0.2:
                self.replicate(leader, n)
        self.voters, self.size = remaining, len(remaining)
        self.match[leader].pop(removed, None)
        self.removed, self.changing = removed, True

    def leader(self) -> int:
        """Return the leader of the highest term, or 0 if there is none."""
        highest = max(self.disks[n].term for n in self.voters)
        return next((n for n in self.voters if self.leads.get(n) == self.disks[n].term == highest), 0)

    def add(self) -> None:
        """Add a learner."""
        leader = self.leader()
        if not leader:
            return
        self.learner = self.size + 1
        disk = self.disks[leader]
        disk.log.append(self._entry(disk.term, voters=self.voters))
        self.match[leader][leader] = len(disk.log)
        for n in self.voters:
            self.replicate(leader, n)
        self.disks[self.learner] = Disk(member=self.learner)

    def promote(self) -> None:
        """Promote the learner. Not every member learns that the promotion is committed."""
        leader = self.leader()
        if not leader:
            return
        new, disk = self.learner, self.disks[leader]
        for n in (*self.voters, new, new):
            self.replicate(leader, n)
        if self.disks[new].log != disk.log:
            return
        self.learner = 0
        disk.log.append(self._entry(disk.term, voters=(*self.voters, new)))
        self.match[leader][leader] = len(disk.log)
        for n in (*self.voters, new):
            if n in self.voters or self.rng.random() < 0.5:
                self.replicate(leader, n)
        self.voters, self.size, self.changing = (*self.voters, new), self.size + 1, True

    def damage(self, n: int, kind: str) -> None:
        """Damage a disk as a crash or a failing drive would."""
        disk = self.disks[n]
        affects_wal = kind in ("hole", "cut", "broken", "silent", "torn", "no log", "gone")
        if affects_wal:
            self.touch(n)
            if kind in ("silent", "torn"):
                self.forgetful.add(n)
                self.cut.add(n)
            else:
                self.damaged.add(n)
        if kind == "gone":
            disk.gone = True
        elif kind == "no log":
            disk.no_log = True
        elif kind == "no db":
            disk.no_db = True
        elif kind == "no snap":
            disk.no_snap = True
        elif kind == "bad db":
            disk.bad_db = True
        elif disk.log and kind == "hole":
            disk.holes.add(self.rng.randint(1, len(disk.log)))
        elif disk.log and kind in ("cut", "broken", "silent", "torn"):
            keep = len(disk.log) - self.rng.choice([1, 1, 2, 5]) if kind != "torn" else len(disk.log) - 1
            disk.log = disk.log[: max(keep, disk.begins)]
            disk.end = {"silent": "clean"}.get(kind, kind)
            disk.commit = min(disk.commit, len(disk.log))
            disk.holes = {hole for hole in disk.holes if hole <= len(disk.log)}
        self.history.append(f"m{n}: {kind}")

    # -- ground truth

    @property
    def majority_untouched(self) -> bool:
        """Whether a majority of the WALs are unchanged since the crash."""
        return sum(n not in self.touched for n in self.voters) >= self.majority

    def shows_the_fork(self, n: int) -> bool:
        """Return whether a disk has evidence that its member ran as a single-member cluster."""
        disk = self.disks[n]
        begins = next(
            (at for at, entry in enumerate(disk.log, 1) if entry.voters == (n,) and at > len(self.initial_members)), 0
        )
        if disk.served or disk.gone:
            return not disk.gone
        has_db = not disk.no_db and not disk.bad_db
        return (begins > 0 and (not disk.no_log or (has_db and disk.at >= begins))) or (
            has_db and disk.at > len(disk.log)
        )

    def refuted(self, cluster: int = CLUSTER) -> str:
        """Return why the WALs show that no majority still has some committed entry, or an empty string."""
        known = [
            disk.commit
            for n, disk in self.disks.items()
            if not disk.gone and not disk.no_log and n not in self.foreign and disk.cluster == cluster
        ]
        committed = max(known, default=0)
        short = [
            n
            for n in self.voters
            if not self.disks[n].gone
            and not self.disks[n].no_log
            and not self.disks[n].holes
            and self.disks[n].end == "clean"
            and (len(self.disks[n].log) < committed or (self.disks[n].restored and not self.restored_on))
            and (n not in self.damaged or n in self.forgetful)
            and n not in self.forced
            and self.disks[n].log
            and not (n in self.leftovers and len(self.leftovers[n].log) >= committed)
        ]
        if self.changing:
            return ""  # entries committed before a membership change had a different quorum
        complete = {  # one of two copies of a disk may be rolled back or unreadable
            disk.id or n
            for n, disk in self.disks.items()
            if n not in short and (disk.gone or disk.no_log or (disk.cluster == cluster and len(disk.log) >= committed))
        }
        if (
            not committed
            or self.size - len({self.disks[n].id or n for n in short} - complete) >= self.majority
            or self.majority_untouched
        ):
            return ""
        return f"entry {committed} is known to be committed, and {short} end before it"


MISTAKES: tuple[Callable[[SimulatedCluster], None], ...] = (
    SimulatedCluster.roll_back_disks,
    SimulatedCluster.force_new_cluster,
    SimulatedCluster.bootstrap_again,
    SimulatedCluster.false_quorum,
    SimulatedCluster.restored,
    SimulatedCluster.restore_one_and_wipe_others,
    SimulatedCluster.restore_one_member,
    SimulatedCluster.copy_restored_db,
    SimulatedCluster.wipe_and_rejoin,
    SimulatedCluster.copy_data_dir,
)
DAMAGE = ("no snap", "hole", "hole", "cut", "broken", "silent", "torn", "no log", "no db", "bad db", "gone")


def generate_cluster(seed: int, *, plain: bool = False) -> SimulatedCluster:
    """Generate the cluster for a seed, with its mistakes and damage. With ``plain``, it only suffers a power cut."""
    rng = Random(seed)
    life = SimulatedCluster(rng)
    life.bare = seed % 5 == 0  # copied data dirs, without any configuration
    life.elect(1, life.voters)
    life.write(1, 6)
    for n in (*life.voters, *life.voters):
        life.replicate(1, n)
    life.earlier.append({n: disk.copy() for n, disk in life.disks.items()})
    if life.size > 1 and rng.random() < 0.2:
        life.add()
    life.simulate(rng.randint(2, 8))
    if rng.random() < 0.2:
        life.remove()
    life.simulate(rng.randint(1, 8))
    if not life.removed and rng.random() < 0.1:
        life.remove(settled=False)
    elif life.learner and rng.random() < 0.3:
        life.promote()
    for disk in life.disks.values():
        if disk.at > len(disk.log):
            disk.apply(len(disk.log))
    life.at_outage = {n: disk.copy() for n, disk in life.disks.items()}
    if plain:
        return life
    mistakes = [rng.choice(MISTAKES) for _ in range(rng.choice([0, 1, 1, 1, 2]))]
    if SimulatedCluster.roll_back_disks in mistakes or SimulatedCluster.force_new_cluster in mistakes:
        mistakes = [mistake for mistake in mistakes if mistake is not SimulatedCluster.restored]
    if (
        SimulatedCluster.restored in mistakes and SimulatedCluster.bootstrap_again in mistakes
    ):  # only their revisions distinguish the two
        mistakes = [mistake for mistake in mistakes if mistake is not SimulatedCluster.bootstrap_again]
    for mistake in mistakes:
        life.history.append(mistake.__name__)
        mistake(life)
    for _ in range(rng.choice([0, 0, 1, 1, 2, 3])):
        remaining = [n for n in life.disks if n not in life.touched or rng.random() < 0.2]
        if remaining:
            life.damage(rng.choice(remaining), rng.choice(DAMAGE))
    return life
