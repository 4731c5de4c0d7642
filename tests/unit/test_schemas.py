"""The promise of the reference: what the last release printed and kept still holds."""

import json

import pytest

from release import schemas


def test_nothing_of_the_last_release_is_broken() -> None:
    """Reports, plans, journals and exit codes."""
    assert not list(schemas.breaking_changes(json.loads(schemas.RELEASED.read_text()), schemas.current_shapes()))


@pytest.mark.parametrize(
    ("now", "breaks"),
    [
        ({"kind": ["'a'", "'b'"], "more": ["str", "optional"]}, False),
        ({}, True),
        ({"kind": ["'b'"]}, True),
        ({"kind": ["'a'", "NoneType"]}, True),
        ({"kind": ["'a'"], "more": ["str"]}, True),
    ],
    ids=[
        "a new word and a new field",
        "a field is gone",
        "a word is gone",
        "another type",
        "a field that old files lack",
    ],
)
def test_what_breaks_it(now: dict[str, list[str]], breaks: bool) -> None:
    """Only adding is allowed."""
    assert bool(list(schemas.breaking_changes({"Plan": {"kind": ["'a'"]}}, {"Plan": now}))) == breaks
