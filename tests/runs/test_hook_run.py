"""The environment that hooks receive, and the readiness check that precedes them."""

import json
import socket
from dataclasses import replace

import pytest

from requorum.base.messages.reasons import Reason, with_warnings
from requorum.hosts.connection import Connections
from requorum.hosts.ssh.address import HERE
from requorum.plans.model import PlanHook, PlanHost
from requorum.runs.engine import runbook
from requorum.runs.hooks import preparation
from requorum.runs.state.journal import Journal
from requorum.survey.evidence.model import ControlPod
from tests.plans.test_plan_regressions import REBUILD

PROVEN = with_warnings(replace(REBUILD, source=None, unproven="", loss_at_most=0), ())


def hook_variables(plan, tmp_path):
    env = preparation.environment(Journal(directory=tmp_path, plan=plan), "apps")
    return {name.removeprefix(preparation.PREFIX): value for name, value in env.items()}


@pytest.mark.parametrize(
    ("plan", "loss"),
    [
        (PROVEN, ("none", "0")),
        (replace(PROVEN, loss_at_most=7), ("bounded", "7")),
        (replace(PROVEN, loss_at_most=-1), ("unknown", "")),
        (replace(PROVEN, unproven="a voter was not read"), ("unknown", "")),
        (with_warnings(PROVEN, [Reason(code="divergent-writes-lost", text="x")]), ("unknown", "")),
        (replace(PROVEN, kind="startup"), ("", "")),
    ],
)
def test_a_loss_is_bounded_only_if_it_is_proven(plan, loss, tmp_path):
    variables = hook_variables(plan, tmp_path)
    assert (variables["LOSS"], variables["LOST_MAX"]) == loss


def test_host_supplied_text_reaches_neither_a_shell_nor_a_runbook(tmp_path):
    hook = PlanHook(name="planted", run_on="local", seconds=1, command=("planted",))
    plan = replace(REBUILD, cluster="a $(b);\n\0-12345678", hooks=(hook,))
    assert hook_variables(plan, tmp_path)["CLUSTER"] == "a___b____"
    assert not [line for line in runbook.remaining_lines(plan, ()) if hook.name in line]


def test_hooks_wait_for_an_api_server_that_is_not_listening(tmp_path):
    with socket.socket() as closed, Connections({"cp": HERE}) as connections:
        closed.bind(("127.0.0.1", 0))
        command = ["kube-apiserver", f"--secure-port={closed.getsockname()[1]}"]
        spec = {"containers": [{"name": "kube-apiserver", "image": "x", "command": command}]}
        manifest = tmp_path / "kube-apiserver.yaml"
        manifest.write_text(json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec}))
        pod = ControlPod(
            program="kube-apiserver", pod="a-cp", namespace="kube-system", socket="", manifest=str(manifest)
        )
        journal = Journal(directory=tmp_path, plan=replace(REBUILD, hosts=(PlanHost(name="cp", pods=(pod,)),)))
        for need_all in (True, False):
            readiness = preparation.probe(journal, connections, need_all=need_all)
            assert readiness.obstacle
            assert readiness.ready == ()
