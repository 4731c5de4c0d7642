"""A real etcd joins a cluster from the files that requorum prepares, without any initial-cluster setting."""

import json
import subprocess

import pytest

from requorum.base.runtime.polling import wait_until
from requorum.deployments import settings
from requorum.features.rehearsal import cluster
from requorum.hosts.connection import LocalConnection
from requorum.runs.support import joining_etcd, joining_wal
from tests.limits import scaled_timeout

pytestmark = pytest.mark.etcd


def remove_initial_settings(member):
    lines = member.config.read_text().splitlines(keepends=True)
    member.config.write_text("".join(line for line in lines if not line.startswith("initial-")))


@pytest.mark.parametrize("by_snapshot", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("leader_advertises", [True, False])
def test_learner_joins_and_is_promoted(etcd_dir, tmp_path, by_snapshot, leader_advertises):
    first, new = cluster.write_configs(tmp_path, 2, etcd_dir, "joining", joining_later=1)
    config = settings.member_config(settings.from_yaml(new.config.read_bytes(), "m2"), "m2")
    remove_initial_settings(new)

    def etcdctl(member, *args, check=True):
        argv = [etcd_dir / "etcdctl", f"--endpoints={member.client_url}", *args]
        return subprocess.run(argv, capture_output=True, text=True, check=check)

    if by_snapshot:
        first.config.write_text(first.config.read_text() + "snapshot-count: 3\n")
    running = cluster.start([first], etcd_dir)
    try:
        for number in range(8):
            etcdctl(first, "put", "key", str(number))
        if not leader_advertises:
            remove_initial_settings(first)
        if by_snapshot or not leader_advertises:  # after a restart, the leader has no entries from before its snapshot
            cluster.kill_at_once(running)
            running = cluster.start([first], etcd_dir)
        added = json.loads(
            etcdctl(first, "member", "add", "m2", "--learner", f"--peer-urls={new.peer_url}", "-wjson").stdout
        )
        ids = {"member_id": added["member"]["ID"], "cluster_id": added["header"]["cluster_id"]}
        if leader_advertises:
            joining_wal.write(LocalConnection(), new.data_dir, new.data_dir / "member/wal", "root", **ids)
        else:
            argv = joining_etcd.command(str(etcd_dir / "etcd"), config, config.initial_cluster)
            joining_etcd.join(LocalConnection(), argv, config, "root", tmp_path / "scratch", lambda: None)
        running += cluster.start([new], etcd_dir)
        promote = ("member", "promote", f"{ids['member_id']:x}")
        assert wait_until(lambda: etcdctl(first, *promote, check=False).returncode == 0, scaled_timeout(30), 0.3)
        assert ("sent database snapshot" in (first.directory / "etcd.log").read_text()) == by_snapshot
        cluster.kill_at_once([running.pop()])
        joining_wal.write(LocalConnection(), new.data_dir, new.data_dir / "member/wal", "root", **ids)  # as on resume
        running += cluster.start([new], etcd_dir)
        assert wait_until(lambda: etcdctl(new, "get", "key", check=False).stdout == "key\n7\n", scaled_timeout(30))
    finally:
        cluster.kill_at_once(running)
        cluster.kill_processes_under(tmp_path)
