"""Choose the inputs of a case, and damage copies of them."""

import functools
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random

from tests.damage import rawdisk
from tests.features.salvage.campaign import contents
from tests.features.salvage.campaign.stores import DB, WAL, Store

SECTOR = 512
PAGE_FAULTS = ("zeroed", "noise", "sector zeroed", "torn", "header bit", "bit", "misdirected", "lost write", "extent")
FILE_FAULTS = ("truncated", "both metas", "scattered")
_read_original = functools.lru_cache(maxsize=16)(rawdisk.read_trimmed)


@dataclass
class Scene:
    """The inputs of one salvage. ``db`` is a damaged copy of ``original``."""

    original: Path
    db: Path
    damage: list[str] = field(default_factory=list)
    others: list[Path] = field(default_factory=list)
    wals: list[Path] = field(default_factory=list)
    company: list[str] = field(default_factory=list)
    with_tail: bool = False
    """Whether to apply the WAL's last entries, as the command does, or to build a base, as a recovery does."""
    any_base: bool = False
    """Whether salvage chooses the base among all dbs, as the command does."""
    originals: dict[Path, Path] = field(default_factory=dict)
    """The file that each of ``others`` is a copy of."""

    def based_on(self, base: Path) -> "Scene":
        """Return the same inputs with ``base`` as the db."""
        others = [path for path in (self.db, *self.others) if path != base]
        originals = {**self.originals, self.db: self.original}
        return replace(self, original=originals[base], db=base, others=others, originals=originals)


def draw(store: Store, rng: Random, work: Path, *, undamaged: bool = False) -> Scene:
    member = rng.choice(store.members)
    is_backup = rng.random() < (0.4 if undamaged else 0.12)
    original = rng.choice(store.backups) if is_backup else member / DB
    scene = Scene(original, _copy(original, work / ("snapshot.db" if is_backup else f"primary/{DB}")))
    scene.damage = [] if undamaged else damage(scene.db, rng, store.earlier.get(original))
    if rng.random() < 0.4:
        return scene
    if not is_backup and rng.random() < 0.55:
        scene.wals.append(work / "primary" / WAL)
        files = [_copy(path, scene.wals[0] / path.name) for path in rawdisk.wal_files(member)]
        scene.company.append("damaged WAL" if rng.random() < 0.25 else "WAL")
        if "damaged WAL" in scene.company:
            with files[-1].open("r+b") as file:
                file.seek(rng.randrange(len(rawdisk.read_trimmed(files[-1])) // SECTOR) * SECTOR)
                file.write(bytes(SECTOR))
    for number, other in enumerate(store.members):
        if other != member and rng.random() < 0.3:
            scene.others.append(_copy(other / DB, work / f"other-{number}" / DB))
            scene.originals[scene.others[-1]] = other / DB
            scene.company.append("damaged member")
            damage(scene.others[-1], rng, store.earlier.get(other / DB))
    for name, backup, chance in (("backup", rng.choice(store.backups), 0.4), ("abandoned", store.abandoned, 0.6)):
        if backup and rng.random() < chance:
            scene.others.append(_copy(backup, work / f"{name}.db"))
            scene.originals[scene.others[-1]] = backup
            scene.company.append(name)
    rng.shuffle(scene.others)
    return scene


def _copy(source: Path, target: Path) -> Path:
    target.parent.mkdir(parents=True, exist_ok=True)
    with target.open("wb") as file:
        file.write(_read_original(source))
        # Reading all of a WAL's preallocated zeros would take most of a case's time.
        file.truncate((file.tell() // 4096 + 16) * 4096 if source.suffix == ".wal" else source.stat().st_size)
    return target


def damage(path: Path, rng: Random, earlier: Path | None) -> list[str]:
    """Apply one to three faults that each change the db, and return them as ``FAULT: ROLE: PAGE``."""
    db = rawdisk.open_db(path)
    roles, raw, done = contents.layout(db), bytearray(db.raw), []
    old = earlier.read_bytes() if earlier else b""
    count = rng.choice([1, 1, 1, 2, 3])
    while len(done) < count:
        fault = rng.choice(PAGE_FAULTS + FILE_FAULTS)
        role = "any page" if fault in FILE_FAULTS else rng.choice([*roles, "leaf", "leaf"])
        page, before = rng.choice(roles.get(role, [db.root])), bytes(raw)
        start = page * db.size
        if fault == "truncated":
            del raw[start + rng.choice([0, rng.randrange(db.size)]) :]
            count = len(done) + 1
        elif fault == "both metas":
            raw[: 2 * db.size] = rng.choice([bytes, rng.randbytes])(2 * db.size)
        elif fault == "scattered":
            for lost in rng.sample(roles[role], len(roles[role]) // 8):
                raw[lost * db.size : (lost + 1) * db.size] = bytes(db.size)
        else:
            other = rng.choice(roles["any page"]) * db.size
            offset, data = _overwrite(
                fault, rng, *(x[at : at + db.size] for x, at in ((before, start), (before, other), (old, start)))
            )
            data = data[: len(raw) - start - offset]
            raw[start + offset : start + offset + len(data)] = data
        if raw != before:
            done.append(f"{fault}: {role}: {page}")
    path.write_bytes(raw)
    return done


def _overwrite(fault: str, rng: Random, page: bytes, other: bytes, old: bytes) -> tuple[int, bytes]:
    """Return an offset in a page, and the bytes that a fault puts there."""
    at = rng.randrange(80 if fault == "header bit" else len(page.rstrip(b"\0")) or 1)
    sector = at - at % SECTOR
    flipped = at, bytes([page[at] ^ 1 << rng.randrange(8)])
    return {
        "zeroed": (0, bytes(len(page))),
        "noise": (0, rng.randbytes(len(page))),
        "sector zeroed": (sector, bytes(SECTOR)),
        "torn": (sector, old.ljust(len(page), b"\0")[sector:]),
        "header bit": flipped,
        "bit": flipped,
        "misdirected": (0, other),
        "lost write": (0, old),
        "extent": (0, bytes(len(page) * rng.randint(2, 8))),
    }[fault]
