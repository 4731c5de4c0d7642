"""``requorum member`` while a quorum serves: a host that is gone, a member that serves alone, and a refused join."""

import shutil
import subprocess

import pytest

from lab.programs import run
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway

from .history import b64, write
from .process import wait_until
from .test_names import UNREACHABLE

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


def serve_alone(three, how, writes=0):
    """Start m3 as a cluster of its own, and return its process."""
    outlier = three.members[2]
    if how == "restored":
        shutil.rmtree(outlier.data_dir)
        flags = ["--name", outlier.name, "--initial-cluster", f"{outlier.name}={outlier.peer_url}"]
        flags += ["--initial-advertise-peer-urls", outlier.peer_url, "--data-dir", outlier.data_dir]
        subprocess.run([three.etcd_dir / "etcdutl", "snapshot", "restore", three.saved, *flags], check=True, timeout=60)
    else:
        three.set(outlier, force_new_cluster="true")
    (process,) = cluster.start([outlier], three.etcd_dir)
    three.running.append(process)
    if how == "forced":
        three.replace_in_config(outlier, "force-new-cluster: true", "")
    gateway = Gateway(outlier.client_url)
    for number in range(writes):
        gateway.call("/v3/kv/put", {"key": b64(f"/outlier/{number}"), "value": b64("x")})
    gateway.close()
    return process


def start_majority(three):
    """Start m1 and m2. They would exit if they reached a forced m3, which tells them that they were removed."""
    three.running += cluster.start(three.members[:2], three.etcd_dir)
    write(three, "majority", 30)


def confirmed(requorum, options):
    return "--yes", "--confirm", requorum.json("survey", *options)["verdict"]["cluster"]


def assert_healthy_with_the_majority_data(requorum, three):
    assert requorum.json("survey", "-i", three.inventory)["verdict"]["kind"] == "healthy"
    gateway = Gateway(three.members[2].client_url)
    try:
        assert gateway.call("/v3/kv/range", {"key": b64("/history/majority/29")})["count"] == "1"
    finally:
        gateway.close()


@pytest.mark.parametrize("fenced", [False, True])
def test_member_that_was_restored_alone_is_replaced_once_it_is_down(requorum, three, fenced):
    options = ("-i", three.inventory)
    process = serve_alone(three, "restored")
    if fenced:
        alone = (*options, "--hosts", "m3")
        requorum("fence", *alone, *confirmed(requorum, alone), code=0)
    else:
        process.terminate()
    process.wait(30)
    start_majority(three)
    requorum("member", "replace", "m3", *options, *confirmed(requorum, options), code=(0, 3))
    assert_healthy_with_the_majority_data(requorum, three)


def test_member_with_writes_of_its_own_is_replaced_only_after_its_data_is_moved_aside(requorum, three, tmp_path):
    options, data = ("-i", three.inventory), three.members[2].data_dir
    process = serve_alone(three, "forced", writes=60)
    process.terminate()
    process.wait(30)
    start_majority(three)
    requorum.fails("stopped-disk-ahead", "member", "replace", "m3", *options, *confirmed(requorum, options), code=4)
    data.rename(tmp_path / "abandoned")
    requorum("member", "replace", "m3", *options, *confirmed(requorum, options), code=(0, 3))
    assert_healthy_with_the_majority_data(requorum, three)


def test_a_removed_member_that_was_forced_is_not_ahead_of_the_cluster(requorum, three):
    """The flag only appends removals, on which etcd then panics. The serving members have lost nothing."""
    three.start()
    third = three.members[2]
    etcdctl = [three.etcd_dir / "etcdctl", f"--endpoints={three.first.client_url}", "member"]
    (member_id,) = (
        line.split(",")[0] for line in run([*etcdctl, "list"]).stdout.splitlines() if third.peer_url in line
    )
    wait_until(lambda: subprocess.run([*etcdctl, "remove", member_id], check=False).returncode == 0, "m3 is removed")
    three.running[2].wait(30)
    three.set(third, force_new_cluster="true")
    three.launch(third).wait(30)
    report = requorum.json("survey", "--verify", "-i", three.inventory)
    assert report["verdict"]["rule_code"] == "quorum-running"
    assert report["next"][0]["argv"][1] != "fence"


def test_member_of_a_host_that_is_gone_is_removed_and_a_join_is_refused(requorum, three):
    options = ("-i", three.inventory)
    requorum.fails("no-quorum", "member", "join", "m3", *options, "--dry-run", code=4)
    start_majority(three)
    requorum.fails("host-not-blank", "member", "join", "m3", *options, *three.yes, code=4)
    requorum.fails("member-healthy", "member", "join", "m2", *options, *three.yes, code=4)
    requorum.fails("usage", "member", "join", "m9", *options, *three.yes, code=2)
    three.inventory.write_text(three.inventory.read_text() + UNREACHABLE)
    requorum.fails("unreachable", "member", "join", "m3", *options, *three.yes, code=5)

    remove = ("member", "replace", "m3", "--powered-off", "m3", *options, *three.yes)
    report = requorum.json(*remove, code=3)
    assert report["removed"] == "m3"
    assert ("member-removed-only", "m3") in [(it["code"], it["subject"]) for it in report["warning_reasons"]]
    listed = requorum.json("survey", *options)["survey"]["members"][0]["live"]["members"]
    assert sorted(peer["name"] for peer in listed) == ["m1", "m2"]
    requorum.fails("not-a-member", *remove, code=4)
