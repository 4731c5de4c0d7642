"""Print each part of a survey only once, while one command runs several others."""

import contextlib
from collections.abc import Hashable, Iterator
from contextvars import ContextVar

_SHOWN: ContextVar[dict[Hashable, object] | None] = ContextVar("shown", default=None)


@contextlib.contextmanager
def suppressed() -> Iterator[None]:
    """Remember what is printed inside this block."""
    token = _SHOWN.set({})
    try:
        yield
    finally:
        _SHOWN.reset(token)


def is_news(part: Hashable, content: object = None) -> bool:
    """Return whether to print a part: always, unless repeats are suppressed and it was last printed with this content."""
    shown = _SHOWN.get()
    if shown is None:
        return True
    news = part not in shown or shown[part] != content
    shown[part] = content
    return news
