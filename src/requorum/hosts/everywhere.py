"""Hosts are worked on in parallel: one way to do it."""

import math
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")


def at_once(act: Callable[[T], R], targets: Iterable[T]) -> list[R]:
    """Act on all targets at the same time; the results in their order. All are let finish, then the first error is raised."""
    wanted = [*targets]
    with ThreadPoolExecutor(max_workers=max(len(wanted), 1)) as pool:
        begun = [pool.submit(act, target) for target in wanted]  # not map: at an error it cancels what has not begun
    return [future.result() for future in begun]


def in_time(act: Callable[[], R], seconds: float) -> R:
    """Act, and raise TimeoutError after so many seconds, which may be infinite. What is under way then goes on by itself."""
    if math.isinf(seconds):
        return act()
    result = Future[R]()

    def work() -> None:
        try:
            result.set_result(act())
        except BaseException as err:
            result.set_exception(err)

    threading.Thread(target=work, daemon=True).start()
    if not wait([result], max(seconds, 0)).done:
        raise TimeoutError("the time ran out")
    return result.result()
