"""A fleet runs only the plans that lose nothing or were approved, and only on the disks that they were made for."""

from random import Random

import pytest

from requorum.base.errors import Locked, Refused, UsageError
from requorum.features.fleet import plans
from requorum.features.fleet.tasks import approved_run
from requorum.features.rehearsal import damage
from requorum.features.rehearsal.cluster import kill_at_once
from requorum.operations.hosts import HostSelection, open_cluster
from requorum.operations.operator import Operator
from tests.cli import history
from tests.cli.clusters import corrupt_wal, most_lagging
from tests.cli.originals import Originals
from tests.cli.process import wait_until
from tests.features.fleet import clusters
from tests.features.fleet.recovery_site import lost_writes


def test_plain_power_cut_needs_no_approval_and_keeps_its_digest(make_site, one):
    site, before = make_site(one), one.disks()
    result = site.perform("plan")
    assert (result.state, result.plan.automatic, result.plan.loss_at_most) == ("not-started", True, 0)
    assert site.perform("plan").plan == result.plan
    assert one.disks() == before


def test_lossless_rebuild_needs_approval(make_site, one):
    corrupt_wal(one.first)
    result = make_site(one).perform("plan")
    assert (result.state, result.plan.verdict, result.plan.automatic) == ("needs-approval", "rebuild", False)
    assert result.next_args == ("fleet", "approve", "c1")


@pytest.mark.slow
def test_fence_invalidates_a_plan_and_makes_the_next_one_need_approval(make_site, one, requorum):
    site = make_site(one)
    plan = site.perform("plan").plan
    requorum("fence", "-i", one.inventory, *one.yes, code=0)
    assert site.run(plan.digest).code == "plan-outdated"
    result = site.perform("plan")
    assert (result.state, result.plan.verdict) == ("needs-approval", "start as is")


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        damage.value_flipped,
        *(
            change
            for change in (damage.last_wal_cut_between_records, damage.db_gone, damage.disk_gone, damage.leaf_zeroed)
        ),
    ],
)
def test_change_to_a_disk_that_the_plan_does_not_need_is_refused(make_site, three, change):
    site, member = make_site(three), most_lagging(three)
    corrupt_wal(member)
    plan = site.perform("plan").plan
    change(member.data_dir, Random(1))
    before = three.disks(), three.configs()
    result = site.run(plan.digest)
    assert (result.exit_code, result.code, result.next_args) == (4, "plan-outdated", ("fleet", "recover", "c1"))
    assert (three.disks(), three.configs()) == before


@pytest.mark.slow
def test_repaired_disk_is_refused_too(make_site, one):
    site, intact = make_site(one), one.wal.read_bytes()
    corrupt_wal(one.first)
    plan = site.perform("plan").plan
    one.wal.write_bytes(intact)
    assert site.run(plan.digest).code == "plan-outdated"
    assert site.perform("plan").plan.automatic


@pytest.mark.slow
def test_edited_plan_or_configuration_is_refused(make_site, one):
    site = make_site(one)
    plan = site.perform("plan").plan
    content = site.records.read("saved-plan", "c1")
    site.records.write("saved-plan", "c1", content.replace(b'"bump":0', b'"bump":1'))
    assert site.run(plan.digest).code == "plan-outdated"
    site.records.write("saved-plan", "c1", content)
    one.set(one.first, max_txn_ops="256")
    assert site.run(plan.digest).code == "plan-outdated"


def test_nothing_is_approved_without_the_plan_its_digest_and_the_name(make_site, one):
    site = make_site(one)
    with pytest.raises(Refused):
        site.approve()
    digest = site.perform("plan").plan.digest
    for arguments, code in [
        ({"digest": "0" * 12}, "plan-outdated"),
        ({"confirm": "test"}, "not-confirmed"),
        ({"digest": "sha256:"}, "usage"),
    ]:
        with pytest.raises((Refused, UsageError)) as raised:
            site.approve(**arguments)
        assert raised.value.code == code
    assert site.approve(digest=digest[7:19], dry_run=True).next_args[-1] == digest
    assert plans.approvals(site.records, "c1") == ()


def test_cluster_without_data_gets_no_plan(make_site, one):
    damage.disk_gone(one.data, Random(1))
    one.saved.unlink()
    result = make_site(one).perform("plan")
    assert (result.exit_code, result.plan, result.next_needs) == (6, None, "snapshot")
    assert result.next_args == ("fleet", "recover", "c1", "--snapshot", "FILE")


