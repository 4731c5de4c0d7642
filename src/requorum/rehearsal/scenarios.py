"""The rehearsal scenarios, each with its damage, its recovery procedure and its expected result."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from requorum.rehearsal import damage, events, wreck
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.context import Stage


class Vacuous(Exception):
    """The setup did not produce the intended damage, so running the scenario would test nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A disaster to rehearse.

    - ``inflict``: damages the disks of the killed members, or raises :class:`Inconclusive`.
    - ``verdict``: the verdict that requorum must reach.
    - ``nothing_lost``: whether every acknowledged write must survive.
    - ``mode``: whether the recovery runs ``straight`` through, is ``killed`` and resumed, or is ``rolled back`` once.
    - ``snapshot``: whether to take a snapshot halfway through the load.
    - ``midway``, ``before_kill``: actions to run halfway through the load and just before the members are killed.
    - ``joining_later``: the number of extra members that are configured but not initially in the cluster.
    - ``loss_unprovable``: whether no WAL survives, so that requorum must warn that the loss is unproven.
    """

    name: str
    about: str
    wreck: Callable[[list[Member], Random], None]
    verdict: str
    nothing_lost: bool
    course: str = "straight"
    snapshot: bool = False
    least_members: int = 1
    event: Callable[[Stage], None] | None = None
    last: Callable[[Stage], None] | None = None
    later: int = 0
    blind: bool = False


def _nothing(members: list[Member], rng: Random) -> None:
    """Leave the disks undamaged."""


def _flip_below(members: list[Member], rng: Random) -> None:
    for member in members:
        disk = wreck.look(member)
        index = rng.randrange(disk.consistent_index // 2, disk.consistent_index - 10)
        if not wreck.flip_entry(member, index, rng):
            raise Vacuous(f"{member.name}: could not corrupt entry {index}")


def _flip_above(members: list[Member], rng: Random) -> None:
    for member in members:
        disk = wreck.look(member)
        if disk.last_index < disk.consistent_index + 2:
            raise Vacuous(f"{member.name}: the WAL has too few unapplied entries")
        index = rng.randrange(disk.consistent_index + 1, disk.last_index)
        if not wreck.flip_entry(member, index, rng):
            raise Vacuous(f"{member.name}: could not corrupt entry {index}")


def _one_left(members: list[Member], rng: Random) -> None:
    disks = {member.name: wreck.look(member) for member in members}
    survivor = max(members, key=lambda member: (disks[member.name].last_term, disks[member.name].last_index))
    for member in members:
        if member is not survivor:
            wreck.lose_disk(member)


def _all_lost(members: list[Member], rng: Random) -> None:
    for member in members:
        wreck.lose_disk(member)


def _each_differently(members: list[Member], rng: Random) -> None:
    """Damage the db of the member with the most up-to-date WAL, and the WALs of all other members."""
    disks = {member.name: wreck.look(member) for member in members}
    first, second, *rest = sorted(
        members, key=lambda member: (disks[member.name].last_term, disks[member.name].last_index), reverse=True
    )
    damage.leaf_zeroed(first.data_dir, rng)
    damage.tail_flipped(second.data_dir, rng)
    for member in rest:
        damage.last_wal_cut_in_a_record(member.data_dir, rng)


def _wals_gone(members: list[Member], rng: Random) -> None:
    for member in members:
        damage.wal_gone(member.data_dir, rng)


def _diverge_one(members: list[Member], rng: Random) -> None:
    """Change a value on the member with the least up-to-date WAL, so that the others can start without it."""
    disks = {member.name: wreck.look(member) for member in members}
    lowest = min(members, key=lambda member: (disks[member.name].last_term, disks[member.name].last_index))
    damage.value_flipped(lowest.data_dir, rng)


def _tails_flipped(members: list[Member], rng: Random) -> None:
    """Corrupt a different unapplied entry in each member's WAL."""
    corrupted: set[int] = set()
    for member in members:
        if member.data_dir.exists():
            corrupted.add(damage.tail_flipped(member.data_dir, rng, corrupted))


