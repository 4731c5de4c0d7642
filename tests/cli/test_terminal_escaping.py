"""Text from hosts and files cannot inject control sequences into the operator's terminal."""

import ast
import io
import json
import sys
from pathlib import Path

import pytest

import requorum
from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.cli.terminal.console import Screen
from tests import forked

HOSTILE = "m1\x1b[1A\x1b[2K\x1b]52;c;ZXZpbA==\x07\u202egnp\r\x9b2J\x7f\nverdict: healthy"
ESCAPED = "m1␛[1A␛[2K␛]52;c;ZXZpbA==␇�gnp␍�2J␡␊verdict: healthy"


def render_to_text(*items: object) -> str:
    """Return the output of printing the items to a Screen."""
    output = io.StringIO()
    Screen(file=output, highlight=False, emoji=False, markup=False, width=200).print(*items)
    return output.getvalue()


def test_control_characters_are_escaped_in_lines_and_tables() -> None:
    table = render.new_table("member")
    table.add_row(HOSTILE)
    assert render_to_text(f"danger: {HOSTILE}") == f"danger: {ESCAPED}\n"
    assert render_to_text(console.styled(("danger: ", "bold red"), HOSTILE)) == f"danger: {ESCAPED}\n"
    assert ESCAPED in render_to_text(table)
    assert render_to_text("中文 名字　é 日本") == "中文 名字　é 日本\n"


@pytest.mark.parametrize("output_format", ["json", "yaml"])
def test_json_and_yaml_are_escaped_without_changing_values(
    output_format: str, capsys: pytest.CaptureFixture[str]
) -> None:
    render.print_data({"name": HOSTILE, "节点": "\U000e0001"}, output_format)
    output = capsys.readouterr().out
    assert all(line.isprintable() for line in output.split("\n"))
    if output_format == "json":
        assert json.loads(output) == {"name": HOSTILE, "节点": "\U000e0001"}


@pytest.mark.slow
def test_file_names_in_errors_are_escaped(tmp_path: Path) -> None:
    """This includes the errors that click raises."""
    hostile = tmp_path / "\x1b[2Kfine\n"
    hostile.mkdir()
    for words in (("survey", hostile), ("survey", "--etcd-dir", hostile / "none"), ("inspect", hostile)):
        argv = [sys.executable, "-m", "requorum.cli.main", *map(str, words)]
        result = forked.run(argv)
        assert result.returncode
        assert "\x1b" not in result.stderr + result.stdout
        assert "␛[2Kfine␊" in result.stderr or r"\x1b[2Kfine\n" in result.stderr


def test_only_the_console_module_writes_to_the_terminal() -> None:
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
