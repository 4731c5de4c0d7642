"""``--source 'snapshot FILE'`` accepts FILE as it was passed to ``--snapshot``."""

import shutil

import pytest

from .clusters import Cluster
from .process import Requorum


@pytest.mark.etcd
def test_snapshot_source_as_typed(requorum: Requorum, one: Cluster) -> None:
    """A relative path or HOST:PATH selects the snapshot, and a different path is still rejected."""
    path = requorum.state / "backup.db"
    shutil.copy(one.db, path)
    for typed in ("./backup.db", f"{one.first.name}:{path}"):
        options = ("--snapshot", typed, "--source", f"snapshot {typed}")
        assert requorum.json("plan", "-i", one.inventory, *options)["source"]["id"] == f"snapshot {path}"
    rebuild = ("rebuild", one.data, "-o", "out.db", "--etcd-dir", one.etcd_dir, "--snapshot", "backup.db")
    assert "unknown source" in requorum(*rebuild, "--source", "snapshot other.db", code=2).err
    requorum(*rebuild, "--source", "snapshot backup.db", code=(0, 3))
