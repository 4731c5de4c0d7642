"""Commands that stop etcd refuse while it has deleted data files open."""

import pytest

from .clusters import Cluster
from .process import Requorum


@pytest.mark.etcd
def test_fence_and_shutdown_keep_deleted_files_open(requorum: Requorum, one: Cluster) -> None:
    """Both commands leave etcd running, and fence works once the operator has stopped etcd."""
    options = ("-i", one.inventory, *one.yes)
    one.start()
    revision = one.revision()
    one.db.unlink()
    for command in ("fence", "shutdown"):
        assert "requorum survey" in requorum.fails("open-files-displaced", command, *options).err
        assert one.revision() == revision
    assert "deleted" in requorum("shutdown", "-i", one.inventory, "--dry-run", "--force", "-o", "json", code=3).out
    one.kill()
    requorum("fence", *options, code=0)
