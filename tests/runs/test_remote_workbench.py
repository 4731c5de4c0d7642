"""A snapshot built through the shell fallbacks has the same contents as one built with the host's Python."""

import contextlib
import dataclasses

import pytest

from requorum.base.errors import RequorumError
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.shell.connection import Shell
from requorum.runs.workbench import build as workbench_build
from requorum.runs.workbench import remote
from requorum.survey.datafiles.copies import Copies
from requorum.survey.readers import wal
from tests.deployments.test_drift import most_lagging_member, read_crashed_member
from tests.hosts.test_hosts import open_local_session

pytestmark = pytest.mark.slow


@pytest.fixture
def build(etcd_dir, tmp_path):
    """``build(recipe)`` builds a snapshot through a shell. The recipe must have exactly one WAL part."""

    def through_shell(recipe):
        (part,) = recipe.parts
        entries = workbench_build.decode(wal.read_entries(part.wal_dir, part.first, part.last, 1 << 62))
        with contextlib.closing(Copies()) as copies:
            mirror = copies.mirror(Shell("m1", open_local_session), tmp_path / "copies", lambda *_: None)
            target, directory = tmp_path / "remote.db", tmp_path / "it's a $bench"
            return remote.build(mirror, recipe, entries, target, directory, binaries.find([etcd_dir]))

    return through_shell


def recipe_for(disks, *, with_db):
    evidence = read_crashed_member(disks, most_lagging_member(disks))
    part = workbench_build.WalPart(
        wal_dir=evidence.log.wal_dir, first=evidence.tail.from_index + 1 if with_db else 1, last=evidence.tail.to_index
    )
    db = evidence.db.path if with_db else ""
    return workbench_build.Recipe(
        db=db, parts=(part,), revision=evidence.tail.revision, exact=True, saved_snapshot=False
    )


@pytest.mark.parametrize("with_db", [True, False], ids=["db and WAL", "WAL only"])
def test_shell_and_python_builds_have_the_same_records(build, disks, etcd_dir, tmp_path, with_db):
    recipe = recipe_for(disks, with_db=with_db)
    local = workbench_build.build(recipe, tmp_path / "local.db", tmp_path / "bench", binaries.find([etcd_dir]))
    built = build(recipe)
    assert (built.revision, built.size) == (local.revision, (tmp_path / "remote.db").stat().st_size)
    workbench_build.verify_snapshot(tmp_path / "remote.db")
    checkpoints = (0, local.revision)
    assert workbench_build.digests(built.path, "00", checkpoints) == workbench_build.digests(
        local.path, "00", checkpoints
    )


def test_unexpected_revision_is_an_error(build, disks, tmp_path):
    recipe = recipe_for(disks, with_db=True)
    with pytest.raises(RequorumError, match="the predicted revision was"):
        build(dataclasses.replace(recipe, revision=recipe.revision + 1))
    assert not (tmp_path / "it's a $bench").exists()
