"""The notices shown before a recovery, a shutdown or a defragmentation."""

from dataclasses import replace

import pytest

from requorum.cli.render import power as render_power
from requorum.etcd import versions
from requorum.features.power.plans import shutdown
from requorum.plans import outage
from requorum.plans.model import PlanHost, PowerSettings
from requorum.plans.recover import make_plan
from requorum.verdict.decide import decide
from tests.helpers.clusters import KUBELET, RUNNING, cluster, host, serving, stopped


def announcement_lines(*members, hosts=()):
    survey = cluster(*members, hosts=hosts)
    return outage.announcement(make_plan(survey, decide(survey), run="r1", bin_dir="/opt")).splitlines()


def test_stopped_services_are_announced_as_already_down():
    idle = [host("host1", services=(replace(KUBELET, active="inactive"),))]
    lines = announcement_lines(stopped(1), stopped(2), stopped(3), hosts=idle)
    assert "these stopped services" in lines[0]
    assert lines[1:3] == ["  on host1: kubelet, etcd", "  on host2, host3: etcd"]


def test_running_services_are_announced_first():
    lines = announcement_lines(
        stopped(1), stopped(2), stopped(3, process=RUNNING), hosts=[host("host1", services=(KUBELET,))]
    )
    assert lines[1:4] == ["  on host1: kubelet", "  on host3: etcd", "  on host1, host2: etcd (already down)"]


@pytest.mark.parametrize("poweroff", [True, False])
@pytest.mark.parametrize("already_down", [True, False])
def test_a_dry_run_lists_the_machines_that_are_powered_off(capsys, poweroff, already_down):
    survey = cluster(*map(serving, (1, 2, 3)), hosts=[host("host1"), host("cp1", roles=("control-plane",))])
    power = PowerSettings(poweroff=poweroff, workers=(PlanHost(name="worker1"),))
    plan = shutdown.shutdown_plan(survey, decide(survey), power, (), run="r1-off", bin_dir="/opt", stopped_units=())
    render_power.print_plan(replace(plan, phases=()) if already_down else plan, commands=True)
    off = [
        line.split()[0]
        for line in capsys.readouterr().out.splitlines()
        if line.endswith("systemctl poweroff --ignore-inhibitors")
    ]
    assert off == (["[worker1]", "[cp1]", "[host1]"] if poweroff else [])


@pytest.mark.parametrize(("version", "count"), [("3.5.5", 2), ("3.5.19", 1), ("3.5.23", 0), ("3.6.4", 1), ("", 0)])
def test_defragmentation_bugs_by_version(version, count):
    assert len(versions.defragmentation_bugs(version)) == count
