"""requorum detects a running or restarting etcd, and never disturbs or overwrites a live cluster."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from requorum.etcd.mvcc import verify
from requorum.features.rehearsal import cluster, wreck
from requorum.features.rehearsal.gateway import b64
from requorum.features.rehearsal.load import Load
from tests.limits import scaled_timeout

from . import clusters
from .clusters import Cluster
from .process import Requorum, finding_codes, wait_until

pytestmark = pytest.mark.etcd

DB = "member/snap/db"
ROUNDS = 2


@pytest.fixture
def live(one: Cluster) -> Cluster:
    """A running one-member cluster."""
    one.start()
    return one


def _assert_serving(live: Cluster) -> None:
    """Assert that the original etcd process is still running and accepts writes."""
    assert live.running[0].poll() is None
    revision = live.revision()
    live.call("/v3/kv/put", key=b64("/after"), value=b64("x"))
    assert live.revision() == revision + 1


def test_survey_reports_process_port_and_lock_of_a_live_data_dir(requorum: Requorum, live: Cluster) -> None:
    report = json.loads(requorum("survey", live.data, "-o", "json", code=0).out)
    process = report["survey"]["members"][0]["process"]
    assert process["pids"] == [live.running[0].pid]
    assert "--config-file" in process["commands"][0]
    assert int(live.first.client_url.rsplit(":", 1)[1]) in process["ports"]
    assert process["locked"] is True
    shown = requorum("survey", live.data, code=0).out
    assert "running" in shown
    assert f"pid {live.running[0].pid}" in shown
    _assert_serving(live)


def test_survey_of_a_live_cluster_is_healthy(requorum: Requorum, live: Cluster) -> None:
    assert "verdict: healthy" in requorum("survey", "-i", live.inventory, code=0).out
    _assert_serving(live)


def _masked_findings(report: dict[str, Any]) -> set[tuple[str, str]]:
    """Return the subject and text of each finding, with the numbers masked."""
    findings = report.get("verdict", report)["findings"]
    return {(finding["subject"], re.sub("[0-9]+", "#", finding["text"])) for finding in findings}


@pytest.mark.slow
def test_write_load_causes_no_false_findings(requorum: Requorum, three: Cluster) -> None:
    """Files that change during a read are not damaged, and members queried at different times have not diverged."""
    three.start()
    before = {
        words: json.loads(requorum(*words, "-i", three.inventory, "-o", "json", code=code, answers=True).out)
        for words, code in {("check",): 3, ("survey",): 0, ("survey", "--verify"): 0}.items()
    }
    # Pace the load at about 200 writes a second, or the WAL grows faster than a slow machine can read it.
    load = Load([member.client_url for member in three.members], writers=2, seed=1, prefix="again/", pause=0.01)
    load.start()
    try:
        load.wait_for(50, seconds=scaled_timeout(60))
        for _ in range(ROUNDS):
            for words, quiet in before.items():
                code = 3 if words == ("check",) else 0
                report = json.loads(requorum(*words, "-i", three.inventory, "-o", "json", code=code, answers=True).out)
                assert _masked_findings(report) == _masked_findings(quiet), words
                assert report.get("verdict", {}).get("rule", "D") == "D", report["verdict"]["summary"]
    finally:
        load.stop()
    assert load.acknowledged > 100


@pytest.mark.parametrize("taken", [False, True])
@pytest.mark.slow
def test_member_is_queried_at_its_actual_url_after_a_config_change(
    requorum: Requorum, three: Cluster, taken: bool
) -> None:
    """The newly configured URL is either unused or belongs to another member."""
    three.start()
    last = three.members[2]
    url = three.first.client_url if taken else f"http://127.0.0.1:{cluster.free_ports(1)[0]}"
    three.replace_in_config(last, last.client_url, url)
    report = json.loads(requorum("survey", "-i", three.inventory, "-o", "json", code=0).out)
    assert report["verdict"]["rule"] == "D", report["verdict"]["summary"]
    assert len({member["live"]["member_id"] for member in report["survey"]["members"]}) == len(three.members)
    checked = requorum("check", "-i", three.inventory, "-o", "json", code=3, answers=True).out
    assert f"responds at {last.client_url} but is configured for {url}" in checked


def test_rebuild_refuses_a_live_data_dir(requorum: Requorum, live: Cluster) -> None:
    out = live.root / "out.db"
    ended = requorum("rebuild", live.data, "-o", out, "--etcd-dir", live.etcd_dir, code=4)
    assert f"pid {live.running[0].pid}" in ended.err
    assert "snapshot save" in ended.hint
    assert not out.exists()
    _assert_serving(live)


@pytest.mark.slow
def test_recover_refuses_a_live_quorum(requorum: Requorum, live: Cluster) -> None:
    configs = live.configs()
    for command in (("plan",), ("recover", *live.yes), ("recover", *live.yes, "--source", "m1: bare db")):
        requorum.fails("nothing-to-recover", *command, "-i", live.inventory)
    assert live.configs() == configs
    _assert_serving(live)


@pytest.mark.slow
def test_recover_suggests_replacement_if_a_majority_is_serving(requorum: Requorum, three: Cluster) -> None:
    wreck.lose_disk(three.members[2])
    three.running += cluster.start(three.members[:2], three.etcd_dir)
    ended = requorum("recover", "-i", three.inventory, *three.yes, code=4)
    assert "m3 cannot rejoin as is" in ended.err
    assert "running members" in ended.hint
    _assert_serving(three)


def without_file(fingerprint: wreck.Fingerprint, name: str) -> wreck.Fingerprint:
    """Return a fingerprint with one file removed."""
    return {path: entry for path, entry in fingerprint.items() if path != name}


@contextmanager
def _supervised(one: Cluster) -> Iterator[None]:
    """Keep restarting the first member's etcd, as systemd's Restart=always does."""
    line = f'while :; do "{one.etcd_dir}/etcd" --config-file "{one.first.config}"; sleep 0.2; done'
    with (one.first.directory / "supervised.log").open("wb") as log:
        supervisor = subprocess.Popen(["/bin/sh", "-c", line], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        yield
    finally:
        supervisor.kill()
        supervisor.wait(10)
        cluster.kill_processes_under(one.root)


@pytest.mark.slow
def test_crash_looping_member_is_recovered_and_rolled_back(requorum: Requorum, one: Cluster) -> None:
    """If etcd was running during the survey, the rollback restarts it, and it opens the db before crashing again.

    The db is therefore compared by content, and all other files byte for byte.
    """
    clusters.corrupt_wal(one.first)
    log = wreck.fingerprint(one.data / "member" / "wal")
    configs = one.configs()
    with _supervised(one):
        wait_until(lambda: (one.first.directory / "supervised.log").stat().st_size, "etcd was started once")
        requorum("recover", "-i", one.inventory, *one.yes, code=0)
        assert one.revision() > 100
        aside = one.root / "m1" / "data.requorum" / requorum.run_name() / "old"
        assert wreck.fingerprint(aside / "member" / "wal") == log
        before, original = wreck.fingerprint(aside), verify.verify_db(str(aside / DB))
    requorum("rollback", requorum.run_name(), *one.yes, code=0)
    after, verified = wreck.fingerprint(one.data), verify.verify_db(str(one.data / DB))
    assert without_file(after, DB) == without_file(before, DB)
    assert (verified.hash, verified.total_keys, verified.damage) == (original.hash, original.total_keys, ())
    ran = any('"was_running":true' in path.read_text() for path in requorum.state.rglob("*") if path.is_file())
    assert ran or after == before
    assert one.configs() == configs


@pytest.mark.slow
def test_supervised_last_member_is_fenced_and_rebuilt(requorum: Requorum, three: Cluster) -> None:
    """The other two disks are lost, so the loss is unproven and the exit code is 3."""
    for lost in three.members[1:]:
        wreck.lose_disk(lost)
    configs = three.configs()
    with _supervised(three):
        fence_step = '"step":"02-fence/m1"'
        wait_until(
            lambda: re.search("ports [0-9]", requorum("survey", three.data, code=0).out), "the lone member listens", 20
        )
        child = requorum.start("recover", "-i", three.inventory, *three.yes)
        assert child.wait(90) in (0, 3, 4, 7)
        ended = requorum.end(child, code=child.returncode)
        assert fence_step in requorum.journal()
        code = child.returncode
        if code in (0, 3):
            assert three.revision() > 100
    requorum("rollback", requorum.run_name(), *three.yes, code=0)
    assert three.configs() == configs
    assert "verdict: rebuild" in requorum("survey", "-i", three.inventory, code=0).out
    assert code == 3, ended.out
    assert "is not proven" in ended.out


def test_live_member_with_a_changed_port_is_not_stopped(requorum: Requorum, live: Cluster) -> None:
    (port,) = cluster.free_ports(1)
    live.replace_in_config(live.first, live.first.client_url, f"http://127.0.0.1:{port}")
    requorum.fails("nothing-to-recover", "recover", "-i", live.inventory, *live.yes)
    codes = finding_codes(requorum.json("check", "-i", live.inventory, code=3))
    assert "config-changed" in codes
    assert "quorum-lost" not in codes
    _assert_serving(live)


@pytest.mark.slow
def test_authenticated_cluster_is_seen_serving_without_credentials(requorum: Requorum, live: Cluster) -> None:
    live.call("/v3/auth/user/add", name="root", password="secret")
    live.call("/v3/auth/role/add", name="root")
    live.call("/v3/auth/user/grant", user="root", role="root")
    live.call("/v3/auth/enable")
    assert "verdict: healthy" in requorum("survey", "-i", live.inventory, code=0).out
    codes = finding_codes(requorum.json("check", "-i", live.inventory, code=3))
    assert "members-not-compared" in codes
    assert "quorum-lost" not in codes
    live.kill()
    built = live.root / "built.db"
    requorum("rebuild", live.data, "-o", built, "--etcd-dir", live.etcd_dir, code=0)
    assert built.exists()
