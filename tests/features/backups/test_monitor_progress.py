"""Progress bars appear on terminals only, and leave nothing on the screen."""

import os
import signal
import subprocess
import sys

import pytest

from requorum.cli.terminal import waiting
from requorum.hosts import activity
from tests.cli.terminal import Terminal

PROGRAM = r"""
import sys
from requorum.cli import main
from requorum.hosts.activity import transferring

@main.cli.command()
def move():
    with transferring("to \x1b[5m" + "a" * 99, 4_000_000) as first, transferring("to b", 4_000_000) as second:
        first(1_000_000)
        second(2_000_000)
        print("{}", flush=True)
        sys.stdin.readline()

main.cli.get_command = lambda *_: move
main.main()
"""
COMMAND = (sys.executable, "-c", PROGRAM)


@pytest.mark.slow
def test_simultaneous_transfers_are_drawn_on_terminals_only():
    """The commands that must stay silent start first, so they have waited longest when the others show bars."""
    pipe = subprocess.PIPE
    with (
        subprocess.Popen([*COMMAND, "move"], stdin=pipe, stdout=pipe, stderr=pipe, text=True) as piped,
        Terminal([*COMMAND, "--log-json", "move"], os.environ) as logged,
    ):
        assert piped.stdout.readline() == "{}\n"
        logged.expect("{}\r\n")
        with (
            Terminal([*COMMAND, "move"], os.environ, columns=70) as erasing,
            Terminal([*COMMAND, "move"], os.environ, term="dumb") as dumb,
        ):
            for terminal in (erasing, dumb):
                terminal.expect(r"\[###-{9}\]  25% of 4.0 MB, .* left\r\n.*to b +\[#{6}-{6}\]  50%")
            assert "\x1b" not in dumb.raw
            assert "\x1b[5m" not in erasing.raw
            erasing.child.send_signal(signal.SIGINT)
            assert "%" not in "".join(erasing.end()[1])
        assert not logged.read(0)
        assert piped.communicate("\n") == ("", "")


@pytest.mark.parametrize(
    ("done", "total", "now", "expected"),
    [
        (1, 2, 0.5, []),
        (0, 2, 5, ["x [------------]   0% of 2.0 MB"]),
        (1, 2, 5, ["x [######------]  50% of 2.0 MB, 5 s left"]),
        (3, 2, 5, ["x 3.0 MB in 5 s"]),
        (0, 0, 5, ["x 0.0 MB in 5 s"]),
    ],
)
def test_bar_tolerates_unknown_and_wrong_totals(done, total, now, expected):
    transfer = activity.Transfer(label="x", total=total * 10**6, done=done * 10**6, began=0)
    assert waiting.bar_lines([transfer], now, 80) == expected
