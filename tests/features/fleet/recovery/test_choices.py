"""An operator's choice of source or hosts gives a plan that needs approval, and lasts while it is valid."""

import shlex
import socket
from random import Random

import pytest

from requorum.features.fleet import plans
from requorum.features.rehearsal import damage
from requorum.plans.choices import NO_CHOICES, Choices
from tests.cli.clusters import corrupt_wal
from tests.cli.slow_hosts import SlowHosts
from tests.features.fleet import clusters
from tests.features.fleet.recovery_site import lost_writes

OFF = Choices(powered_off=("m3",))


@pytest.fixture
def outage(three, tmp_path, monkeypatch):
    """Put m3 behind a fake ssh that fails while the returned file exists."""
    hosts, flag = SlowHosts(tmp_path / "bin", python=True), tmp_path / "off"
    ssh = hosts.directory / "ssh"
    failure = f"[ ! -e {flag} ] || {{ echo 'ssh: connect to host m3 port 22: No route to host' >&2; exit 255; }}"
    ssh.write_text(ssh.read_text().replace("exec 3<&0", f"{failure}\nexec 3<&0"))
    flag.touch()
    monkeypatch.setenv("PATH", hosts.path)
    three.inventory.write_text(
        three.inventory.read_text().partition("  m3:")[0] + "  m3: {roles: [etcd], address: 127.0.0.3}\n"
    )
    return flag


def test_choices_apply_to_exactly_one_cluster(make_site, one, requorum):
    path = make_site(one, one).scope.fleet.path
    assert "2 are selected" in requorum("fleet", "recover", "-f", path, "--without", "m1", code=2).err


@pytest.mark.slow
def test_chosen_plan_lasts_until_it_is_discarded_or_the_disks_change(make_site, one):
    site = make_site(one)
    chosen = site.perform("plan", choices=Choices(source="m1: db + own log"))
    assert (chosen.state, chosen.plan.verdict) == ("needs-approval", "rebuild")
    assert site.perform("plan", choices=Choices(source="typo")).plan is None
    assert site.perform("plan").plan == chosen.plan
    assert site.perform("plan", choices=NO_CHOICES).plan.automatic
    site.perform("plan", choices=Choices(source="m1: db + own log"))
    corrupt_wal(one.first)
    site.perform("plan")
    assert plans.load(site.records, "c1").proposal.choices == NO_CHOICES


@pytest.mark.slow
def test_chosen_plan_outlasts_an_outage_of_its_backup(make_site, one, tmp_path):
    with one.inventory.open("a") as file:
        file.write(f"snapshots: [{one.saved}]\n")
    site = make_site(one)
    plan = site.perform("plan", choices=Choices(source=f"snapshot {one.saved}")).plan
    moved = one.saved.rename(tmp_path / "away")
    assert site.perform("plan").state == "failed"
    moved.rename(one.saved)
    assert site.perform("plan").plan == plan


@pytest.mark.slow
@pytest.mark.etcd
def test_cluster_with_a_dead_host_is_recovered_after_approval(make_site, three, outage):
    site = make_site(three)
    refused = site.perform("plan")
    assert "with --powered-off m3: start as is, no write lost" in refused.hint
    assert "--powered-off" not in refused.next_args
    plan = site.perform("plan", choices=OFF).plan
    assert [(result.state, result.plan) for result in site.recover()] == [("needs-approval", plan)]
    assert site.kill_pod_at("done", "fence") == plan
    assert site.perform("plan").plan == plan
    for _ in range(2):
        result = site.approve()
        assert (result.state, result.exit_code) == ("recovered", 3), result
    assert lost_writes(three, three.members[:2]) == []


@pytest.mark.slow
def test_plan_is_refused_once_its_dead_host_is_back(make_site, three, outage):
    site = make_site(three)
    plan = site.perform("plan", choices=OFF).plan
    outage.unlink()
    assert site.run(plan.digest).code == "plan-outdated"


@pytest.mark.slow
@pytest.mark.etcd
def test_plan_is_refused_if_the_member_that_was_declared_off_listens(make_site, three):
    site = make_site(three)
    plan = site.perform("plan", choices=OFF).plan
    with socket.create_server(("127.0.0.1", int(three.members[2].peer_url.rpartition(":")[2]))):
        assert site.run(plan.digest).code == "member-running"


@pytest.mark.slow
@pytest.mark.etcd
def test_excluded_member_is_left_unchanged(make_site, three, requorum):
    site, before = make_site(three), three.disks()["m3"]
    requorum("fleet", "recover", "c1", "-f", site.scope.fleet.path, "--without", "m3", code=4, answers=True)
    assert site.recover()[0].state == "needs-approval"
    result = site.approve()
    assert (result.state, three.disks()["m3"]) == ("recovered", before), result


@pytest.mark.slow
def test_next_commands_lead_through_a_lossy_salvage(make_site, etcd_dir, tmp_path, requorum):
    with clusters.running(tmp_path / "live", etcd_dir, 1) as fleet:
        fleet.cut_power(200)
        cluster = fleet.clusters["c1"]
        damage.leaf_zeroed(cluster.data, Random(1))
        cluster.wal.unlink()
        site = make_site(cluster)
        (row,) = requorum.json("fleet", "recover", "-f", site.scope.fleet.path, "--dry-run", code=4, answers=True)[
            "clusters"
        ]
        assert "with --source" in row["summary"]
        requorum(*shlex.split(row["next_command"])[1:], code=4, answers=True)
        assert site.recover()[0].state == "needs-approval"
        result = site.approve()
        assert result.state == "recovered", result
