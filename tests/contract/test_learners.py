"""Who votes, by a log in which etcd has refused one learner too many, against what that etcd says itself."""

import time
from pathlib import Path
from typing import Any

import pytest

from lab import etcds
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.wal import waldir
from requorum.rehearsal import cluster
from requorum.rehearsal.gateway import Gateway, RequestFailed
from requorum.survey.readers.conf_changes import voter_sets

pytestmark = [pytest.mark.versions, pytest.mark.etcd]


def change(gateway: Gateway, verb: str, body: dict[str, Any]) -> dict[str, Any]:
    """Change the members. An older etcd answers a change before raft counts it as applied, and until then raft drops the next
    one without an answer ("ignoring conf change" in its log). A write is committed only after that."""
    gateway.call("/v3/kv/put", {"key": "Lw=="})
    return gateway.call(f"/v3/cluster/member/{verb}", body)


@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_a_learner_too_many_holds_no_url(version: str, tmp_path: Path) -> None:
    """Two hosts join at once. The second is refused, and comes again under another id: that one votes, with a db and without."""
    programs = etcds.directory_for(version)
    (member,) = cluster.write_configs(tmp_path, 1, programs, "learners")
    gateway, late = Gateway(member.client_url, timeout=30), {"peerURLs": ["http://127.0.0.1:2"]}
    running = []
    try:
        running = cluster.start([member], programs)
        first = change(gateway, "add", {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True})
        with pytest.raises(RequestFailed, match="too many learner"):
            change(gateway, "add", {**late, "isLearner": True})
        change(gateway, "remove", {"ID": first["member"]["ID"]})
        time.sleep(1)  # an id is made of the URLs and the second
        listed = change(gateway, "add", late)["members"]
    finally:
        cluster.kill_at_once(running)
        gateway.close()
        cluster.kill_processes_under(tmp_path)
    log = waldir.read_log(str(member.data_dir / "member/wal"))
    for facts in (dbfile.read_facts(str(member.data_dir / "member/snap/db")), None):
        last = voter_sets(log, None, facts)[0][-1]
        assert (set(last.voters), last.learners) == ({int(one["ID"]) for one in listed}, ())
