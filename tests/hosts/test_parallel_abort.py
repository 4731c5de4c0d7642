"""Work that is interrupted or has timed out does not hold up its caller."""

import signal
import threading

import pytest

from requorum.hosts.parallel import call_with_timeout, parallel_map


def test_ctrl_c_abandons_the_running_call_and_cancels_the_rest():
    release, threads, finished = threading.Event(), [], []

    def work(number):
        threads.append(threading.current_thread())
        release.wait(0.5)  # let the caller begin to wait
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        release.wait(60)
        finished.append(number)

    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            parallel_map(work, range(3), limit=1, abandon=True)
        assert finished == []
    finally:
        signal.signal(signal.SIGUSR1, previous)
        release.set()
    threads[0].join()
    assert finished == [0]


def test_threads_below_a_timeout_do_not_delay_process_exit():
    assert call_with_timeout(lambda: parallel_map(lambda _: threading.current_thread().daemon, [0]), 60) == [True]
