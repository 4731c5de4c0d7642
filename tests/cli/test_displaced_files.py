"""Commands that stop etcd refuse while it has deleted data files open."""

import signal
import time

import pytest

from requorum.features.rehearsal import cluster

from . import history
from .clusters import Cluster
from .process import Requorum


@pytest.mark.slow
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


@pytest.mark.etcd
def test_rollback_keeps_deleted_files_open(requorum: Requorum, one: Cluster) -> None:
    """The writes since the recovery stay readable, and the rollback works once the operator has stopped etcd."""
    run = history.restore_backup(requorum, one)
    keys = history.write(one, "new", 3)
    for path in one.data.glob("member/*/*"):
        path.unlink()
    rollback = ("rollback", run.name, *one.yes, "--discard-writes", len(keys))
    requorum.fails("open-files-displaced", *rollback)
    assert requorum.json(*rollback, "--dry-run", code=4)["refusal"]["code"] == "open-files-displaced"
    assert history.served(one) == keys
    history.stop(one)
    requorum(*rollback, code=0)


@pytest.mark.etcd
@pytest.mark.slow
def test_replace_keeps_deleted_files_open(requorum: Requorum, three: Cluster) -> None:
    """A hung member's deleted files cannot be compared with the live cluster, so it is not stopped."""
    three.start()
    hung = three.running[0]
    hung.send_signal(signal.SIGSTOP)
    for member in three.members[1:]:  # they may have to elect a new leader
        cluster.wait_ready(member, time.monotonic() + 60)
    for path in three.data.glob("member/*/*"):
        path.unlink()
    command = ("member", "replace", "m1", "-i", three.inventory, *three.yes)
    requorum.fails("open-files-displaced", *command)
    assert hung.poll() is None
    hung.kill()
    hung.wait(10)
    requorum(*command, code=0)
