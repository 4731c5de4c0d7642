"""Assert the code of a refusal."""

import contextlib

import pytest

from requorum.base.errors import Refused


@contextlib.contextmanager
def refuses(code):
    """Like ``pytest.raises(Refused)``, and require this code."""
    with pytest.raises(Refused) as caught:
        yield caught
    assert caught.value.code == code, caught.value.message
