"""The rehearsal scenarios, each with its earlier events, its damage, its recovery procedure and its expected result."""

import signal
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from subprocess import Popen

from requorum.base.runtime.polling import attempts
from requorum.etcd import output
from requorum.features.rehearsal import cluster, damage, wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.context import RehearsalContext
from requorum.features.rehearsal.gateway import Gateway, RequestFailed

TIMEOUT_SECONDS = 30.0


class Inconclusive(Exception):
    """The setup did not produce the intended damage, so running the scenario would test nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A disaster to rehearse.

    - ``inflict``: damages the disks of the killed members, or raises :class:`Inconclusive`.
    - ``verdict``: the verdict that requorum must reach.
    - ``nothing_lost``: whether every acknowledged write must survive.
    - ``mode``: whether the recovery runs ``straight`` through, is ``killed`` and resumed, or is ``rolled back`` once.
    - ``snapshot``: whether to take a snapshot halfway through the load.
    - ``backup``: whether to run ``backup create`` halfway through the load, and ``restore latest`` to recover.
    - ``archive``: whether to run ``backup archive`` halfway through the load and near its end, with a new key.
    - ``midway``: an action to run halfway through the load.
    - ``before_kill``: an action to run just before the members are killed.
    - ``joining_later``: the number of extra members that are configured but not initially in the cluster.
    - ``loss_unprovable``: whether all WALs are destroyed, so requorum must warn that it may underestimate the loss.
    """

    name: str
    description: str
    inflict: Callable[[list[Member], Random], None]
    verdict: str
    nothing_lost: bool
    mode: str = "straight"
    snapshot: bool = False
    backup: bool = False
    archive: bool = False
    min_members: int = 1
    midway: Callable[[RehearsalContext], None] | None = None
    before_kill: Callable[[RehearsalContext], None] | None = None
    joining_later: int = 0
    loss_unprovable: bool = False


def _no_damage(members: list[Member], rng: Random) -> None:
    """Leave the disks undamaged."""


