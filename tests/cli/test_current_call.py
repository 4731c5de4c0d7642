"""Suggested commands name the same hosts as the command that printed them."""

import pytest

from requorum.base.messages.suggestion import suggest
from requorum.cli.terminal import current_call

EVENTS = ["-i", "my hosts.yaml", "--cluster", "events", "-K"]
KEYED = ["-i", "a", "--identity", "k", "--store", "/s", "--snapshot", "b"]


@pytest.fixture(autouse=True)
def _forget():
    yield
    current_call.remember(())


@pytest.mark.parametrize(
    ("typed", "message", "expected"),
    [
        (
            EVENTS,
            "run `requorum fence --lift` to start it",
            "run `requorum fence --lift -i 'my hosts.yaml' --cluster events -K` to start it",
        ),
        (EVENTS, "requorum status --cluster main", "requorum status --cluster main -i 'my hosts.yaml' -K"),
        (EVENTS, "run `requorum resume RUN`", "run `requorum resume RUN -K`"),
        (KEYED, "`requorum extract live ns/a`", "`requorum extract live ns/a -i a --identity k --store /s`"),
        (KEYED, "`requorum survey --verify`", "`requorum survey --verify -i a --identity k --store /s --snapshot b`"),
        (KEYED, "`requorum inspect b.age`", "`requorum inspect b.age --identity k`"),
        (KEYED, "`requorum recover --plan p`", "`requorum recover --plan p --identity k --store /s`"),
        (["-i", "a", "--cluster", "all"], "run: requorum check", "run: requorum check -i a"),
        (
            ["--hosts", "a,b"],
            "`requorum member replace etcd3`; then `requorum startup` again",
            "`requorum member replace etcd3 --hosts a,b`; then `requorum startup --hosts a,b` again",
        ),
    ],
)
def test_missing_options_are_added_once(typed, message, expected):
    current_call.remember(typed)
    assert current_call.add_to_commands(message) == expected
    assert current_call.add_to_commands(expected) == expected


@pytest.mark.parametrize(
    "message",
    [
        "inspect it with `requorum survey /srv/copy`",
        "requorum survey DATA-DIR…",
        "requorum recover --hosts A,B,C",
        "requorum never stops a running cluster",
    ],
)
def test_other_commands_stay_as_they_are(message):
    current_call.remember(EVENTS)
    assert current_call.add_to_commands(message) == message


@pytest.mark.parametrize(
    ("typed", "args", "expected"),
    [
        ("recover --inventory=a --yes --confirm x", "recover", "survey --verify -i a"),
        ("recover --source s -i a", "recover", "recover -i a"),
        ("recover -i a", "recover --identity FILE", "recover --identity FILE -i a"),
        ("--log-json resume RUN", "resume RUN", "status -i a"),
        ("fleet recover -j 2", "fleet recover one", "survey --verify -i a"),
    ],
)
def test_refused_command_is_not_suggested_again(monkeypatch, typed, args, expected):
    monkeypatch.setattr("sys.argv", ["requorum", *typed.split()])
    (step,) = current_call.CallOptions(["-i", "a"]).complete([suggest(*args.split())], refused=True)
    assert step.command == f"requorum {expected}"
    assert step.purpose


def test_commands_in_a_hint_become_values():
    hint = "run `requorum status`, `rm -r x`, `requorum cleanup RUN` or `requorum restore a$'\\012''b c' --dry-run`"
    status, cleanup, preview = current_call.complete(current_call.marked_in(hint))
    assert (status.argv, status.can_lose_data, status.needs) == (("requorum", "status"), False, "")
    assert (cleanup.can_lose_data, cleanup.needs) == (True, "choice")
    assert (preview.args, preview.can_lose_data) == (("restore", "a\nb c", "--dry-run"), False)
