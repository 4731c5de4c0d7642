"""Generate clusters that are backed up, restored with the same token, and then damaged until they need a backup."""

from dataclasses import replace
from random import Random

from .history import Disk, SimulatedCluster, Snapshot


def generate_backed_up(seed: int, *, plain: bool = False) -> SimulatedCluster:
    """Generate the cluster for a seed, with its backups. With ``plain``, it only suffers a power cut."""
    rng = Random(f"backups {seed}")
    life = SimulatedCluster(rng)
    life.conditional, life.dates_lost = rng.random() < 0.5, rng.random() < 0.3
    life.backed_up, life.compacted = True, seed % 5 == 3
    blank = {n: disk.copy() for n, disk in life.disks.items()}
    _run_for_days(life, rng.randint(1, 3))
    for _ in range(rng.choice((0, 0, 1, 1, 1, 2))):
        _restore(life, blank, rng.choice(life.snapshots))
        _run_for_days(life, rng.randint(0, 3))
    _serve(life, rng.choice((0, 2, 9)))
    life.snapshots = [snapshot for snapshot in life.snapshots if rng.random() < 0.8]
    rng.shuffle(life.snapshots)
    if rng.random() < 0.7:
        _purge(life, *life.disks.values())
    if rng.random() < 0.15:
        life.seen_revision = 1 + len(life.acknowledged)
    if not plain:
        _destroy(life)
    return life


def _serve(life: SimulatedCluster, writes: int) -> Disk:
    """Commit writes on every member, and return a copy of the leader's disk."""
    life.simulate(life.rng.randint(0, 2))
    leader = life.leader()
    if not leader:
        leader = max(life.voters, key=lambda n: life.disks[n].last)
        assert life.elect(leader, life.voters)
    life.write(leader, writes)
    for n in (*life.voters, *life.voters):
        life.replicate(leader, n)
    for disk in life.disks.values():
        disk.apply(life.rng.randint(disk.at, disk.commit))
    return life.disks[leader].copy()


def _run_for_days(life: SimulatedCluster, days: int) -> None:
    """Write, and save a snapshot or a copy of a data dir each day."""
    for _ in range(days):
        disk, day = _serve(life, life.rng.choice((1, 5, 8, 14))), len(life.snapshots) + 1
        with_wal = life.rng.random() < 0.25
        if not with_wal:
            disk.apply(disk.commit)
        elif life.rng.random() < 0.7:
            _purge(life, disk)
        life.snapshots.append(Snapshot(f"/backup/{day}.db", disk, day=day, with_wal=with_wal))


def _restore(life: SimulatedCluster, blank: dict[int, Disk], snapshot: Snapshot) -> None:
    """Restore every member with the same token and no bump. The operator gives up the later writes."""
    life.history.append(f"restored {snapshot.path} after day {len(life.snapshots)}")
    data = snapshot.disk.data
    life.disks = {
        n: replace(disk.copy(), base=data, data=data, restored=True, begins=life.size) for n, disk in blank.items()
    }
    life.acknowledged = {entry.number for entry in data}
    life.leads, life.match, life.earlier = {}, {}, []
    life.restored_on = len(life.snapshots)


def _purge(life: SimulatedCluster, *disks: Disk) -> None:
    """Delete the oldest entries of WALs, as etcd does once the db has them."""
    index = life.rng.randint(life.size, max(disk.at for disk in disks))
    for disk in disks:
        disk.purged = min(index, disk.at, len(disk.log) - 1)


def _destroy(life: SimulatedCluster) -> None:
    """Damage every member."""
    rng = life.rng
    life.at_outage = {n: disk.copy() for n, disk in life.disks.items()}
    kind = rng.choice(("dbs", "dbs", "dbs and entry", "entry", "disks", "mixed", "dbs and tails"))
    life.history.append(f"lost {kind}")
    hole = rng.randint(max(disk.purged for disk in life.disks.values()) + 1, len(life.disks[1].log))
    for n, disk in life.disks.items():
        if kind.startswith("dbs"):
            life.damage(n, rng.choice(("no db", "bad db")))
        if kind.endswith("entry"):
            life.damage(n, "hole")
            disk.holes = {hole}
        elif kind.endswith("tails") and len(disk.log) > disk.purged + 5:
            life.damage(n, "cut")
        elif kind in ("disks", "mixed"):
            life.damage(n, "gone" if kind == "disks" else rng.choice(("gone", "no db", "no log")))
