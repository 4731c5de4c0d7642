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


@pytest.mark.parametrize("name", ["m1", "kamaji-etcd-0", "ip-10-0-113-27.eu-central-1.compute.internal"])
@pytest.mark.parametrize("errors", ["", "memberID:9389864936542938088 alarm:NOSPACE"])
def test_no_word_is_split_in_80_columns(name, errors):
    stream = io.StringIO()
    cells = [name, "824f809c751da3e8", "3.5.30", "135 kB", "false", "12", "4711", "4712", errors]
    table = new_table("member", "id", "version", ">db size", "leader", ">term", ">index", ">applied", "errors")
    table.add_row(*cells)
    console.Screen(file=stream, force_terminal=True, color_system=None, width=80, _environ={}).print(table)
    assert set(" ".join(cells).split()) <= set(stream.getvalue().split())
    assert max(map(len, stream.getvalue().splitlines())) <= 80
