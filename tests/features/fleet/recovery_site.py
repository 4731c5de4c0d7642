"""Drive the recovery workflows on real clusters."""

import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from requorum.features.fleet import plans
from requorum.features.fleet.definition import fleet_file
from requorum.features.fleet.engine import Progress, Scope, Task
from requorum.features.fleet.local.engine import LocalEngine
from requorum.features.fleet.tasks.perform import perform
from requorum.features.fleet.workflows import approve, batches, recover
from requorum.features.rehearsal.audit import audit
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator
from tests.limits import scaled_timeout

YES = Operator(yes=True, confirm="test")


class Site:
    """A fleet of the clusters c1 to cN, in priority order. Methods without a name act on c1."""

    def __init__(self, requorum, clusters, parallel):
        self.requorum, path = requorum, requorum.state.with_name("fleet.yaml")
        entries = []
        for number, cluster in enumerate(clusters, 1):
            inventory = cluster.inventory.with_name(f"c{number}.yaml")
            inventory.write_text(cluster.inventory.read_text())
            entries.append({"inventory": str(inventory), "name": f"c{number}", "priority": 100 - number})
        path.write_text(json.dumps({"fleet": "test", "clusters": entries}))
        fleet = fleet_file.load(path)
        engine = LocalEngine(fleet, HostSelection(), parallel=parallel)
        self.records = engine.records
        self.scope = Scope(fleet=fleet, clusters=fleet.clusters, engine=engine, progress=Progress())

    def perform(self, operation, approval=None, choices=None):
        task = Task(
            operation=operation,
            cluster=self.scope.clusters[0],
            batch=batches.new().id,
            approval=approval,
            choices=choices,
        )
        return perform(task, self.records, HostSelection(), str, bool)

    def run(self, digest):
        return self.perform("recover", plans.approve(self.records, "c1", digest, "approver"))

    def recover(self, operator=YES, *, show=str, restart=False, dry_run=False):
        """Run `fleet recover`, and return the deciding results in the order of the fleet file."""
        report = recover.recover(self.scope, operator, show=show, timeout=0, wait=0, restart=restart, dry_run=dry_run)
        return [row.results[-1] for row in sorted(report.clusters, key=lambda row: row.name)]

    def approve(self, *, confirm="c1", digest="", dry_run=False):
        scope, operator = replace(self.scope, clusters=self.scope.clusters[:1]), Operator(yes=True, confirm=confirm)
        report = approve.approve(scope, operator, show=lambda *_: None, digest=digest, wait=0, dry_run=dry_run)
        return report.clusters[0].results[-1]

    def pod(self, digest, *halt):
        """Start a "recover" task in a process with an empty state directory."""
        state = self.requorum.state.with_name(f"pod{len(self.requorum.started)}")
        arguments = [self.scope.fleet.path, self.records.directory, digest, *halt]
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.features.fleet.recovery_worker", *arguments],
            cwd=Path(__file__).parents[3],
            env={**os.environ, "REQUORUM_STATE_DIR": str(state)},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.requorum.started.append(process)
        return process

    def kill_pod_at(self, event, kind):
        """Plan a recovery, run it until a journal event, and return the plan's summary."""
        plan = self.perform("plan").plan
        process = self.pod(plan.digest, "KILL", event, kind)
        output = process.communicate(timeout=scaled_timeout(120))
        assert process.returncode < 0, output
        return plan


@pytest.fixture
def make_site(requorum, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(requorum.state))
    return lambda *clusters, parallel=1: Site(requorum, clusters, parallel)


def lost_writes(cluster, members=()):
    result = audit(cluster.operations, {member.name: member.client_url for member in members or cluster.members})
    assert result.acknowledged
    return [*result.lost, *result.wrong]
