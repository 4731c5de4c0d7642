"""Malformed error responses from a host are protocol errors."""

import json

import pytest

from requorum.hosts.rpc import codec


@pytest.mark.parametrize("number", ["Infinity", "-1e999", "NaN"])
def test_a_non_finite_errno_is_rejected(number):
    with pytest.raises(codec.ProtocolError):
        codec.raise_error({"os": [json.loads(number), "failed", None, None]})
