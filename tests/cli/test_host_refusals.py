"""Files on a host are neither copied while they are in use, nor deleted while they may be fenced."""

import subprocess
from dataclasses import replace

import pytest

from requorum.operations import cleanup_remains, hosts
from tests.helpers.clusters import UNKNOWN
from tests.helpers.refusals import refuses

from .slow_hosts import SlowHosts
from .test_cleanup_remains import RUN, run_dir

pytestmark = pytest.mark.slow

__all__ = ["run_dir"]


def test_no_snapshot_is_made_of_a_remote_data_dir_that_is_in_use(requorum, one, tmp_path):
    """A copy of the files would not show that a process is writing to them."""
    requorum.more = {"PATH": SlowHosts(tmp_path / "bin", python=True).path}
    one.inventory.write_text(f"{one.inventory.read_text()}    address: 127.0.0.1\n    port: 1\n")
    before, target = one.disks(), tmp_path / "out.db"
    with one.db.open("ab") as db, subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=db):
        refused = requorum.fails("member-running", "salvage", f"m1:{one.data}", "-i", one.inventory, "-o", target)
    assert f"m1:{one.data} is in use by a running process" in refused.err
    assert (one.disks(), target.exists()) == (before, False)


def test_files_of_a_run_stay_on_a_host_whose_deployment_is_unknown(requorum, three, run_dir, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(requorum.state))
    with hosts.open_cluster(hosts.HostSelection(inventory_path=three.inventory)) as access:
        remains = cleanup_remains.find(RUN, access, ())
        cleanup_remains.require_deletable(remains)
        (member,) = remains.members
        with refuses("deployment-unknown"):
            cleanup_remains.require_deletable(replace(remains, members=(replace(member, deployment=UNKNOWN),)))
    assert (run_dir / "old/member/snap/db").read_text() == "data"
