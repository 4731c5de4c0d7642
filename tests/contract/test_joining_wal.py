"""A real etcd joins a cluster from the WAL that requorum writes, without any initial-cluster setting."""

import json
import subprocess

import pytest

from requorum.hosts.connection import LocalConnection
from requorum.polling import wait_until
from requorum.rehearsal import cluster
from requorum.run.support import joining_wal
from tests.limits import scaled_timeout

pytestmark = pytest.mark.etcd


@pytest.mark.parametrize("by_snapshot", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_learner_joins_and_is_promoted(etcd_dir, tmp_path, by_snapshot):
    first, new = cluster.write_configs(tmp_path, 2, etcd_dir, "joining", joining_later=1)
    lines = new.config.read_text().splitlines(keepends=True)
    new.config.write_text("".join(line for line in lines if not line.startswith("initial-")))

    def etcdctl(member, *args, check=True):
        argv = [etcd_dir / "etcdctl", f"--endpoints={member.client_url}", *args]
        return subprocess.run(argv, capture_output=True, text=True, check=check)

    if by_snapshot:
        first.config.write_text(first.config.read_text() + "snapshot-count: 3\n")
    running = cluster.start([first], etcd_dir)
    try:
        for number in range(8):
            etcdctl(first, "put", "key", str(number))
        if by_snapshot:  # after a restart, the leader has no entries from before its snapshot
            cluster.kill_at_once(running)
            running = cluster.start([first], etcd_dir)
        added = json.loads(
            etcdctl(first, "member", "add", "m2", "--learner", f"--peer-urls={new.peer_url}", "-wjson").stdout
        )
        ids = {"member_id": added["member"]["ID"], "cluster_id": added["header"]["cluster_id"]}
        joining_wal.write(LocalConnection(), new.data_dir, new.data_dir / "member/wal", "root", **ids)
        running += cluster.start([new], etcd_dir)
        promote = ("member", "promote", f"{ids['member_id']:x}")
        assert wait_until(lambda: etcdctl(first, *promote, check=False).returncode == 0, scaled_timeout(30), 0.3)
        assert ("applying snapshot" in (new.directory / "etcd.log").read_text()) == by_snapshot
        cluster.kill_at_once([running.pop()])
        joining_wal.write(LocalConnection(), new.data_dir, new.data_dir / "member/wal", "root", **ids)  # as on resume
        running += cluster.start([new], etcd_dir)
        assert wait_until(lambda: etcdctl(new, "get", "key", check=False).stdout == "key\n7\n", scaled_timeout(30))
    finally:
        cluster.kill_at_once(running)
        cluster.kill_processes_under(tmp_path)
