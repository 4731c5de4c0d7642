"""Choose a case's backups, and put them where an operator would keep them."""

import gzip
import os
import shutil
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Literal

from tests.damage.stage import PlacedBackup, Stage

DAMAGE = ("cut", "value flipped", "metas zeroed")

Place = Literal["given", "in a data dir", "next to a data dir"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """One backup of a case. ``name`` is a key of ``Killed.backups``."""

    name: str
    place: Place = "given"
    damage: str = ""
    gzipped: bool = False

    @property
    def traits(self) -> list[str]:
        """The labels that describe this backup."""
        return [trait for trait in (self.name, self.place, self.damage, "gzip" if self.gzipped else "") if trait]


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSet:
    """The backups of a case, in the order in which they are copied and passed."""

    files: tuple[Backup, ...] = ()
    dates_lost: bool = False
    dated_names: bool = False
    as_directory: bool = False

    @property
    def traits(self) -> list[str]:
        """The labels that describe the whole set."""
        flags = {"dates lost": self.dates_lost, "dated names": self.dated_names, "as a directory": self.as_directory}
        return [label for label, is_set in flags.items() if is_set]


def random_set(names: Sequence[str], rng: Random) -> BackupSet:
    """Choose up to four of the named backups."""
    files = []
    for name in rng.sample(names, min(rng.choice([1, 1, 2, 3, 4]), len(names))):
        place: Place = "given" if rng.random() < 0.75 else rng.choice(["in a data dir", "next to a data dir"])
        damage = rng.choice(DAMAGE) if rng.random() < 0.15 else ""
        gzipped = rng.random() < 0.25 and place == "given"
        files.append(Backup(name=name, place=place, damage=damage, gzipped=gzipped))
    return BackupSet(
        files=tuple(files),
        dates_lost=rng.random() < 0.25,
        dated_names=rng.random() < 0.5,
        as_directory=rng.random() < 0.35,
    )


def place_all(stage: Stage, wanted: BackupSet) -> None:
    """Copy the backups into the case, and record them and their ``--snapshot`` arguments."""
    for number, backup in enumerate(wanted.files):
        original = stage.killed.backups[backup.name]
        date = time.strftime("-%Y-%m-%dT%H%M%S", time.gmtime(original.stat().st_mtime)) if wanted.dated_names else ""
        path = _directory(stage, backup.place) / f"backup{number}{date}.db{'.gz' if backup.gzipped else ''}"
        content = _damaged(original.read_bytes(), backup.damage, stage.rng)
        path.write_bytes(gzip.compress(content, 1, mtime=0) if backup.gzipped else content)
        if not wanted.dates_lost:
            shutil.copystat(original, path)
        given = backup.place == "given"
        stage.backups.append(PlacedBackup(path=path, original=original, given=given, damaged=bool(backup.damage)))
        argument = path.parent if wanted.as_directory else path
        if given and argument not in stage.snapshots:
            stage.snapshots.append(argument)


def _directory(stage: Stage, place: Place) -> Path:
    data_dir = stage.rng.choice(stage.with_disk or stage.members).data_dir.resolve()
    directory = {"given": stage.root / "backups", "in a data dir": data_dir, "next to a data dir": data_dir.parent}
    directory[place].mkdir(mode=0o700, exist_ok=True)
    return directory[place]


def _damaged(content: bytes, damage: str, rng: Random) -> bytes:
    if damage == "cut":
        return content[: rng.randrange(len(content) // 4, len(content) // 2)]
    if damage == "metas zeroed":
        size = 2 * os.sysconf("SC_PAGE_SIZE")
        return bytes(size) + content[size:]
    if damage == "value flipped":  # change every copy, because some are on free pages
        start = rng.choice(content.split(b'"data":"')[1:])[:12]
        return content.replace(b'"data":"' + start, b'"data":"X' + start[1:])
    return content
