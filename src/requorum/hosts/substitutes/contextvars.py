"""Substitute for ``contextvars``, based on thread-local storage. This suffices because the agent uses no coroutines."""

from __future__ import annotations

import threading
from typing import Any


class ContextVar(threading.local):
    """A variable with a separate value in each thread."""

    def __init__(self, name: str, *, default: Any) -> None:
        self.name, self._value = name, default

    def get(self) -> Any:
        """Return this thread's value."""
        return self._value

    def set(self, value: Any) -> Any:
        """Set this thread's value, and return a token for :meth:`reset`."""
        token, self._value = self._value, value
        return token

    def reset(self, token: Any) -> None:
        """Restore the value from before the :meth:`set` call that returned ``token``."""
        self._value = token
