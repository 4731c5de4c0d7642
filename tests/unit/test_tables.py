"""Tables on a terminal."""

import io
import sys

import pytest

from requorum.cli.render.common import new_table
from requorum.cli.terminal import console


@pytest.mark.parametrize("columns", [60, 170])
def test_a_table_uses_the_terminals_width_and_keeps_names_whole(monkeypatch, columns):
    stream = io.StringIO()
    stream.isatty = lambda: True
    monkeypatch.setenv("TERM", "dumb")
    monkeypatch.setenv("COLUMNS", str(columns))
    monkeypatch.setattr(sys, "stdout", stream)
    table = new_table("member", *"abcdef")
    table.add_row("k8s-master01", *["some longer words"] * 6)
    console.console().print(table)
    lines = stream.getvalue().splitlines()
    assert lines[1].startswith("k8s-master01")
    assert (len(lines) == 2) == (columns == 170)
    assert max(map(len, lines)) <= columns
