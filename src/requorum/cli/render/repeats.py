"""Avoid printing the same part of a survey twice when one command runs several others."""

import contextlib
from collections.abc import Hashable, Iterator
from contextvars import ContextVar

_SHOWN: ContextVar[dict[Hashable, object] | None] = ContextVar("shown", default=None)


@contextlib.contextmanager
def suppressed() -> Iterator[None]:
    """Suppress repeated output for the duration of the ``with`` block."""
    token = _SHOWN.set({})
    try:
        yield
    finally:
        _SHOWN.reset(token)


def should_print(part: Hashable, content: object = None) -> bool:
    """Return whether to print the report section ``part``, and remember its ``content``.

    The result is False only if :func:`suppressed` is active and the content is unchanged since it was last printed.
    """
    shown = _SHOWN.get()
    if shown is None:
        return True
    changed = part not in shown or shown[part] != content
    shown[part] = content
    return changed
