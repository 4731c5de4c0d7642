"""A run reports that there was no old data only if that also holds for the members that it left out."""

from dataclasses import replace

import pytest

from requorum.plans.skip_host import skip_hosts
from requorum.runs.state.journal import DONE, Journal
from requorum.runs.steps.common import set_aside
from tests.plans.test_plan_regressions import REBUILD, START


@pytest.mark.parametrize(("moved", "left_out_bytes", "expected"), [(0, 0, True), (2, 0, False), (0, 4096, False)])
def test_the_data_of_a_left_out_member_counts(tmp_path, moved, left_out_bytes, expected):
    *rebuilt, last = REBUILD.members
    last = replace(last, host="gone", place=replace(last.place, used=left_out_bytes))
    plan = skip_hosts(replace(REBUILD, members=(*rebuilt, last)), {"gone": "unreachable"})
    journal = Journal(directory=tmp_path, plan=plan)
    for step in (step for phase in plan.phases for step in phase.steps):
        if step.kind == set_aside.STEP.kind and step.member != last.name:
            journal.write(DONE, step.id, step.member, local_only=True, result={"moved": moved})
    assert set_aside.found_no_data(journal) == expected


def test_a_start_as_is_has_old_data(tmp_path):
    assert not set_aside.found_no_data(Journal(directory=tmp_path, plan=START))
