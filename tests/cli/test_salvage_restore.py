"""The command that ``requorum salvage`` suggests accepts a snapshot that has lost revisions."""

import shutil

import pytest

from requorum.base.errors import NoSource
from tests.features.salvage.test_fill import destroy, items

from . import clusters


@pytest.mark.etcd
@pytest.mark.slow
def test_lossy_salvage_can_be_restored(one, requorum, tmp_path):
    db, out = one.first.data_dir / "member/snap/db", tmp_path / "salvaged.db"
    destroy(db, sorted(items(db))[-20])
    refusal = requorum("restore", shutil.copy(db, tmp_path), "-i", one.inventory, "--dry-run", code=NoSource.exit_code)
    assert "requorum salvage PATH -o FILE" in " ".join(refusal.err.split())
    assert "marked as compacted" in requorum("salvage", db, "-o", out, code=3).out
    requorum(
        "restore", out, "-i", one.inventory, "--yes", "--confirm", clusters.confirmation(one.first, "solo"), code=3
    )
