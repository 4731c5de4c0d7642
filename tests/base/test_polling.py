"""Waiting for conditions and for background tasks."""

import math
import threading

import pytest

from requorum.base.runtime.polling import attempts, wait_until
from requorum.hosts.parallel import Task, in_background


def test_wait_until_returns_the_first_true_result():
    results = iter([None, "", "leader", "later"])
    assert wait_until(lambda: next(results), math.inf, interval=0) == "leader"


def test_wait_until_returns_none_on_timeout():
    assert wait_until(lambda: False, 0.01, interval=3600) is None


@pytest.mark.parametrize("timeout", [0, -1])
def test_an_expired_timeout_still_allows_one_attempt(timeout):
    assert list(attempts(timeout, 3600)) == [0.0]


def test_a_task_reports_whether_it_has_finished():
    release = threading.Event()
    task = Task(release.wait)
    assert not task.wait(0)
    release.set()
    assert task.result() is True


def test_a_background_error_is_raised_by_result():
    with in_background(lambda: 1 / 0) as task:
        pass
    assert task.wait(0)
    with pytest.raises(ZeroDivisionError):
        task.result()
