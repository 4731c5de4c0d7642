"""Choose the cases of the field campaign."""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from random import Random

from lab.field import draw
from lab.field.installers import LAYOUTS
from lab.field.layout import Layout

from . import outage


@dataclass(frozen=True, kw_only=True)
class Case:
    """A layout and what happens to it.

    - ``installer``: the name of the layout, unless it is random.
    - ``old``: whether the cluster has taken raft snapshots and was compacted.
    - ``backup``: whether ``backup create`` runs on the healthy cluster.
    - ``reinstall``: whether the later change of a setting comes from the installer instead of an edit.
    """

    seed: int
    layout: Layout
    installer: str = ""
    damage: str = "holes"
    old: bool = False
    backup: bool = False
    reinstall: bool = False

    @property
    def replay(self) -> str:
        """The options that repeat this case."""
        layout = f"--layout {self.installer} " if self.installer else ""
        return f"{layout}--seed {self.seed} --cases 1 --etcd {self.layout.version} --damage {self.damage}"

    @property
    def traits(self) -> list[str]:
        """The case's traits as NAME=VALUE."""
        layout = self.layout
        values = {name: value for name, value in asdict(layout).items() if name in (*draw.TRAITS, "version")}
        values |= {"plane": layout.plane and layout.plane.kind, "backups": layout.backups and layout.backups.job}
        values |= {"file_mode": f"{layout.file_mode:o}", "damage": self.damage, "old": self.old}
        return [f"{name}={value}" for name, value in values.items()]


def random_case(seed: int, versions: Sequence[str] = ()) -> Case:
    """Return the case of a seed."""
    rng, layout = Random(seed), draw.random_layout(seed, versions)
    old = rng.random() < 0.3
    return Case(
        seed=seed,
        layout=replace(layout, extra=(("snapshot-count", "70"),)) if old else layout,
        damage=rng.choice(["holes", *outage.possible_kinds(layout)]),
        old=old,
        backup=rng.random() < 0.25,
        reinstall=rng.random() < 0.5,
    )


def installer_case(name: str, seed: int = 0, versions: Sequence[str] = ()) -> Case:
    """Return the case of a named layout."""
    layout = replace(LAYOUTS[name], version=Random(seed).choice(versions)) if versions else LAYOUTS[name]
    return Case(seed=seed, layout=layout, installer=name, backup=True, reinstall=seed % 2 == 1)


def select(first: int, count: int, installers: Sequence[str], versions: Sequence[str], damage: str) -> Iterator[Case]:
    """Return ``count`` cases from the seed ``first`` on. Without a count, each installer has one, or there is no end.

    With ``damage``, the layouts that cannot survive it are left out.
    """

    def survives(layout):
        return not damage or damage in outage.possible_kinds(layout)

    seeds = itertools.count(first)
    if installers:
        names = [name for name in (LAYOUTS if "all" in installers else installers) if survives(LAYOUTS[name])]
        cases = (installer_case(name, next(seeds), versions) for name in (itertools.cycle(names) if count else names))
    else:
        cases = (case for seed in seeds if survives((case := random_case(seed, versions)).layout))
    return itertools.islice((replace(case, damage=damage or case.damage) for case in cases), count or None)
