"""Backward compatibility of reports, plans, journals and exit codes."""

import json

import pytest

from release import schemas


def test_schemas_are_compatible_with_the_last_release() -> None:
    assert not list(schemas.breaking_changes(json.loads(schemas.RELEASED.read_text()), schemas.current_shapes()))


@pytest.mark.parametrize(
    ("current", "breaks"),
    [
        ({"kind": ["'a'", "'b'"], "more": ["str", "optional"]}, False),
        ({}, True),
        ({"kind": ["'b'"]}, True),
        ({"kind": ["'a'", "NoneType"]}, True),
        ({"kind": ["'a'"], "more": ["str"]}, True),
    ],
    ids=[
        "new literal and optional field",
        "removed field",
        "removed literal",
        "changed type",
        "new required field",
    ],
)
def test_only_optional_additions_are_compatible(current: dict[str, list[str]], breaks: bool) -> None:
    assert bool(list(schemas.breaking_changes({"Plan": {"kind": ["'a'"]}}, {"Plan": current}))) == breaks
