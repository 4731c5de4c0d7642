"""Generate what a survey finds besides the data dirs: snapshots, leftovers, running members and a seen revision.

A separate random generator is used, so that these choices do not change the history that a seed produces.
"""

from dataclasses import replace
from random import Random

from .history import CLUSTER, Disk, SimulatedCluster, Snapshot, generate_cluster


def generate_scenario(seed: int) -> SimulatedCluster:
    """Generate the cluster for a seed, with everything that a survey finds besides its data dirs."""
    life = generate_cluster(seed, plain=seed % 4 == 3)
    life.rng = rng = Random(f"surroundings {seed}")
    if not life.history and rng.random() < 0.7:
        rng.choice(
            (
                *[_rolled_back_far] * 4,
                _skipped_entry,
                _altered_db,
                _only_a_removed_db,
                *[_forced_without_db, _one_restored] * 2,
            )
        )(life)
    elif rng.random() < 0.06:
        _data_dirs_gone(life)
    if rng.random() < 0.2:
        _leftovers(life)
    for number in range(rng.choice((0, 0, 0, 0, 0, 1, 1, 2))):
        _snapshot(life, f"/backup/{number}.db", rng.choice(_moments(life)))
    if rng.random() < 0.15:
        life.seen_revision = 1 + len(_committed(rng.choice(_moments(life))).data)
    if not life.bare and rng.random() < (0.7 if life.likely_restarted else 0.35):
        _start(life)
    return life


def _moments(life: SimulatedCluster) -> list[dict[int, Disk]]:
    """Return the times that a backup or a seen revision may be from; the last one before the outage is the likeliest."""
    return [*life.earlier, *[life.at_outage] * 3]


def _committed(moment: dict[int, Disk]) -> Disk:
    """Return the state that clients could see at a moment."""
    disk = max(moment.values(), key=lambda candidate: candidate.commit).copy()
    disk.apply(disk.commit)
    return disk


def _snapshot(life: SimulatedCluster, path: str, moment: dict[int, Disk]) -> None:
    bad_checksum = life.rng.random() < 0.15
    life.snapshots.append(Snapshot(path, _committed(moment), found=life.rng.random() < 0.3, bad_checksum=bad_checksum))


def _rolled_back_far(life: SimulatedCluster) -> None:
    """Write for a long time, then restore all disks, or all but one, from images taken before that."""
    leader = life.leader()
    if not leader:
        return
    life.history.append("rolled back far")
    life.likely_restarted = True
    images = {n: disk.copy() for n, disk in life.disks.items()}
    life.write(leader, 30)
    for n in (*life.voters, *life.voters):
        life.replicate(leader, n)
    life.disks[leader].apply(life.disks[leader].commit)
    life.at_outage = {n: disk.copy() for n, disk in life.disks.items()}
    spared = leader if life.rng.random() < 0.5 else 0
    for n in life.voters:
        if n != spared:
            life.disks[n] = images[n]
            life.touch(n)
            life.forgetful.add(n)
    if not spared and life.rng.random() < 0.5:
        _snapshot(life, "/backup/latest.db", life.at_outage)
    elif not spared:
        life.seen_revision = 1 + len(_committed(life.at_outage).data)
    elif life.rng.random() < 0.7:
        life.damage(spared, "no log")
        others = [n for n in life.voters if n != spared]
        life.leads, life.match = {}, {}
        if life.rng.random() < 0.4:
            life.damage(spared, "bad db")
        elif others:  # they continue until the spared disk seems to lag
            life.likely_restarted = False
            for n in _elect(life, max(others, key=lambda n: life.disks[n].last), others, 45):
                life.disks[n].apply(life.disks[n].commit)


def _forced_without_db(life: SimulatedCluster) -> None:
    """Force one member to be a cluster of its own and damage its files, while the others elect a leader and stay idle."""
    leader = life.leader()
    if not leader or life.size < 3:
        return
    life.history.append("forced without a db")
    for n in (*life.voters, *life.voters):
        life.replicate(leader, n)
    life.force_new_cluster()
    others = life.untouched_voters()
    life.leads, life.match = {}, {}
    _elect(life, max(others, key=lambda n: life.disks[n].last), others, 0)
    for n in life.forced:
        life.damage(n, "no db")
    for n, disk in life.disks.items():  # no timeline can be replayed from its first entry
        if len(disk.log) > len(life.initial_members):
            disk.holes.add(len(life.initial_members) + 1)
            life.touch(n)
            life.damaged.add(n)


def _only_a_removed_db(life: SimulatedCluster) -> None:
    """Remove a member, then damage the db and the first write of every other member."""
    if not life.removed:
        life.remove()
    for n in life.disks if life.removed else ():
        if n != life.removed:
            life.damage(n, "bad db")
            life.damage(n, "hole")
            life.disks[n].holes = {len(life.initial_members) + 1} if life.disks[n].log else set()


