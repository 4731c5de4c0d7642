"""Recoveries start in order, stop when asked, and are reported truthfully when a command is repeated."""

import os
import signal
from dataclasses import replace

import pytest

from requorum.features.fleet import plans
from requorum.features.fleet.engine import Progress
from requorum.features.fleet.local.engine import PARALLEL_RECOVERIES, LocalEngine
from requorum.features.fleet.workflows.rollout import Candidate, Rollout
from requorum.features.rehearsal.cluster import kill_processes_under
from requorum.operations.hosts import HostSelection
from tests.cli.clusters import corrupt_wal, truncate_wal_before_db
from tests.features.fleet import clusters
from tests.features.fleet.recovery_site import lost_writes
from tests.limits import scaled_timeout

pytestmark = pytest.mark.slow


class CtrlC(Progress):
    """Interrupts the command once, in a run's third phase."""

    sent = False

    def working(self, cluster, activity):
        if activity.startswith("3/") and not self.sent:
            self.sent = True
            signal.raise_signal(signal.SIGINT)


@pytest.fixture
def pair(etcd_dir, tmp_path):
    with clusters.running(tmp_path / "live", etcd_dir, 2) as fleet:
        fleet.cut_power()
        yield [*fleet.clusters.values()]


def test_ctrl_c_starts_nothing_more_and_the_same_command_continues(make_site, pair):
    site = make_site(*pair)
    site.scope = replace(site.scope, progress=CtrlC())
    stopped = site.recover()
    assert [result.state for result in stopped] == ["unfinished", "not-started"]
    assert [(result.state, result.plan) for result in site.recover()] == [("recovered", old.plan) for old in stopped]
    assert [*map(lost_writes, pair)] == [[], []]


def test_ctrl_c_before_a_task_begins_leaves_its_cluster_not_started(make_site, pair):
    class Early(LocalEngine):
        """Sends the signal as soon as it has taken a recovery, before a worker can begin."""

        def run(self, tasks, working):
            tasks = iter(tasks)
            if (first := next(tasks)).operation == "recover":
                signal.raise_signal(signal.SIGINT)
            yield from super().run([first, *tasks], working)

    site = make_site(*pair)
    site.scope = replace(site.scope, engine=Early(site.scope.fleet, HostSelection()))
    assert [result.state for result in site.recover()] == ["not-started", "not-started"]


def plan_on_one_host(site):
    """Plan every cluster's recovery, and record that the plans share a host."""
    candidates = []
    site.recover(dry_run=True)
    for cluster in site.scope.clusters:
        proposal = replace(plans.load(site.records, cluster.name).proposal, resources=("/node1:22", cluster.name))
        candidates.append(Candidate(cluster, plans.store(site.records, cluster.name, proposal)))
    return candidates


def roll_out(site, *candidates):
    rollout = Rollout(scope=site.scope, pending=[*candidates], wait=0)
    rollout.run()
    return rollout.outcomes


def test_clusters_that_share_a_host_take_turns(make_site, pair):
    site = make_site(*pair, parallel=None)
    first, second = roll_out(site, *plan_on_one_host(site))
    assert (first.cluster, first.state, second.state) == ("c1", "recovered", "recovered")
    assert first.finished <= second.started


def test_cluster_is_refused_while_another_command_recovers_its_hosts(make_site, pair):
    site = make_site(*pair)
    first, second = plan_on_one_host(site)
    other = site.pod(first.saved.digest, "STOP", "done", "lock")
    os.waitpid(other.pid, os.WUNTRACED)
    (refused,) = roll_out(site, second)
    assert (refused.state, refused.summary) == ("locked", "c1 is being recovered on the same hosts")
    other.send_signal(signal.SIGCONT)
    other.communicate(timeout=scaled_timeout(120))
    assert [result.state for result in roll_out(site, second)] == ["recovered"]


def test_default_parallelism_keeps_the_priorities_and_stops_after_two_failures(make_site, copies, crashed_one):
    down = [copies(crashed_one) for _ in range(PARALLEL_RECOVERIES + 2)]
    site = make_site(*down, parallel=None)
    site.scope = replace(site.scope, clusters=site.scope.clusters[::-1])
    outcomes = site.recover(show=lambda _: [corrupt_wal(cluster.first) for cluster in down])
    assert [result.state for result in (*outcomes[:2], outcomes[-1])] == ["refused", "refused", "not-started"]
    times = [result.approval.at for result in outcomes if result.approval]
    assert times == sorted(times)


@pytest.mark.etcd
def test_repeated_approval_succeeds_only_while_the_cluster_is_up(make_site, one):
    site = make_site(one)
    plan = site.perform("plan").plan
    first, again = site.approve(), site.approve()
    assert (again.state, again.exit_code, again.finished) == ("recovered", first.exit_code, first.finished)
    late = Rollout(scope=site.scope, pending=[Candidate(*site.scope.clusters, plans.load(site.records, "c1"))], wait=0)
    late.run()
    assert late.outcomes[0].approval == first.approval
    assert len(plans.approvals(site.records, "c1")) == 1
    kill_processes_under(one.root)
    assert site.approve(digest=plan.digest).state == "down"
    (second,) = site.recover()
    assert (second.state, lost_writes(one)) == ("recovered", [])
    assert second.plan.run != plan.run


@pytest.mark.etcd
@pytest.mark.parametrize("power_cut", [True, False])
def test_run_that_started_its_first_member_is_resumed(make_site, three, power_cut):
    site = make_site(three)
    plan = site.kill_pod_at("done", "start")
    if power_cut:
        kill_processes_under(three.root)
    (result,) = site.recover()
    assert (result.state, result.plan) == ("recovered", plan), result
    assert lost_writes(three) == []


@pytest.mark.etcd
def test_disk_that_a_second_power_cut_damaged_is_not_started(make_site, one):
    site = make_site(one)
    site.kill_pod_at("begin", "prove")
    one.call("/v3/kv/put", key="YQ==", value="YQ==")
    kill_processes_under(one.root)
    truncate_wal_before_db(one.first)
    before = one.disks()
    (result,) = site.recover()
    assert (result.state, one.disks()) == ("refused", before), result
