"""Explanations of etcd's alarms, and the advice for clearing them."""

import pytest

from requorum.runs.verify import alarms
from requorum.runs.verify.alarms import Alarm

ETCDCTL = "etcdctl --endpoints=http://10.0.0.1:2379"
NAMES = {1: "m1", 2: "m2"}


def explanation(*raised: tuple[int, int]) -> str:
    """Return the explanation for alarms given as (member ID, alarm type)."""
    response = {"alarms": [{"memberID": member, "alarm": kind} for member, kind in raised]}
    return alarms.explain(alarms.parse(response), NAMES, ETCDCTL, 41)


def test_no_alarms_give_no_explanation() -> None:
    """etcd omits the list if it is empty."""
    assert alarms.parse({"header": {}}) == ()
    assert explanation() == ""


def test_nospace_advice_frees_space_before_disarming() -> None:
    text = explanation((1, 1), (2, 1))
    assert "the alarms NOSPACE (raised by m1), NOSPACE (raised by m2) are active" in text
    commands = [
        f"`{ETCDCTL} --command-timeout=1h {words}`"
        for words in ("compact --physical 41", "defrag --cluster", "alarm disarm")
    ]
    assert [text.index(command) for command in commands] == sorted(text.index(command) for command in commands)


@pytest.mark.parametrize("others", [(), ((1, 1),)], ids=["alone", "with NOSPACE"])
def test_corrupt_takes_precedence_over_nospace(others: tuple[tuple[int, int], ...]) -> None:
    """``alarm disarm`` clears every alarm, so following the NOSPACE advice would also clear CORRUPT."""
    text = explanation(*others, (0x77, 2))
    assert "CORRUPT (raised by former member 77)" in text
    assert "never disarms" in text
    assert "compact" not in text


def test_unknown_alarm_type_is_reported_by_number() -> None:
    assert alarms.parse({"alarms": [{"memberID": 1, "alarm": 7}]}) == (Alarm(kind="7", member_id=1),)
    assert "the alarm 7 (raised by m1) is active" in explanation((1, 7))
