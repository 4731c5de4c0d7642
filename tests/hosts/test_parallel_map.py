"""Tests for ``parallel_map``."""

import threading

import pytest

from requorum.hosts.parallel import parallel_map


def test_tasks_run_concurrently_and_results_keep_their_order() -> None:
    barrier = threading.Barrier(5, timeout=30)

    def act(number: int) -> int:
        barrier.wait()
        return number * number

    assert parallel_map(act, range(5)) == [0, 1, 4, 9, 16]
    assert parallel_map(act, []) == []


def test_all_tasks_finish_before_the_first_error_is_raised() -> None:
    """This includes tasks that had not started when another one failed."""
    done: list[int] = []

    def act(number: int) -> None:
        if number < 2:
            raise ValueError(f"host {number}")
        done.append(number)

    for _ in range(200):
        done.clear()
        with pytest.raises(ValueError, match="host 0"):
            parallel_map(act, range(4))
        assert sorted(done) == [2, 3]
