"""When a run waits for kubelet, and when it does not query kubelet at all."""

import os
import shlex
import time

import pytest

from requorum.deployments.staticpod import driver
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import commands
from requorum.plans.model import PlanHost
from requorum.runs.steps.common import start_services
from tests.helpers.stand_in_host import StandInHost

RUNTIME_DOWN = "failed to run Kubelet: validate service connection: validate CRI v1 runtime API for endpoint"
SWAP_ON = "failed to run Kubelet: running with swap on is not supported"


@pytest.fixture
def host(tmp_path, monkeypatch):
    stand_in = StandInHost(tmp_path / "host")
    monkeypatch.setattr(commands, "PATH", str(stand_in.bin))
    return stand_in


def pod_failure_reason(host, state, journal, result="exit-code"):
    """Return why a pod that was just started will not run, given that kubelet has exited with this journal line."""
    host.report_unit(ActiveState=state, MainPID=0, InvocationID="0123abcd", Result=result, ExecMainCode=1)
    host.install("journalctl", f"echo {shlex.quote(journal)}")
    manifest = host.root / "etcd.yaml"
    manifest.touch()
    later = time.time() + 3600  # the manifest's age stays 0, however slowly the test runs
    os.utime(manifest, (later, later))
    pod = StaticPodDeployment(manifests=(str(manifest),), pod="etcd-cp1", namespace="kube-system", container="etcd")
    return driver.failure_reason(LocalConnection(), pod, [host.root / "data"])


def test_kubelet_restarting_until_its_runtime_responds_is_not_a_failure(host):
    assert pod_failure_reason(host, "activating", RUNTIME_DOWN) == ""


def test_kubelet_between_two_starts_without_an_error_is_not_a_failure(host):
    assert pod_failure_reason(host, "activating", "", result="success") == ""


@pytest.mark.parametrize(
    ("state", "journal"), [("failed", RUNTIME_DOWN), ("activating", SWAP_ON)], ids=["no restart", "other error"]
)
def test_other_kubelet_failures_are_reported_with_the_journal_line(host, state, journal):
    assert journal in pod_failure_reason(host, state, journal)


def test_host_without_an_api_server_needs_no_systemd(host):
    assert start_services.wait_until_ready(LocalConnection(), PlanHost(name="m1")) == ()