@pytest.mark.slow
def test_two_failures_in_a_row_stop_the_rollout(make_site, copies, crashed_one):
    down = [copies(crashed_one) for _ in range(3)]
    site = make_site(*down)
    outcomes = site.recover(show=lambda _: [corrupt_wal(cluster.first) for cluster in down])
    assert [result.state for result in outcomes] == ["refused", "refused", "not-started"]
    assert plans.approvals(site.records, "c3") == ()


@pytest.mark.slow
def test_declined_confirmation_saves_the_plan_and_starts_nothing(make_site, one):
    site = make_site(one)
    with pytest.raises(Refused):
        site.recover(Operator(attended=True))
    assert plans.load(site.records, "c1")
    assert plans.approvals(site.records, "c1") == ()


@pytest.mark.slow
def test_restart_replaces_a_damaged_plan(make_site, one):
    site = make_site(one)
    site.records.write("saved-plan", "c1", b"{")
    assert site.recover(dry_run=True)[0].code == "usage"
    assert site.recover(dry_run=True, restart=True)[0].state == "not-started"


@pytest.mark.slow
def test_success_resets_the_count_of_failures(make_site, etcd_dir, tmp_path):
    with clusters.running(tmp_path / "live", etcd_dir, 4) as fleet:
        fleet.cut_power()
        down = [*fleet.clusters.values()]
        site = make_site(*down)
        outcomes = site.recover(show=lambda _: [corrupt_wal(cluster.first) for cluster in down[::2]])
        assert [result.state for result in outcomes] == ["refused", "recovered"] * 2
        assert [result.state for result in site.recover()] == ["needs-approval", "ok"] * 2
        assert site.approve().state == "recovered"
        assert lost_writes(down[0]) == []


@pytest.mark.slow
@pytest.mark.etcd
def test_cluster_that_is_listed_twice_is_recovered_once(make_site, one):
    first, second = make_site(one, one, parallel=2).recover()
    assert (first.state, second.state) == ("recovered", "warning")
    assert first.finished <= second.started


@pytest.mark.slow
@pytest.mark.etcd
@pytest.mark.parametrize(("writes", "state"), [(0, "recovered"), (1, "refused")])
def test_elections_do_not_change_the_disks_but_writes_do(make_site, one, writes, state):
    site = make_site(one)
    plan = site.perform("plan").plan
    for _ in range(2):
        one.start()
        for _ in range(writes):
            one.call("/v3/kv/put", key="YQ==", value="YQ==")
        one.kill()
    result = site.run(plan.digest)
    assert result.state == state, result


@pytest.mark.slow
def test_survivor_that_runs_without_a_leader_can_be_approved(make_site, etcd_dir, tmp_path):
    with clusters.running(tmp_path / "live", etcd_dir, 1, members=3) as fleet:
        cluster = fleet.clusters["c1"]
        cluster.call("/v3/kv/put", key="YQ==", value="YQ==")
        kill_at_once(cluster.running[1:])
        for member in cluster.members[1:]:
            damage.disk_gone(member.data_dir, Random(1))
        site = make_site(cluster)
        wait_until(lambda: site.perform("plan").state == "needs-approval", "the leader is lost")
        result = site.approve()
        assert result.state == "recovered", result


@pytest.mark.slow
@pytest.mark.etcd
def test_cluster_that_was_shut_down_stays_down(make_site, one, requorum):
    one.start()
    requorum("shutdown", "-i", one.inventory, *one.yes, code=(0, 3))
    (result,) = make_site(one).recover()
    assert (result.state, result.next_args) == ("needs-approval", ("startup",))


@pytest.mark.slow
def test_run_that_was_rolled_back_while_its_process_was_cut_off_stays_rolled_back(make_site, one, requorum, tmp_path):
    site, originals = make_site(one), Originals(one)
    plan = site.kill_pod_at("done", "fence")
    saved, approval = plans.load(site.records, "c1"), plans.approve(site.records, "c1", plan.digest, "approver")
    with open_cluster(HostSelection(inventory_path=one.inventory)) as access:
        journal = approved_run.claim(saved.plan, access)
        access.connections["m1"].close()  # the claim ends with the connection
        history.elsewhere(requorum, tmp_path / "elsewhere")("rollback", plan.run, "-i", one.inventory, *one.yes, code=0)
        with pytest.raises(Locked) as caught:
            approved_run.finish(saved.proposal, approval, journal, access, Operator(yes=True, confirm=one.confirm))
    assert caught.value.code == "lock-lost"
    assert originals.changed(one.members) == []
