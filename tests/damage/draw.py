"""Choose random clusters, pasts, damage and modes for the campaign."""

from collections.abc import Sequence
from pathlib import Path
from random import Random

from lab.tools import etcds
from requorum.features.rehearsal import damage
from tests.damage import backups, bits, cases, pasts, restores, scattering
from tests.damage.trial import CaseSpec, Mode

WAL_HOLES = ("last WAL flipped", "4 KiB of the log zeroed", "length zeroed", "last WAL halved", "all WAL gone")


def random_cluster(seed: str, root: Path, versions: tuple[str, ...]) -> cases.Killed:
    """Create and kill a cluster whose size, version and workload are determined by ``seed``.

    It is backed up three times during its load, and one in ten again after many entries without a write. Half begin
    with a restore that reuses the token. They also have backups from before that restore and from the abandoned
    timeline, one of them ahead of every disk.
    """
    rng = Random(seed)
    members = rng.choice([1] + [3] * 8 + [5])
    learner = members == 3 and rng.random() < 0.25
    replaced = members == 3 and not learner and rng.random() < 0.2
    # A case's cost grows with its WALs, so long loads and full 64 MB files are rare.
    wal_files = rng.choice([1] * 30 + [2, 3])
    writes = rng.randrange(300, 1200) if wal_files == 1 and rng.random() < 0.1 else rng.randrange(150, 300)
    etcd_dir = etcds.directory_for(rng.choice(versions))
    return cases.kill(
        root,
        etcd_dir,
        rng.randrange(1 << 30),
        members=members,
        writes=writes,
        snapshot_count=rng.choice([50, 100, 250, 10_000]),
        wal_files=wal_files,
        compact=rng.random() < 0.4,
        leaders=rng.choice([0, 0, 1, 2]) if members > 1 else 0,
        cut_off=members > 1 and not replaced and rng.random() < 0.35,
        learner=learner,
        replaced=replaced,
        restored=(restored := rng.random() < 0.5),
        bump=rng.choice([0, 0, 12345, 10**9]) if restored and restores.can_bump(etcd_dir) else 0,
        idle=rng.random() < 0.1,
        with_past=True,
    )


def meta_bit_cluster(seed: str, root: Path, versions: tuple[str, ...]) -> cases.Killed:
    """Create and kill the three-member cluster for ``--meta-bits``. Its dbs lag behind their WALs."""
    rng = Random(seed)
    return cases.kill(
        root,
        etcds.directory_for(rng.choice(versions)),
        rng.randrange(1 << 30),
        writes=400,
        compact=True,
        with_past=True,
    )


def random_damage(names: list[str], rng: Random) -> dict[str, tuple[str, ...]]:
    """Choose up to two kinds of damage for each member."""
    wal, db = [*damage.WAL, *bits.WAL], [*damage.DB, *bits.DB]
    by_member: dict[str, tuple[str, ...]] = {}
    for name in names:
        roll = rng.random()
        if roll < 0.15:
            continue
        if roll < 0.22:
            by_member[name] = ("disk gone",)
        elif roll < 0.55:
            by_member[name] = (rng.choice(wal),)
        elif roll < 0.85:
            by_member[name] = (rng.choice(db),)
        else:
            by_member[name] = (rng.choice(wal), rng.choice(db))
    return by_member


def _scattered_data(names: list[str], rng: Random) -> tuple[list[str], dict[str, tuple[str, ...]]]:
    """Choose pasts and damage after which the members' own dbs and WALs are rarely enough."""
    past = rng.choice(["", "", "", *scattering.ALL])
    chosen_pasts, roll = [past] if past else [], rng.random()
    if past in ("set aside", "torn dbs"):
        return chosen_pasts, {}
    if past == "old dbs":
        return chosen_pasts, {name: (rng.choice(WAL_HOLES),) for name in names if roll < 0.7}
    if not past and roll < 0.2:
        return [], dict.fromkeys(names, ("disk gone",))
    holes = {name: (rng.choice(WAL_HOLES),) for name in names if roll > 0.6 and rng.random() < 0.8}
    return chosen_pasts, {name: (*holes.get(name, ()), rng.choice([*damage.DB])) for name in names}


def random_case(
    names: list[str], rng: Random, only: tuple[str, ...] = (), meta_bit: int | None = None, saved: Sequence[str] = ()
) -> CaseSpec:
    """Choose a case's mode, pasts and damage, and some of the backups named in ``saved``.

    ``only`` restricts the choice of pasts. With ``meta_bit``, the case only flips that bit of a meta bucket.
    """
    weighted = {name: weight for name, (weight, _) in pasts.ALL.items() if not only or name in only}
    roll = rng.random()
    chosen_pasts: list[str] = []
    broken: dict[str, tuple[str, ...]] = {}
    if meta_bit is not None:
        return CaseSpec(
            mode="words", pasts=(), damage={names[meta_bit % len(names)]: (bits.META_BIT_NAME.format(meta_bit),)}
        )
    scattered = bool(saved) and not only and rng.random() < 0.4
    if scattered:
        chosen_pasts, broken = _scattered_data(names, rng)
    elif roll < 0.05 and not only:
        pass  # only a power failure
    elif roll < 0.25 and not only:
        broken = random_damage(names, rng)
    elif roll < 0.37 and not only:  # a single flipped bit on one member
        broken = {rng.choice(names): (rng.choice([*bits.ALL, *bits.DB]),)}
    else:
        chosen_pasts = rng.choices([*weighted], weights=[*weighted.values()], k=1 if rng.random() < 0.8 else 2)
        chosen_pasts = [*dict.fromkeys(chosen_pasts)]
        if rng.random() < 0.25:
            broken = {rng.choice(names): (rng.choice([*damage.WAL, *damage.DB, *bits.ALL]),)}
    roll = rng.random()
    mode: Mode = "full" if roll < 0.2 else "halfway" if roll < 0.25 else "words"
    if chosen_pasts and chosen_pasts[-1] in pasts.MAY_KEEP_RUNNING and not broken and rng.random() < 0.5:
        mode = "living"
    with_backups = saved and rng.random() < (0.9 if scattered else 0.25)
    kept = backups.random_set(saved, rng) if with_backups else backups.BackupSet()
    return CaseSpec(mode=mode, pasts=tuple(chosen_pasts), damage=broken, backups=kept)
