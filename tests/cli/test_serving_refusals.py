"""A refused command leaves a serving cluster with its process, its keys and their history."""

import contextlib
import json
import shutil

import pytest

from requorum.hosts.connection import LocalConnection
from requorum.rehearsal.gateway import b64
from requorum.run.state import lock

from . import history
from .test_restore import NEW, OLD, serving

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

__all__ = ["serving"]


def assert_undisturbed(live):
    assert live.running[0].poll() is None
    assert history.served(live) == OLD | NEW
    live.call("/v3/kv/range", key=b64(min(OLD)), revision=2)  # fails after a compaction


def test_shutdown_and_harden_respect_locks_and_dangerous_settings(requorum, serving):
    live = serving()
    options, work, configs = ("-i", live.inventory, *live.yes), live.data.with_name("data.requorum"), live.configs()
    work.mkdir()
    with contextlib.closing(LocalConnection()) as other:
        other.hold(str(work / lock.BUSY_FILE))
        assert "another requorum command" in requorum.fails("locked", "shutdown", *options, code=8).err

    (work / "lock.json").write_text(json.dumps({"run": "r0", "holder": "ann@elsewhere", "pid": 7}))
    assert "locked by run r0" in requorum.fails("locked", "harden", *options, code=8).err
    (work / "lock.json").unlink()
    assert live.configs() == configs

    live.set(live.first, force_new_cluster="true")
    configs = live.configs()
    requorum.fails("start-blocked", "harden", *options)
    assert live.configs() == configs
    assert_undisturbed(live)


@pytest.mark.root
def test_maintain_needs_space_for_a_copy_of_the_db(requorum, serving):
    live = serving()
    live.kill()
    original = live.data.rename(live.root / "original")
    live.mount_tmpfs(live.data, "size=256m,mode=700")
    shutil.copytree(original, live.data, dirs_exist_ok=True)
    live.start()
    assert "defragmentation" in requorum.fails("no-space", "maintain", "-i", live.inventory, *live.yes).err
    assert_undisturbed(live)
