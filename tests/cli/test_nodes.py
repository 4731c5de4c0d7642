"""Shutdown and startup with a real API server."""

import json
import os
import sys
from pathlib import Path

import pytest

from lab.programs import run
from lab.servers import apiserver
from lab.servers.apiserver import NODES
from requorum.features.power.plans.shutdown import SNAPSHOTS_KEPT
from requorum.features.rehearsal import cluster
from requorum.runs.state.formats import SHUTDOWN_SNAPSHOT
from requorum.survey.evidence.model import SHUTDOWN
from tests.features.power.test_kubernetes_api import NAMES, STRIP, register

pytestmark = pytest.mark.slow


def test_shutdown_and_startup_handle_mixed_absent_kubelets_without_managed_fields(etcd_dir, tmp_path):
    with apiserver.running(tmp_path, etcd_dir) as server:

        def requorum(*words):
            argv = [sys.executable, "-m", "requorum", *words, "-i", server.inventory, "--kubeconfig", server.kubeconfig]
            env = {"PATH": f"{server.binaries}:{os.defpath}", "HOME": str(tmp_path)}
            result = run([*argv, "--output=json"], env=env, check=False, seconds=600)
            assert result.returncode in (0, 3), result.stderr
            return json.loads(result.stdout)

        register(server, 12)
        server.request("PATCH", f"{NODES}/{NAMES[0]}/status", {"status": {"nodeInfo": {"kubeletVersion": "v1.30.0"}}})
        server.request("PATCH", f"{NODES}/{NAMES[0]}", {"spec": {"unschedulable": True}})
        plan = requorum("shutdown", "--dry-run")
        yes, work = ("--yes", "--confirm", plan["cluster"]), Path(plan["members"][0]["place"]["work"])
        for number in range(5):
            (old := work / f"20200101-00000{number}-abcd{SHUTDOWN}").mkdir(parents=True)
            (old / SHUTDOWN_SNAPSHOT).touch()

        report = requorum("shutdown", *yes)
        assert "upgrade-in-progress" in [reason["code"] for reason in report["warning_reasons"]]
        assert len([*work.glob(f"*/{SHUTDOWN_SNAPSHOT}")]) == SNAPSHOTS_KEPT

        server.stop()
        booted = cluster.start([server.etcd], etcd_dir)
        try:
            server.start()
            for name in NAMES[:12]:
                server.request("PATCH", f"{NODES}/{name}", STRIP)
            report = requorum("startup", *yes, "--ready-timeout=1s")
            assert server.node_names(cordoned=True) == report["left_cordoned"] == NAMES[:1]
            assert [reason["subject"] for reason in report["warning_reasons"]] == NAMES[:12]
        finally:
            cluster.kill_at_once(booted)
