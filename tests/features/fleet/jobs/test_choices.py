"""An operator's choices reach the pod that plans the recovery."""

from dataclasses import replace

import pytest

from requorum.plans.choices import NO_CHOICES, Choices
from tests.features.fleet.jobs.test_pod import real

__all__ = ["real"]


@pytest.mark.slow
def test_later_jobs_keep_a_chosen_plan_until_it_is_discarded(kube, real):
    real.cut_power()
    saved = []
    for number, choices in enumerate([Choices(source="m1: bare db"), None, NO_CHOICES]):
        task = replace(kube.task("plan", batch=f"b{number}"), choices=choices)
        running = kube.start([task])
        kube.execute(task, 0, cluster=real.clusters["c1"])
        saved.append(running.result()[0].plan)
    assert [plan.verdict for plan in saved] == ["rebuild", "rebuild", "start as is"]
    assert saved[0] == saved[1]
