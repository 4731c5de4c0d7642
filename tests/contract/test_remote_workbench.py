"""A source that is built through a plain shell holds the same as one that a host builds with its own Python."""

import contextlib
import dataclasses

import pytest

from requorum.errors import RequorumError
from requorum.etcd import binaries
from requorum.hosts.shell.connection import Shell
from requorum.survey.member.copies import Copies
from requorum.survey.readers import wal
from requorum.workbench import build as workbench_build
from requorum.workbench import remote

from .test_drift import lagging, member
from .test_hosts import _open

pytestmark = pytest.mark.slow


@pytest.fixture
def build(etcd_dir, tmp_path):
    """Build a recipe of one part through a shell."""

    def through_shell(recipe):
        (part,) = recipe.parts
        entries = workbench_build.decode(wal.read_entries(part.wal_dir, part.first, part.last, 1 << 62))
        with contextlib.closing(Copies()) as copies:
            mirror = copies.mirror(Shell("m1", _open), tmp_path / "copies", lambda *_: None)
            target, folder = tmp_path / "remote.db", tmp_path / "it's a $bench"
            return remote.build(mirror, recipe, entries, target, folder, binaries.find([etcd_dir]))

    return through_shell


def recipe_for(disks, *, with_db):
    read = member(disks, lagging(disks))
    part = workbench_build.WalPart(
        wal_dir=read.log.wal_dir, first=read.tail.from_index + 1 if with_db else 1, last=read.tail.to_index
    )
    db = read.db.path if with_db else ""
    return workbench_build.Recipe(db=db, parts=(part,), revision=read.tail.revision, exact=True, saved_snapshot=False)


@pytest.mark.parametrize("with_db", [True, False], ids=["db and log", "log alone"])
def test_the_same_records(build, disks, etcd_dir, tmp_path, with_db):
    recipe = recipe_for(disks, with_db=with_db)
    local = workbench_build.build(recipe, tmp_path / "local.db", tmp_path / "bench", binaries.find([etcd_dir]))
    built = build(recipe)
    assert (built.revision, built.size) == (local.revision, (tmp_path / "remote.db").stat().st_size)
    workbench_build.verify_snapshot(tmp_path / "remote.db")
    marks = (0, local.revision)
    assert workbench_build.digests(built.path, "00", marks) == workbench_build.digests(local.path, "00", marks)


def test_another_revision_than_predicted_is_an_error(build, disks, tmp_path):
    recipe = recipe_for(disks, with_db=True)
    with pytest.raises(RequorumError, match="was predicted"):
        build(dataclasses.replace(recipe, revision=recipe.revision + 1))
    assert not (tmp_path / "it's a $bench").exists()
