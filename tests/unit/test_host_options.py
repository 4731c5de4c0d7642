"""Suggested commands name the same hosts as the command that printed them."""

import pytest

from requorum.cli.terminal import host_options

EVENTS = ["-i", "my hosts.yaml", "--cluster", "events", "-K"]


@pytest.fixture(autouse=True)
def _forget():
    yield
    host_options.remember(())


@pytest.mark.parametrize(
    ("typed", "message", "expected"),
    [
        (
            EVENTS,
            "run `requorum fence --lift` to start it",
            "run `requorum fence --lift -i 'my hosts.yaml' --cluster events -K` to start it",
        ),
        (EVENTS, "requorum status --cluster main", "requorum status --cluster main -i 'my hosts.yaml' -K"),
        (["-i", "a", "--cluster", "all"], "run: requorum check", "run: requorum check -i a"),
        (
            ["--hosts", "a,b"],
            "`requorum member replace etcd3`; then `requorum startup` again",
            "`requorum member replace etcd3 --hosts a,b`; then `requorum startup --hosts a,b` again",
        ),
    ],
)
def test_missing_options_are_added_once(typed, message, expected):
    host_options.remember(typed)
    assert host_options.add_to_commands(message) == expected
    assert host_options.add_to_commands(expected) == expected


@pytest.mark.parametrize(
    "message",
    [
        "run `requorum resume 20260101-000000-abcd` to continue",
        "inspect it with `requorum survey /srv/copy`",
        "requorum survey DATA-DIR…",
        "requorum recover --hosts A,B,C",
        "requorum never stops a running cluster",
    ],
)
def test_other_commands_stay_as_they_are(message):
    host_options.remember(EVENTS)
    assert host_options.add_to_commands(message) == message
