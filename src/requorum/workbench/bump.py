"""Build a revision bump into a snapshot, for restore tools that cannot apply one."""

import os
from pathlib import Path

from requorum.errors import RequorumError
from requorum.etcd import versions
from requorum.etcd.binaries import Binaries, version_of
from requorum.hosts.system import commands, files
from requorum.hosts.timeouts import timeout_for_size
from requorum.workbench import build
from requorum.workbench.build import BuiltSnapshot, Recipe


def is_supported(binaries: Binaries) -> bool:
    """Return whether etcdutl, whose version can differ from etcd's, can bump the revision."""
    return versions.can_bump(version_of([binaries.etcdutl, "version"]))


def apply(snapshot: BuiltSnapshot, amount: int, build_dir: Path, binaries: Binaries) -> BuiltSnapshot:
    """Replace a snapshot with one whose revision is ``amount`` higher and whose history is marked as compacted.

    etcdutl records both changes in the db, so they survive a later restore without flags. ``build_dir`` is removed
    afterward. Raises RequorumError if the result is damaged or its revision did not rise.
    """
    # etcdutl counts from the last record, which is below the revision if a compaction removed the last deletes.
    recipe = Recipe(
        db=snapshot.path, parts=(), revision=snapshot.revision + amount, exact=False, saved_snapshot=True, bump=amount
    )
    argv = build.restore_command(recipe, recipe.db, build_dir, binaries)
    db = build_dir / "data/member/snap/db"
    files.make_dir(build_dir)
    try:
        commands.run(
            argv,
            seconds=timeout_for_size(snapshot.size),
            cwd=str(build_dir),
        )
        bumped = build.finish(recipe, db, Path(snapshot.path), in_full=True)
        if bumped.revision <= snapshot.revision:
            raise RequorumError(f"{binaries.etcdutl} did not bump the revision", changed="nothing was written")
        db.chmod(0o600)
        os.replace(db, snapshot.path)
    except commands.ProgramError as err:
        raise RequorumError(f"cannot bump the revision: {err}", changed="nothing was written") from err
    finally:
        files.remove_created(build_dir)
    return bumped