def _corrupt_applied_entry(members: list[Member], rng: Random) -> None:
    for member in members:
        disk = wreck.read_position(member)
        index = rng.randrange(disk.consistent_index // 2, disk.consistent_index - 10)
        if not wreck.flip_entry(member, index, rng):
            raise Inconclusive(f"{member.name}: could not corrupt entry {index}")


def _corrupt_unapplied_entry(members: list[Member], rng: Random) -> None:
    for member in members:
        disk = wreck.read_position(member)
        if disk.last_index < disk.consistent_index + 2:
            raise Inconclusive(f"{member.name}: the WAL has too few unapplied entries for this scenario")
        index = rng.randrange(disk.consistent_index + 1, disk.last_index)
        if not wreck.flip_entry(member, index, rng):
            raise Inconclusive(f"{member.name}: could not corrupt entry {index}")


def _keep_one_disk(members: list[Member], rng: Random) -> None:
    disks = {member.name: wreck.read_position(member) for member in members}
    survivor = max(members, key=lambda member: (disks[member.name].last_term, disks[member.name].last_index))
    for member in members:
        if member is not survivor:
            wreck.lose_disk(member)


def _lose_all_disks(members: list[Member], rng: Random) -> None:
    for member in members:
        wreck.lose_disk(member)


def _damage_each_differently(members: list[Member], rng: Random) -> None:
    """Damage the db of the member with the most up-to-date WAL, and the WALs of all other members."""
    disks = {member.name: wreck.read_position(member) for member in members}
    first, second, *rest = sorted(
        members, key=lambda member: (disks[member.name].last_term, disks[member.name].last_index), reverse=True
    )
    damage.leaf_zeroed(first.data_dir, rng)
    damage.tail_flipped(second.data_dir, rng)
    for member in rest:
        damage.last_wal_cut_in_a_record(member.data_dir, rng)


def _delete_wals(members: list[Member], rng: Random) -> None:
    for member in members:
        damage.wal_gone(member.data_dir, rng)


def _diverge_one(members: list[Member], rng: Random) -> None:
    """Corrupt a db value on the member with the least up-to-date WAL. The other members can start without that member."""
    disks = {member.name: wreck.read_position(member) for member in members}
    lowest = min(members, key=lambda member: (disks[member.name].last_term, disks[member.name].last_index))
    damage.value_flipped(lowest.data_dir, rng)


def _corrupt_wal_tails(members: list[Member], rng: Random) -> None:
    """Corrupt a different unapplied entry in each member's WAL."""
    corrupted: set[int] = set()
    for member in members:
        if member.data_dir.exists():
            corrupted.add(damage.tail_flipped(member.data_dir, rng, corrupted))


def _restart_leader(context: RehearsalContext) -> None:
    restart_leader(context.members, context.running, context.etcd_dir)


def _isolate_leader(context: RehearsalContext) -> None:
    isolate_leader(context.members, context.running)


def _add_member(context: RehearsalContext) -> None:
    add_member(context.members, context.members[-1])


def _corrupt_dbs(members: list[Member], rng: Random) -> None:
    for member, corrupt in zip(members, (damage.leaf_zeroed, damage.root_zeroed, damage.db_cut), strict=False):
        corrupt(member.data_dir, rng)


SCENARIOS = (
    Scenario(
        name="every-member-broken-differently",
        description="one member has a zeroed db page, another has a flipped bit in its WAL, and a third has a "
        "truncated WAL",
        inflict=_damage_each_differently,
        verdict="rebuild",
        nothing_lost=True,
        min_members=2,
    ),
    Scenario(
        name="power-cut",
        description="all members are killed at once, with no disk damage",
        inflict=_no_damage,
        verdict="start as is",
        nothing_lost=True,
    ),
    Scenario(
        name="wal-corrupt-below",
        description="every WAL has a flipped bit in an entry that the db has applied",
        inflict=_corrupt_applied_entry,
        verdict="rebuild",
        nothing_lost=True,
    ),
    Scenario(
        name="wal-corrupt-above",
        description="every WAL has a flipped bit in an entry that the db has not applied",
        inflict=_corrupt_unapplied_entry,
        verdict="rebuild",
        nothing_lost=False,
    ),
    Scenario(
        name="db-torn",
        description="each db is damaged in a different place, but the WALs are complete",
        inflict=_corrupt_dbs,
        verdict="rebuild",
        nothing_lost=True,
    ),
    Scenario(
        name="wal-gone",
        description="all WALs are lost but the dbs remain, so etcd would start and silently drop writes",
        inflict=_delete_wals,
        verdict="rebuild",
        nothing_lost=False,
        loss_unprovable=True,
    ),
    Scenario(
        name="diverged",
        description="one member's data differs from the rest, and etcd does not detect it",
        inflict=_diverge_one,
        verdict="start as is",
        nothing_lost=True,
        min_members=3,
    ),
    Scenario(
        name="mixed-terms",
        description="a new leader is elected and then isolated; later, a bit flips near the end of every WAL",
        inflict=_corrupt_wal_tails,
        verdict="rebuild",
        nothing_lost=True,
        min_members=3,
        midway=_restart_leader,
        before_kill=_isolate_leader,
    ),
    Scenario(
        name="member-added-in-the-tail",
        description="a member is added just before the power cut, then a bit flips near the end of every WAL",
        inflict=_corrupt_wal_tails,
        verdict="rebuild",
        nothing_lost=True,
        min_members=3,
        before_kill=_add_member,
        joining_later=1,
    ),
    Scenario(
        name="one-disk-left",
        description="only the disk with the most up-to-date WAL survives",
        inflict=_keep_one_disk,
        verdict="rebuild",
        nothing_lost=True,
        min_members=2,
    ),
    Scenario(
        name="from-snapshot",
        description="all disks are lost, but a snapshot survives",
        inflict=_lose_all_disks,
        verdict="rebuild",
        nothing_lost=False,
        snapshot=True,
    ),
    Scenario(
        name="backup-restore",
        description="a backup is taken, all disks are lost, and the latest backup is restored",
        inflict=_lose_all_disks,
        verdict="rebuild",
        nothing_lost=False,
        backup=True,
    ),
    Scenario(
        name="wal-archive",
        description="the WAL is archived, all disks are lost, and the cluster is recovered from the archive",
        inflict=_lose_all_disks,
        verdict="rebuild",
        nothing_lost=False,
        archive=True,
    ),
    Scenario(
        name="tool-killed",
        description="requorum is killed during the recovery, and the run is resumed",
        inflict=_corrupt_applied_entry,
        verdict="rebuild",
        nothing_lost=True,
        mode="killed",
    ),
    Scenario(
        name="rollback",
        description="a recovery is rolled back, then run again",
        inflict=_corrupt_applied_entry,
        verdict="rebuild",
        nothing_lost=True,
        mode="rolled back",
    ),
)
DEFAULT = "every-member-broken-differently"


def find_scenarios(name: str) -> list[Scenario]:
    """Return the scenario called ``name``, or else all scenarios whose names start with ``name`` and a hyphen."""
    exact = [scenario for scenario in SCENARIOS if scenario.name == name]
    return exact or [scenario for scenario in SCENARIOS if scenario.name.startswith(f"{name}-")]


def wait_for_leader(members: Sequence[Member]) -> int:
    """Wait for a leader and return its position in ``members``. Raises TimeoutError if none is elected in time."""
    for _ in attempts(TIMEOUT_SECONDS, 0.05):
        for position, member in enumerate(members):
            gateway = Gateway(member.client_url, timeout=1)
            try:
                status = gateway.call("/v3/maintenance/status", {})
            except RequestFailed:
                continue
            finally:
                gateway.close()
            if status.get("leader") and status["leader"] == status["header"]["member_id"]:
                return position
    raise TimeoutError("timed out waiting for a leader")


def restart_leader(members: Sequence[Member], running: "list[Popen[bytes]]", etcd_dir: Path) -> None:
    """Kill the leader, wait for a new one to be elected, then restart the killed member."""
    leader_position = wait_for_leader(members)
    cluster.kill_at_once([running[leader_position]])
    wait_for_leader([member for member in members if member is not members[leader_position]])
    (running[leader_position],) = cluster.start([members[leader_position]], etcd_dir)


def isolate_leader(members: Sequence[Member], running: "list[Popen[bytes]]", seconds: float = 0.4) -> int:
    """Isolate and kill the leader, and return its position in ``members``.

    The followers are paused for ``seconds``, so the leader appends entries that it cannot commit. Its WAL then ends
    with entries that conflict with those of the next leader.
    """
    leader_position = wait_for_leader(members)
    followers = [process for position, process in enumerate(running) if position != leader_position]
    for process in followers:
        process.send_signal(signal.SIGSTOP)
    time.sleep(seconds)
    cluster.kill_at_once([running[leader_position]])
    for process in followers:
        process.send_signal(signal.SIGCONT)
    wait_for_leader([member for position, member in enumerate(members) if position != leader_position])
    return leader_position


def add_member(members: Sequence[Member], new: Member, *, learner: bool = False) -> None:
    """Add a member to the cluster without starting it.

    The request is retried, because etcd rejects it until all members have been connected for 5 seconds.
    """
    for _ in attempts(TIMEOUT_SECONDS, 0.2):
        gateway = Gateway(members[0].client_url, timeout=TIMEOUT_SECONDS)
        try:
            gateway.call("/v3/cluster/member/add", {"peerURLs": [new.peer_url], "isLearner": learner})
        except RequestFailed as err:
            if output.UNHEALTHY_CLUSTER not in str(err):
                raise
            failure = err
        else:
            return
        finally:
            gateway.close()
    raise failure
