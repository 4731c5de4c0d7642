"""A message has one definition, its commands cannot be dropped unnoticed, and one module writes the warnings."""

import ast
import dataclasses
import re
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

import requorum
from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint
from requorum.base.messages.message import Message
from requorum.base.messages.reasons import HasWarnings, Reason, add_warnings
from requorum.base.messages.suggestion import suggest
from requorum.operations.support.inputs import open_inputs
from requorum.reports.runs import Refusal
from requorum.verdict.model import Finding

SOURCE = Path(requorum.__file__).parent
FENCE = suggest("fence")
HINT = Hint("run ", FENCE)
LISTS = {"warnings", "warning_reasons"}
PROGRAM = """
from dataclasses import dataclass, replace
from typing import ClassVar, Literal
from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint, KeepsCommands, join_hints

@dataclass(frozen=True)
class Note(KeepsCommands):
    _ADVICE_FIELD: ClassVar[Literal["fix"]] = "fix"
    level: int
    fix: str

def use(given: Hint, either: str | Hint, err: Refused, note: Note) -> str:
    print(f"first {given}")  # rejected
    print(f"{either}")  # rejected
    print("{}".format(given))  # rejected
    print("; ".join(["first", given]))  # rejected
    Refused("no", hint=f"first {err.hint}")  # rejected
    Refused("no", hint="first " + note.fix)  # rejected
    hints = [err.hint]  # rejected
    replace(note, level=2)  # rejected
    plain = f"{err.hint} {note.fix}"  # rejected
    plain = str(given)  # rejected
    Refused("no", hint=f"first {given.text}")  # rejected
    print(f"{given.text} {err.with_advice.text}")
    Refused("no", hint=join_hints(["first " + given, err.advice, note.advice]))
    replace(Note(1, given), level=2, fix=note.advice)
    err.hint = given
    return "first " + given  # rejected
"""


@pytest.mark.parametrize(
    ("message", "parts"),
    [
        (Reason(code="restart-loop", subject="m1", text=HINT), ("restart-loop", "m1", "run `requorum fence`")),
        (Finding(code="restart-loop", level="info", subject="m1", text="x", fix=HINT), ("restart-loop", "m1", "x")),
        (Refused("x", code="undecided", hint=HINT), ("undecided", "", "x")),
    ],
)
def test_every_kind_of_message_has_the_same_parts(message, parts):
    assert isinstance(message, Message)
    assert (message.code, message.subject, message.text, message.commands) == (*parts, (FENCE,))
    assert type(message.text) is str


def test_mypy_rejects_each_way_to_drop_a_command(tmp_path):
    shutil.copytree(SOURCE / "base", tmp_path / "requorum/base", ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "requorum/__init__.py").touch()
    (tmp_path / "requorum/program.py").write_text(PROGRAM)
    (tmp_path / "mypy.ini").write_text(f"[mypy]\nplugins = {Path(__file__).parents[2]}/release/mypy_plugin.py\n")
    argv = [sys.executable, "-m", "mypy", "requorum/program.py"]
    output = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    rejected = {number for number, line in enumerate(PROGRAM.split("\n"), 1) if line.endswith("# rejected")}
    assert set(map(int, re.findall(r"program.py:(\d+): error", output))) == rejected, output


def test_formatting_a_hint_in_requorum_fails_the_test():
    with pytest.raises(pytest.fail.Exception, match="drops the commands"):
        eval("f'first {hint}'", {"__name__": "requorum.example", "hint": HINT})


def test_an_error_keeps_its_commands_in_a_report():
    assert Refusal.of(Refused("no", code="undecided", hint=HINT)).error().commands == (FENCE,)


def test_an_error_keeps_its_commands_when_its_inputs_are_renamed():
    with pytest.raises(Refused) as raised, open_inputs(None):
        raise Refused("no", code="undecided", hint=HINT)
    assert raised.value.commands == (FENCE,)


def test_the_texts_of_warnings_are_derived_and_stored_just_before_them():
    @dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
    class Report(HasWarnings):
        first: int = 1
        warning_reasons: tuple[Reason, ...] = ()
        last: int = 2

    report = add_warnings(Report(), Reason(code="restart-loop", text=HINT))
    stored = msgspec.json.decode(msgspec.json.encode(report))
    assert list(stored) == ["first", "warnings", "warning_reasons", "last"]
    assert stored["warnings"] == ["run `requorum fence`"]


def handles_both_lists(node):
    match node:
        case ast.keyword(arg="warning_reasons"):
            return True
        case ast.FunctionDef():
            return {part.attr for part in ast.walk(node) if isinstance(part, ast.Attribute)} >= LISTS
        case ast.ClassDef():
            fields = {ast.unparse(part.target) for part in node.body if isinstance(part, ast.AnnAssign)}
            return "warning_reasons" in fields and "HasWarnings" not in map(ast.unparse, node.bases)
    return False


def test_only_one_module_handles_both_lists_of_warnings():
    found = set()
    for path in SOURCE.rglob("*.py"):
        source = path.read_text()
        if "warning_reasons" in source and any(map(handles_both_lists, ast.walk(ast.parse(source)))):
            found.add(str(path.relative_to(SOURCE)))
    assert found == {"base/messages/reasons.py"}
