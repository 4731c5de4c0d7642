"""The voters derived from a WAL match etcd's member list, even after etcd has rejected an extra learner."""

import time
from pathlib import Path
from typing import Any

import pytest

from lab.tools import etcds
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, RequestFailed
from requorum.survey.readers.conf_changes import voter_sets

pytestmark = [pytest.mark.versions, pytest.mark.etcd]


def change_membership(gateway: Gateway, verb: str, body: dict[str, Any]) -> dict[str, Any]:
    """Request a membership change, after a write that ensures the previous change has been applied.

    Older etcd versions respond to a change before raft marks it as applied. Until then, raft drops the next change
    without a response, and logs "ignoring conf change".
    """
    gateway.call("/v3/kv/put", {"key": "Lw=="})
    return gateway.call(f"/v3/cluster/member/{verb}", body)


@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_rejected_learner_does_not_reserve_its_peer_url(version: str, tmp_path: Path) -> None:
    """The rejected host rejoins with a new ID, and must be found as a voter both with and without a db."""
    binaries_dir = etcds.directory_for(version)
    (member,) = cluster.write_configs(tmp_path, 1, binaries_dir, "learners")
    gateway, late = Gateway(member.client_url, timeout=30), {"peerURLs": ["http://127.0.0.1:2"]}
    running = []
    try:
        running = cluster.start([member], binaries_dir)
        first = change_membership(gateway, "add", {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True})
        with pytest.raises(RequestFailed, match="too many learner"):
            change_membership(gateway, "add", {**late, "isLearner": True})
        change_membership(gateway, "remove", {"ID": first["member"]["ID"]})
        time.sleep(1)  # a member ID is derived from the peer URLs and the time in seconds
        listed = change_membership(gateway, "add", late)["members"]
    finally:
        cluster.kill_at_once(running)
        gateway.close()
        cluster.kill_processes_under(tmp_path)
    wal = waldir.read_log(str(member.data_dir / "member/wal"))
    for facts in (dbfile.read_facts(str(member.data_dir / "member/snap/db")), None):
        last = voter_sets(wal, None, facts)[0][-1]
        assert (set(last.voters), last.learners) == ({int(record["ID"]) for record in listed}, ())
