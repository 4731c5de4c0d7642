"""Arbitrary shutdown records and server log lines are parsed or ignored safely."""

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.features.power.plans import startup
from requorum.operations.health import trends
from requorum.survey.evidence.shutdown_record import RecordedDisk, ShutdownRecord
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.decide import decide
from tests.helpers import evidence

ANY = st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.lists(st.integers(), max_size=2)
DURATIONS = st.from_regex(r"([0-9.]{1,4}(9{400})?[hmsµn]{0,2}){1,3}", fullmatch=True)


@given(at=ANY | st.datetimes().map(str), late=ANY | DURATIONS, noise=st.text())
def test_any_late_heartbeat_line_gives_a_finite_pause(at: Any, late: Any, noise: str) -> None:
    """This covers both of etcd's log formats."""
    lines = [
        json.dumps({"msg": "heartbeat on time", "ts": at, "exceeded-duration": late}),
        f"{at} W | etcdserver: heartbeat on time (exceeded the 1s timeout for {late}",
        f"{noise}heartbeat on time{noise}",
    ]
    assert 0 <= trends.longest_pause("\n".join(lines), 0) < float("inf")


NUMBERS = st.integers(0, 101) | st.integers()
DISKS = st.builds(
    RecordedDisk,
    member=st.sampled_from(["m1", "m2", "m3", ""]),
    member_id=st.integers(0, 3),
    term=st.integers(1, 3),
    index=NUMBERS,
    clock=st.floats(allow_nan=False, allow_infinity=False),
)


@pytest.mark.slow
@given(st.builds(ShutdownRecord, cluster_id=st.just(evidence.CLUSTER), disks=st.lists(DISKS, max_size=4).map(tuple)))
def test_startup_refuses_a_disk_that_is_behind_its_shutdown_record(record: ShutdownRecord) -> None:
    """This holds even after an interrupted run."""
    survey = evidence.survey(*(replace(evidence.sound(n), power_off=record, clock=1.0) for n in evidence.THREE))
    survey = shutdown_record.accept_short_wals(survey)
    startup.wrong_clocks(survey)
    decision = startup.decide(survey, decide(survey), interrupted=True, forced=False)
    if any((disk := record.disk(member.name)) and (disk.term, disk.index) > (2, 100) for member in survey.members):
        assert decision.action == "refuse"
