"""The lines that a run's progress leaves behind."""

import io

import pytest

from requorum.cli.render.progress import TextProgress
from requorum.cli.terminal.console import Screen
from requorum.plans.model import Step


@pytest.mark.parametrize(
    ("terminal", "state", "results"),
    [(True, "done", []), (True, "failed", ["ok", "failed", "ok"]), (False, "done", ["ok", "ok", "ok"])],
)
def test_a_phase_takes_one_line_on_a_terminal_unless_it_fails(terminal, state, results):
    output = io.StringIO()
    progress = TextProgress(Screen(file=output, force_terminal=terminal, color_system=None, width=80, _environ={}))
    progress.phase(1, 2, "start etcd " * 8)
    progress.pause()
    for name, outcome in {"m1": "done", "m2": state, "m3": "done"}.items():
        step = Step(id=name, kind="start", member=name)
        progress.step(step, "begins", "")
        progress.step(step, outcome, "")
    heading, *rows = output.getvalue().splitlines()
    assert heading.startswith("1/2 start etcd")
    assert [row.split()[1] for row in rows] == results
