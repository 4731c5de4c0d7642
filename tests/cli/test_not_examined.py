"""A member that could not be queried is not down, and nothing suggests stopping it."""

import json
import signal
import socket

import pytest

from requorum.features.rehearsal import cluster

from . import secured
from .process import finding_codes, wait_until

pytestmark = pytest.mark.etcd


@pytest.fixture
def lay_out(tmp_path, etcd_dir):
    yield lambda size: secured.lay_out(tmp_path / "cluster", etcd_dir, size)
    cluster.kill_processes_under(tmp_path / "cluster")


def states(report):
    return [item["state"] for item in report["verdict"]["member_states"]]


def test_a_timeout_is_not_a_lost_quorum(requorum, one):
    one.start()
    revision = one.revision()
    one.running[0].send_signal(signal.SIGSTOP)
    where = ("-i", one.inventory)
    survey = requorum.start("survey", *where, "-o", "json")
    check = requorum.start("check", *where, "-o", "json")
    fence = requorum.start("fence", *where)
    refused = requorum.fails("members-not-examined", "recover", *where, *one.yes)
    surveyed, checked = (json.loads(child.communicate(timeout=120)[0]) for child in (survey, check))
    assert (surveyed["verdict"]["rule_code"], states(surveyed)) == ("members-not-examined", ["not examined"])
    assert finding_codes(checked, "danger") == ["quorum-unknown"]
    assert {step["argv"][1] for step in (*surveyed["next"], *checked["next"])} == {"survey"}
    assert "requorum survey" in refused.err
    fence.communicate(timeout=120)
    assert fence.returncode == 4
    one.running[0].send_signal(signal.SIGCONT)
    assert one.revision() == revision


@pytest.mark.slow
def test_a_failed_tls_check_is_not_a_lost_quorum(requorum, lay_out):
    live = lay_out(1)
    live.use_tls()
    live.start()
    try:
        live.certificate("ca", signed=False)  # etcd still trusts only the earlier CA
        live.certificate("member")
        report = requorum.json("survey", "-i", live.inventory)
        assert (report["verdict"]["rule_code"], states(report)) == ("members-not-examined", ["not examined"])
        requorum.fails("members-not-examined", *live.command("recover"))
        assert live.running[0].poll() is None
    finally:
        live.kill()


@pytest.mark.slow
def test_a_member_that_waits_for_its_first_quorum_is_down(requorum, lay_out):
    live = lay_out(3)
    live.launch(live.members[:1])

    def answers_peers():
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", int(live.first.peer_url.rpartition(":")[2]))):
                return False
            probe.sendall(b"GET /version HTTP/1.0\r\n\r\n")
            return probe.recv(1)

    try:
        wait_until(answers_peers, "etcd serves its peers")
        assert states(requorum.json("survey", "-i", live.inventory)) == ["down"] * 3
    finally:
        live.kill()
