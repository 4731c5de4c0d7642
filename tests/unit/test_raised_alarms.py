"""What an alarm means, and the way out of it."""

import pytest

from requorum.proof import alarms
from requorum.proof.alarms import Alarm

ETCDCTL = "etcdctl --endpoints=http://10.0.0.1:2379"
NAMES = {1: "m1", 2: "m2"}


def said(*raised: tuple[int, int]) -> str:
    """The way out of alarms, by member and kind."""
    answer = {"alarms": [{"memberID": member, "alarm": kind} for member, kind in raised]}
    return alarms.explain(alarms.parse(answer), NAMES, ETCDCTL, 41)


def test_none() -> None:
    """etcd leaves the list out where it is empty."""
    assert alarms.parse({"header": {}}) == ()
    assert said() == ""


def test_no_space() -> None:
    """Room first, then the alarm: each command as it is typed."""
    text = said((1, 1), (2, 1))
    assert "the alarms NOSPACE (raised by m1), NOSPACE (raised by m2) are active" in text
    commands = [
        f"`{ETCDCTL} --command-timeout=1h {words}`"
        for words in ("compact --physical 41", "defrag --cluster", "alarm disarm")
    ]
    assert [text.index(command) for command in commands] == sorted(text.index(command) for command in commands)


@pytest.mark.parametrize("others", [(), ((1, 1),)], ids=["alone", "beside NOSPACE"])
def test_corrupt_goes_before_all(others: tuple[tuple[int, int], ...]) -> None:
    """``alarm disarm`` takes every alarm away: nobody is told to type it for want of room while one speaks of the data."""
    text = said(*others, (0x77, 2))
    assert "CORRUPT (raised by former member 77)" in text
    assert "never disarms" in text
    assert "compact" not in text


def test_one_that_is_not_known() -> None:
    """A newer etcd may have others: they are named by their number, and not disarmed."""
    assert alarms.parse({"alarms": [{"memberID": 1, "alarm": 7}]}) == (Alarm(kind="7", member_id=1),)
    assert "the alarm 7 (raised by m1) is active" in said((1, 7))
