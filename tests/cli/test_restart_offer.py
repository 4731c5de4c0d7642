"""A restore that is refused after the fence offers to start the cluster again."""

import shlex
import signal

import pytest

from tests import suggested

from . import history
from .process import halting_argv, wait_until
from .terminal import Terminal, dialogue
from .test_restore import NEW, OLD, served_after_rollback, serving, words

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

__all__ = ["serving"]

OFFER = "again now? [y/N]"


def test_unattended_refusal_leads_with_the_rollback(requorum, serving):
    live = serving()
    requorum.killed_at("done", "fence", 1, *words(live), *live.yes)
    live.saved.unlink()
    refused = requorum("resume", requorum.run_name(), *live.yes, code=4)
    assert refused.hint.startswith(f"hint: run `requorum rollback {requorum.run_name()}` to start the cluster again")
    assert f"next: requorum rollback {requorum.run_name()}" in refused.err
    requorum(*shlex.split(suggested.commands(refused.hint)[0])[1:], *live.yes, code=0)
    assert served_after_rollback(live) == OLD | NEW


def test_resume_offers_the_rollback_and_enter_declines_it(requorum, serving):
    live = serving(3)
    requorum.killed_at("done", "fence", 3, *words(live), *live.yes)
    original = live.saved.rename(live.root / "moved.db")
    resume = "resume", requorum.run_name()
    code, screen = dialogue(requorum, resume, (OFFER, ""))
    assert (code, "etcd is fenced" in screen) == (4, True)
    code, screen = dialogue(requorum, resume, (OFFER, "y"))
    assert (code, "etcd is running again on m1, m2, m3" in screen) == (4, True)
    assert served_after_rollback(live) == OLD | NEW

    original.rename(live.saved)
    again, _ = suggested.on_screen(screen)[-2:]
    requorum(*shlex.split(again)[1:], "-i", live.inventory, *live.yes, code=0)


def test_restore_offers_the_rollback_for_a_user_that_is_added_at_the_last_moment(requorum, serving):
    live = serving()
    command = halting_argv("STOP", "begin", "fence", 1, "restore", "--at", 1 + len(OLD), "-i", live.inventory)
    with Terminal(command, requorum.env, term="dumb", columns=200) as terminal:
        terminal.expect(r"\) to continue")
        terminal.type(live.confirm)
        wait_until(lambda: terminal.read(0.05) is None or "-fence/m1" in requorum.journal(), "the fence begins", 90)
        live.call("/v3/auth/role/add", name="late")
        terminal.child.send_signal(signal.SIGCONT)
        terminal.expect(r"again now\? \[y/N\]")
        terminal.type("y")
        code, lines = terminal.end()
    assert code == 4
    assert "users or roles have changed" in "\n".join(lines)
    assert served_after_rollback(live) == OLD | NEW
    assert history.write(live, "later", 1)
    requorum("cleanup", requorum.run_name(), *live.yes, code=0)
