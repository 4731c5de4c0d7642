"""Choose a case's backups, and put them where an operator would keep them.

About half of the cases use backups, which may be gzipped, damaged, undated, without a manifest or in an unreachable
store. Most of those cases also damage the disks or set data aside.
"""

import gzip
import os
import shutil
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Literal

from tests.damage.stage import PlacedBackup, Stage

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

DAMAGE = ("cut", "value flipped", "metas zeroed")
UNREACHABLE, NO_MANIFESTS = STORE_FAULTS = ("store unreachable", "store without manifests")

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
    """The backups of a case, in the order in which they are copied and passed.

    With ``NO_MANIFESTS``, the given backups are in a store. With ``UNREACHABLE``, the case has a store that is not mounted.
    """

    files: tuple[Backup, ...] = ()
    dates_lost: bool = False
    dated_names: bool = False
    as_directory: bool = False
    store_fault: str = ""

    @property
    def traits(self) -> list[str]:
        """The labels that describe the whole set."""
        flags = {"dates lost": self.dates_lost, "dated names": self.dated_names, "as a directory": self.as_directory}
        return [label for label, is_set in flags.items() if is_set] + ([self.store_fault] if self.store_fault else [])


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
        store_fault=rng.choice(STORE_FAULTS) if rng.random() < 0.2 else "",
    )


def place_all(stage: Stage, wanted: BackupSet) -> None:
    """Copy the backups into the case, and record them and their ``--snapshot`` and ``--store`` arguments."""
    if wanted.store_fault:
        stage.stores.append(stage.root / "store")
    if wanted.store_fault == NO_MANIFESTS:
        stage.stores[0].mkdir()
    for number, backup in enumerate(wanted.files):
        original, given = stage.killed.backups[backup.name], backup.place == "given"
        taken = time.gmtime(original.stat().st_mtime)
        content = _damaged(original.read_bytes(), backup.damage, stage.rng)
        if given and wanted.store_fault == NO_MANIFESTS:
            path = stage.stores[0] / f"case/{time.strftime('%Y%m%dT%H%M%SZ', taken)}-{number:06x}/snapshot.db.zst"
            path.parent.mkdir(parents=True)
            path.write_bytes(zstd.compress(content))
        else:
            date = time.strftime("-%Y-%m-%dT%H%M%S", taken) if wanted.dated_names else ""
            path = _directory(stage, backup.place) / f"backup{number}{date}.db{'.gz' if backup.gzipped else ''}"
            path.write_bytes(gzip.compress(content, 1, mtime=0) if backup.gzipped else content)
            argument = path.parent if wanted.as_directory else path
            if given and argument not in stage.snapshots:
                stage.snapshots.append(argument)
        if not wanted.dates_lost:
            shutil.copystat(original, path)
        stage.backups.append(PlacedBackup(path=path, original=original, given=given, damaged=bool(backup.damage)))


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
