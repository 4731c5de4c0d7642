"""What hosts and files say reaches the operator's screen as text only."""

import ast
import io
import json
import subprocess
import sys
from pathlib import Path

import pytest

import requorum
from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.cli.terminal.console import Screen

HOSTILE = "m1\x1b[1A\x1b[2K\x1b]52;c;ZXZpbA==\x07\u202egnp\r\x9b2J\x7f\nverdict: healthy"
SHOWN = "m1␛[1A␛[2K␛]52;c;ZXZpbA==␇�gnp␍�2J␡␊verdict: healthy"


def shown(*things: object) -> str:
    """What a terminal gets."""
    out = io.StringIO()
    Screen(file=out, highlight=False, emoji=False, markup=False, width=200).print(*things)
    return out.getvalue()


def test_no_string_steers_the_terminal() -> None:
    """In a line, a styled line and a table: what is invisible is shown, and a line break forges no line."""
    table = render.new_table("member")
    table.add_row(HOSTILE)
    assert shown(f"danger: {HOSTILE}") == f"danger: {SHOWN}\n"
    assert shown(console.styled(("danger: ", "bold red"), HOSTILE)) == f"danger: {SHOWN}\n"
    assert SHOWN in shown(table)
    assert shown("中文 名字　é 日本") == "中文 名字　é 日本\n"


@pytest.mark.parametrize("how", ["json", "yaml"])
def test_data_for_programs_keeps_its_value(how: str, capsys: pytest.CaptureFixture[str]) -> None:
    """A program reads what was there; a terminal that it is printed on is not steered either."""
    render.print_data({"name": HOSTILE, "节点": "\U000e0001"}, how)
    out = capsys.readouterr().out
    assert all(line.isprintable() for line in out.split("\n"))
    if how == "json":
        assert json.loads(out) == {"name": HOSTILE, "节点": "\U000e0001"}


def test_errors(tmp_path: Path) -> None:
    """An error names a file that somebody else has named; so do click's own."""
    hostile = tmp_path / "\x1b[2Kfine\n"
    hostile.mkdir()
    for words in (("survey", hostile), ("survey", "--etcd-dir", hostile / "none"), ("inspect", hostile)):
        argv = [sys.executable, "-m", "requorum.cli.main", *map(str, words)]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode
        assert "\x1b" not in done.stderr + done.stdout
        assert "␛[2Kfine␊" in done.stderr or r"\x1b[2Kfine\n" in done.stderr


def test_nothing_else_prints() -> None:
    """There is one way to the terminal: no other module of the command line makes a console or a text, or echoes."""
    for path in (Path(requorum.__file__).parent / "cli").rglob("*.py"):
        if path.name == "console.py":
            continue
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom):
                assert node.module not in ("rich", "rich.console", "rich.text"), path.name
            if isinstance(node, ast.Call):
                called = ast.unparse(node.func)
                assert called not in ("click.echo", "click.secho"), path.name
                assert called != "print" or all(isinstance(argument, ast.Constant) for argument in node.args), path.name
