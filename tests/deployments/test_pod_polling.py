"""Waiting for static pods to stop."""

from typing import Any

import pytest

from requorum.base.errors import RequorumError
from requorum.deployments.controlplane import pods
from requorum.deployments.staticpod import driver
from requorum.deployments.staticpod.values import ControlPod, StaticPodDeployment
from requorum.hosts.system import cri, processes

POD = ControlPod(manifest="/manifests/api.yaml", program="kube-apiserver", pod="api", namespace="ns", socket="")


class ScriptedHost:
    """A host without files that returns ``results`` to successive polls and executes nothing."""

    def __init__(self, *results: object) -> None:
        self.results = list(results)
        self.stops = 0

    def call(self, function: object, *_: object, **__: object) -> object:
        if function is processes.stop_processes:
            self.stops += 1
            return ()
        if function is cri.list_running_containers:
            return self.results.pop(0)
        raise FileNotFoundError


def test_a_control_plane_container_that_starts_late_is_stopped_too():
    host: Any = ScriptedHost(("abc123",), ())
    pods.stop(host, [POD], [POD.program], 0)
    assert (host.stops, host.results) == (2, [])


def test_timeouts_report_the_last_result(monkeypatch):
    monkeypatch.setattr(processes, "STOP_SECONDS", 0)
    monkeypatch.setattr(driver, "POD_STOP_SECONDS", 0)
    host: Any = ScriptedHost(("abc123",), ("def456",))
    with pytest.raises(RequorumError, match="abc123"):
        pods.stop(host, [POD], [POD.program], 0)
    with pytest.raises(RequorumError, match="def456"):
        driver._wait_until_gone(host, StaticPodDeployment(), sandbox=True)
