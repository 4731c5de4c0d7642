"""A failed probe is reported with its reason, and is never treated as a result."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments.container import restarts
from requorum.deployments.controlplane import pods
from requorum.hosts import machine
from requorum.hosts.system import commands, processes
from requorum.runs.support import live_guard
from requorum.survey.member import tls
from requorum.verdict.checks.certificates import expiry_warnings


def failing(error):
    def call(*_, **__):
        raise error

    return SimpleNamespace(name="node1", call=call)


STUCK = failing(commands.TimedOut(["program"], "did not end in time"))
LOST = failing(Unreachable("the connection dropped"))


def test_failed_time_service_probe_is_reported():
    assert "did not end in time" in machine.time_service(STUCK).fault


def test_unread_certificates_cause_an_expiry_warning():
    (reason,) = expiry_warnings({"node1": tls.kubernetes_certificates(STUCK)}, 0)
    assert "did not end in time" in reason.text


def test_unknown_docker_socket_state_is_an_error():
    with pytest.raises(RequorumError, match="did not end in time"):
        restarts.refuse_socket_activation(STUCK, "docker", "node1")


def test_an_unread_manifest_is_not_skipped():
    with pytest.raises(Unreachable):
        pods.read_launch(LOST, SimpleNamespace(manifest=Path("/manifests/kube-apiserver.yaml")))


def test_member_is_not_assumed_lost_if_the_probe_fails():
    plan, peer = SimpleNamespace(lost="m3", replaces=3), SimpleNamespace(id=3, peer_urls=["http://127.0.0.1:1"])
    with pytest.raises(RequorumError, match="the connection dropped"):
        live_guard.refuse_if_responding(plan, [peer], [LOST])


def test_lsof_failure_is_an_error(tmp_path):
    with pytest.raises(RequorumError, match="cannot determine"):
        processes.find_writers_with_lsof([str(tmp_path / "missing")])
