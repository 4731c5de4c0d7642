"""Decorators that set a host function's time limit and define how it runs on a host without Python."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, TypeVar

F = TypeVar("F", bound="Callable[..., Any]")

DEFAULT_SECONDS = 60.0


def time_limit(seconds: float) -> Callable[[F], F]:
    """Return a decorator that overrides the default time limit for remote calls of a function."""

    def mark(function: F) -> F:
        setattr(function, "seconds", seconds)  # noqa: B010 - mypy rejects a direct assignment
        return function

    return mark


def call_timeout(function: Callable[..., Any], requested: float | None = None) -> float:
    """Return the time limit for a remote call of ``function``.

    If ``requested`` is given, the function's usual limit is capped at ``requested + DEFAULT_SECONDS``.
    """
    limit = float(getattr(function, "seconds", DEFAULT_SECONDS))
    return limit if requested is None else min(limit, requested + DEFAULT_SECONDS)


def timeout_for_size(size: int) -> float:
    """Return the timeout for a program that processes ``size`` bytes: two minutes, plus one second per 5 MB."""
    return 120 + size / 5e6


_HOST: ContextVar[Any] = ContextVar("host", default=None)


@contextlib.contextmanager
def forward_to(host: Any) -> Iterator[None]:
    """Within the ``with`` block, forward all calls to :func:`primitive` functions to ``host``.

    This is used for hosts that have no Python.
    """
    token = _HOST.set(host)
    try:
        yield
    finally:
        _HOST.reset(token)


def is_forwarding() -> bool:
    """Return whether the caller is running inside a :func:`forward_to` block."""
    return _HOST.get() is not None


def primitive(function: F) -> F:
    """Mark a function as a basic host operation, which :func:`forward_to` redirects to its shell fallback."""

    @functools.wraps(function)
    def dispatch(*args: Any, **kwargs: Any) -> Any:
        host = _HOST.get()
        return function(*args, **kwargs) if host is None else host.call(dispatch, *args, **kwargs)

    wrapper: Any = dispatch
    return wrapper  # type: ignore[no-any-return]


def composite(function: F) -> F:
    """Mark a function that accesses its host only through :func:`primitive` functions.

    If the host has no Python, the function runs on this machine and each primitive call is forwarded to the host.
    """
    setattr(function, "composite", True)  # noqa: B010 - mypy rejects a direct assignment
    return function


def is_composite(function: Callable[..., Any]) -> bool:
    """Return whether a function is decorated with :func:`composite`."""
    return bool(getattr(function, "composite", False))


def repeatable(function: F) -> F:
    """Mark a function that only reads a file or a unit, so that :mod:`requorum.hosts.batching` may reuse its result."""
    setattr(function, "repeatable", True)  # noqa: B010 - mypy rejects a direct assignment
    return function


def is_repeatable(function: Callable[..., Any]) -> bool:
    """Return whether a function is decorated with :func:`repeatable`."""
    return bool(getattr(function, "repeatable", False))