def _restart_leader(context: Stage) -> None:
    events.restart_leader(context.members, context.running, context.etcd_dir)


def _cut_leader_off(context: Stage) -> None:
    events.cut_leader_off(context.members, context.running)


def _add_member(context: Stage) -> None:
    events.add_member(context.members, context.members[-1])


def _dbs_torn(members: list[Member], rng: Random) -> None:
    for member, corrupt in zip(members, (damage.leaf_zeroed, damage.root_zeroed, damage.db_cut), strict=False):
        corrupt(member.data_dir, rng)


SCENARIOS = (
    Scenario(
        name="every-member-broken-differently",
        about="one member has a zeroed db page, one a flipped WAL bit, and one a truncated WAL",
        wreck=_each_differently,
        verdict="rebuild",
        nothing_lost=True,
        least_members=2,
    ),
    Scenario(
        name="power-cut",
        about="all members are killed at once, with no disk damage",
        wreck=_nothing,
        verdict="start as is",
        nothing_lost=True,
    ),
    Scenario(
        name="wal-corrupt-below",
        about="every WAL has a flipped bit in an entry that the db has applied",
        wreck=_flip_below,
        verdict="rebuild",
        nothing_lost=True,
    ),
    Scenario(
        name="wal-corrupt-above",
        about="every WAL has a flipped bit in an entry that the db has not applied",
        wreck=_flip_above,
        verdict="rebuild",
        nothing_lost=False,
    ),
    Scenario(
        name="db-torn",
        about="each db is damaged in a different place, but the WALs are complete",
        wreck=_dbs_torn,
        verdict="rebuild",
        nothing_lost=True,
    ),
    Scenario(
        name="wal-gone",
        about="all WALs are lost but the dbs remain, so etcd would start and silently drop writes",
        wreck=_wals_gone,
        verdict="rebuild",
        nothing_lost=False,
        blind=True,
    ),
    Scenario(
        name="diverged",
        about="one member's data differs from the rest, and etcd does not detect it",
        wreck=_diverge_one,
        verdict="start as is",
        nothing_lost=True,
        least_members=3,
    ),
    Scenario(
        name="mixed-terms",
        about="the leader changes and the new one is isolated, then a bit flips near the end of every WAL",
        wreck=_tails_flipped,
        verdict="rebuild",
        nothing_lost=True,
        least_members=3,
        event=_restart_leader,
        last=_cut_leader_off,
    ),
    Scenario(
        name="member-added-in-the-tail",
        about="a member is added just before the power cut, then a bit flips near the end of every WAL",
        wreck=_tails_flipped,
        verdict="rebuild",
        nothing_lost=True,
        least_members=3,
        last=_add_member,
        later=1,
    ),
    Scenario(
        name="one-disk-left",
        about="only the disk with the most up-to-date WAL survives",
        wreck=_one_left,
        verdict="rebuild",
        nothing_lost=True,
        least_members=2,
    ),
    Scenario(
        name="from-snapshot",
        about="all disks are lost, but a snapshot survives",
        wreck=_all_lost,
        verdict="rebuild",
        nothing_lost=False,
        snapshot=True,
    ),
    Scenario(
        name="tool-killed",
        about="requorum is killed during the recovery, and the run is resumed",
        wreck=_flip_below,
        verdict="rebuild",
        nothing_lost=True,
        course="killed",
    ),
    Scenario(
        name="rollback",
        about="a recovery is rolled back, then run again",
        wreck=_flip_below,
        verdict="rebuild",
        nothing_lost=True,
        course="rolled back",
    ),
)
DEFAULT = "every-member-broken-differently"


def named(name: str) -> list[Scenario]:
    """Return the scenario called ``name``, or else all scenarios whose names start with ``name`` and a hyphen."""
    exact = [scenario for scenario in SCENARIOS if scenario.name == name]
    return exact or [scenario for scenario in SCENARIOS if scenario.name.startswith(f"{name}-")]
