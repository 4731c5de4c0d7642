"""Draining more nodes than can be drained at once."""

import os
import shlex
import time
from dataclasses import replace

import pytest

from requorum.base.errors import RequorumError
from requorum.features.power.steps import drain
from requorum.hosts.connection import Connections, LocalConnection
from requorum.runs.kubernetes.kubectl import Kubectl
from requorum.runs.state.journal import Journal
from requorum.runs.support.context import Context
from tests.plans.test_plan import rebuild


def test_exception_cancels_queued_nodes(tmp_path, monkeypatch):
    calls, script = tmp_path / "calls", tmp_path / "kubectl"
    script.write_text(f"#!/bin/sh\necho >> {shlex.quote(str(calls))}\n")
    script.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    kubectl = Kubectl(host=LocalConnection(), kubeconfig=str(tmp_path / "config"))
    context = Context(journal=Journal(directory=tmp_path, plan=rebuild()), connections=Connections({}), ask=bool)
    names, deadline = [f"node{n}" for n in range(3 * drain.MAX_PARALLEL_DRAINS)], time.monotonic() + 30
    assert drain.drain_in_parallel(context, kubectl, names, deadline) == dict.fromkeys(names, "")

    calls.write_text("")
    first_only = iter([True])
    context = replace(context, interrupted=lambda: next(first_only, False))
    with pytest.raises(RequorumError):
        drain.drain_in_parallel(context, kubectl, names, deadline)
    assert len(calls.read_text().splitlines()) < drain.MAX_PARALLEL_DRAINS