def _one_restored(life: SimulatedCluster) -> None:
    """Restore members by hand, in a cluster that is likely to be started again."""
    life.history.append("restored")
    life.likely_restarted = True
    life.restored()


def _skipped_entry(life: SimulatedCluster) -> None:
    """Make one member's db lack a write that it counts as applied, as etcd 3.5.0 to 3.5.2 can."""
    n = life.pick_voter()
    if life.size > 1 and len(life.disks[n].data) > 1:
        life.history.append(f"m{n}: skipped an entry")
        life.skipped = n
        life.likely_restarted = True
        if life.size == 3 and life.rng.random() < 0.5:
            life.damage(life.rng.choice([other for other in life.voters if other != n]), "gone")
        life.disks[n].skipped = life.disks[n].data[0]
        life.disks[n].apply(life.disks[n].at)


def _altered_db(life: SimulatedCluster) -> None:
    """Flip a byte in the most up-to-date db, and usually damage every WAL at the last write that this db has applied."""
    n = max(life.voters, key=lambda number: life.disks[number].commit)
    disk = life.disks[n]
    disk.apply(disk.commit)
    life.history.append(f"m{n}: altered db")
    life.altered = n
    hole = max((index for index, entry in enumerate(disk.log[: disk.at], 1) if entry.writes), default=0)
    for other in life.voters if hole and life.rng.random() < 0.7 else ():
        if len(life.disks[other].log) >= hole:
            life.disks[other].holes.add(hole)
            life.touch(other)
            life.damaged.add(other)


def _data_dirs_gone(life: SimulatedCluster) -> None:
    """Leave no readable data dir: all are lost, moved, set aside by an unfinished run, or unreadable."""
    cause = life.rng.choice(("lost", "moved", "denied", "set aside", "leftovers denied"))
    life.history.append(f"data dirs {cause}")
    for n, disk in life.disks.items():
        if cause == "moved" and _can_start(disk) and not disk.foreign_db:
            life.leftovers[n] = disk.copy()
        life.damage(n, "gone")
    life.hidden = "" if cause in ("lost", "moved") else cause
    if cause == "set aside" and life.rng.random() < 0.6:  # the run was interrupted before it moved one damaged db
        life.disks[1] = replace(life.disks[1], gone=False, no_db=False, no_log=True, bad_db=True)


def _can_start(disk: Disk) -> bool:
    """Return whether etcd could start on a disk."""
    damaged = disk.gone or disk.no_db or disk.no_log or disk.bad_db or disk.no_snap or disk.holes
    return not damaged and disk.end == "clean" and 0 < len(disk.log) >= disk.at


def _leftovers(life: SimulatedCluster) -> None:
    """Keep an earlier data dir next to some members: the one from before the outage, or an older copy."""
    for n in life.disks:
        moment = life.at_outage if n in life.touched else life.rng.choice(life.earlier)
        if n in moment and n not in life.leftovers and moment[n].log and life.rng.random() < 0.6:
            life.leftovers[n] = moment[n].copy()


def _start(life: SimulatedCluster) -> None:
    """Start some of the members that can start, and let those that find a leader serve."""
    rng = life.rng
    startable = [n for n, disk in life.disks.items() if _can_start(disk) and rng.random() < 0.85]
    alone = [n for n in startable if life.disks[n].voters == (life.disks[n].id or n,) and life.size > 1]
    members = [
        n
        for n in startable
        if n in life.voters
        and (life.disks[n].cluster, life.disks[n].id, life.disks[n].voters) == (CLUSTER, 0, life.voters)
    ]
    life.leads, life.match = {}, {}
    life.running.update({n: n for n in alone})
    leader = max(members, key=lambda n: life.disks[n].last, default=0)
    if leader and not life.forced & set(alone):
        life.running.update(dict.fromkeys(_elect(life, leader, members, rng.choice((0, 0, 2, 25))), leader))
    for disk in (life.disks[n] for n in life.running):
        if disk.foreign_db:  # etcd replays the WAL onto whatever db it finds
            disk.base = disk.data
        disk.apply(max(disk.commit, disk.at))
    if len(life.running) > 1 and rng.random() < 0.12:  # only one running member's host is reachable
        life.silent = set(rng.sample(sorted(life.running), len(life.running) - 1))
    elif len(life.running) > 1 and (empty := [n for n, disk in life.disks.items() if disk.gone]) and rng.random() < 0.5:
        life.shared = (rng.choice(sorted(life.running)), empty[0])


def _elect(life: SimulatedCluster, leader: int, members: list[int], writes: int) -> list[int]:
    """Hold an election, write, and return the members that follow ``leader``. Without a quorum, undo it all."""
    before = {n: life.disks[n].copy() for n in members}, {*life.acknowledged}
    if life.elect(leader, members):
        life.write(leader, writes)
        for n in (*members, *members):
            life.replicate(leader, n)
        following = [n for n in members if life.disks[n].log == life.disks[leader].log]
        if len(following) >= life.majority:
            return following
    life.disks.update(before[0])
    life.acknowledged = before[1]
    return []
