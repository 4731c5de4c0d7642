"""Build a revision bump into a snapshot, for restore tools that cannot apply one."""

import os
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.etcd.faults import EtcdFileError
from requorum.hosts.system import files
from requorum.runs.workbench import build, restore
from requorum.runs.workbench.build import BuiltSnapshot, Recipe


def apply(snapshot: BuiltSnapshot, amount: int, build_dir: Path) -> BuiltSnapshot:
    """Replace a snapshot with one whose revision is ``amount`` higher and whose history is marked as compacted.

    Both changes are in the db, so they survive a later restore without flags. ``build_dir`` is removed
    afterward. Raises RequorumError if the result is damaged or its revision did not rise.
    """
    # A bump counts from the last record, which is below the revision if a compaction removed the last deletes.
    recipe = Recipe(
        db=snapshot.path, parts=(), revision=snapshot.revision + amount, exact=False, saved_snapshot=True, bump=amount
    )
    db = build_dir / "db"
    try:
        restore.write_db(Path(snapshot.path), build_dir, build.temporary_cluster(), bump=amount, checksum=True)
        bumped = build.finish(recipe, db, Path(snapshot.path), in_full=True)
        if bumped.revision <= snapshot.revision:
            raise RequorumError(f"a bump of {amount} did not raise the revision", changed="nothing was written")
        os.replace(db, snapshot.path)
    except (EtcdFileError, OSError) as err:
        raise RequorumError(f"cannot bump the revision: {err}", changed="nothing was written") from err
    finally:
        files.remove_created(build_dir)
    return bumped
