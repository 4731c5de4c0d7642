"""Simulate pasts that leave the best db and the entries after it in different places."""

import shutil
from pathlib import Path

from requorum.features.rehearsal import damage
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.damage import NotApplicable, flip_bit
from tests.damage import cases, rawdisk, restores
from tests.damage.stage import Stage

DB = Path("member/snap/db")


def _untouched(stage: Stage) -> list[Member]:
    members = [
        member for member in stage.with_disk if member.name not in stage.touched and not member.data_dir.is_symlink()
    ]
    if not members:
        raise NotApplicable("every disk was touched already")
    return members


def _one_or_all(stage: Stage) -> list[Member]:
    members = _untouched(stage)
    return members if stage.rng.random() < 0.7 else [stage.rng.choice(members)]


def _earlier(stage: Stage, member: Member) -> Path | None:
    copy = stage.killed.earlier / member.name if stage.killed.earlier else None
    return copy if copy and copy.exists() else None


def revert_dbs(stage: Stage) -> None:
    """Replace dbs with their copies from the middle of the workload. A member that joined later loses its db."""
    for member in _one_or_all(stage):
        (member.data_dir / DB).unlink()
        if earlier := _earlier(stage, member):
            shutil.copy2(earlier / DB, member.data_dir / DB)
        stage.touch(member, db=True)


def damage_same_entry(stage: Stage, last: int = 0) -> None:
    """Damage the same entry in every WAL, so that only a base that includes it can use the later entries."""
    members = _untouched(stage)
    index = stage.rng.randint(1, last or rawdisk.read_disk(members[0].data_dir).last_index)
    for member in members:
        for path in rawdisk.wal_files(member.data_dir):
            for record in rawdisk.records(path):
                if record.type == rawdisk.ENTRY and rawdisk.varint_field(record.data, 3) == index:
                    flip_bit(path, record.data_at + len(record.data) - 1, stage.rng)
                    stage.touch(member, wal=True)
                    stage.unreadable.add(member.name)
    stage.notes.append(f"hole at entry {index}")


def tear_dbs(stage: Stage) -> None:
    """Damage every db and an early entry of every WAL, so that only a salvage or a backup can be the base."""
    members, kinds = _untouched(stage), [name for name in damage.DB if name != "value flipped"]
    damage_same_entry(stage, last=15)
    only = stage.rng.choice(members) if stage.rng.random() < 0.4 else None
    for member in members:
        kind = stage.rng.choice(kinds) if only in (None, member) else "db gone"
        damage.DB[kind](member.data_dir, stage.rng)
        stage.touch(member, db=True)
        stage.damaged_dbs.add((member.data_dir / DB).resolve())
        stage.notes.append(f"{member.name}: {kind}")


def set_aside(stage: Stage) -> None:
    """Set data aside, sometimes without its db or WAL, and sometimes put an earlier copy in its place."""
    inside, reverted = stage.rng.random() < 0.5, stage.rng.random() < 0.6
    missing = stage.rng.choice(["", "snap/db", "snap/db", "wal/*"])
    members = _one_or_all(stage)
    for member in members:
        for path in member.data_dir.glob(f"member/{missing}") if missing else ():
            path.unlink()
        moved = member.data_dir / "member" if inside else member.data_dir
        moved.rename(moved.with_suffix(".aside"))
        stage.touch(member, wal=True, db=True)
        if missing != "wal/*":
            stage.renamed.add(member.name)
        if reverted and (earlier := _earlier(stage, member)):
            cases.copy_tree(earlier / "member" if inside else earlier, moved)
            stage.lost_tail.add(member.name)
        else:
            stage.unreadable.add(member.name)
    stage.notes.append(
        f"{moved.name}.aside on {', '.join(member.name for member in members)}"
        + (f", without {missing}" if missing else "")
        + (", earlier copies in place" if reverted else "")
    )


def keep_abandoned_data(stage: Stage) -> None:
    """Leave the data dirs of the abandoned timeline next to the current ones."""
    if stage.killed.restore is None:
        raise NotApplicable("the cluster was never restored")
    for member in _one_or_all(stage):
        if (old := stage.killed.restore.root / member.name / "data").exists():
            cases.copy_tree(old, member.directory / "data.before-restore")
            restores.backdate_abandoned(member.directory / "data.before-restore")


ALL = {
    "old dbs": (1, revert_dbs),
    "hole in every WAL": (1, damage_same_entry),
    "torn dbs": (3, tear_dbs),
    "set aside": (1, set_aside),
    "abandoned data dirs": (1, keep_abandoned_data),
}
"""The pasts by their ``--past`` name, each with its weight in the random choice."""
