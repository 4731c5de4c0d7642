"""CronJobs on a real API server follow the fleet file."""

from collections import Counter
from dataclasses import replace

import pytest

from requorum.fleet.jobs import schedule

pytestmark = pytest.mark.slow


def test_cron_jobs_follow_the_fleet_file(kube):
    def changes(fleet, count=None, remove=False):
        lines = schedule.apply(fleet, fleet.clusters[:count], kube.target, remove=remove)
        return Counter(line.split()[1] for line in lines)

    assert changes(replace(kube.fleet, name="other"), 1) == {"created": 2}
    assert changes(kube.fleet) == {"created": 6}
    assert changes(kube.fleet, 1) == {"unchanged": 2}
    smaller = replace(kube.fleet, clusters=kube.fleet.clusters[:2], check_every=3600, backup_every=0)
    assert changes(smaller) == {"configured": 2, "deleted": 4}
    assert changes(smaller, 1, remove=True) == {"deleted": 1}
    assert changes(smaller, remove=True) == {"deleted": 1}
    assert len([*kube.api.list("CronJob")]) == 2
