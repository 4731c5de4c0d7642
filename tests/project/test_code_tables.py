"""Every error, warning and finding in the source has a reason code, and every code is documented."""

import ast
import re
import shutil
import subprocess
import sys
import typing
from pathlib import Path

import pytest

import requorum
from manual import messages
from release import schemas
from requorum.base.messages import error_codes, warning_codes
from requorum.survey.evidence import codes as survey_codes
from requorum.verdict import codes as verdict_codes

SOURCE = Path(requorum.__file__).parent
CODE_KEYWORDS = {
    "Finding": "code",
    "Unknown": "code",
    "Refused": "code",
    "Reason": "code",
    "Comparison": "kind",
    "LogEvidence": "refusal_codes",
}
"""The keyword argument that each constructor needs to avoid a placeholder code."""
PLACEHOLDERS = ("", "unspecified", "refused")


def lines_without_code(source):
    """Return the lines of ``source`` that build a reason without a code."""
    lines = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ClassDef) and "Refused" in map(ast.unparse, node.bases):
            if not any(
                isinstance(statement, ast.AnnAssign | ast.Assign) and "default_code" in ast.unparse(statement)
                for statement in node.body
            ):
                lines.append(node.lineno)
        elif isinstance(node, ast.Call) and _lacks_code(node):
            lines.append(node.lineno)
    return lines


def _lacks_code(call):
    keywords = {keyword.arg: keyword.value for keyword in call.keywords}
    if "warnings" in keywords and ast.unparse(keywords["warnings"]) != "()":
        return True  # only requorum.messages.reasons sets both fields
    if "dangers" in keywords and "danger_findings" not in keywords:
        return True
    callees = [call.func.body, call.func.orelse] if isinstance(call.func, ast.IfExp) else [call.func]
    for name in {getattr(callee, "attr", getattr(callee, "id", "")) for callee in callees} & CODE_KEYWORDS.keys():
        code = keywords.get(CODE_KEYWORDS[name], call.args[0] if name == "Reason" and call.args else None)
        if code is None or (isinstance(code, ast.Constant) and code.value in PLACEHOLDERS):
            return True
    return False


def test_every_reason_in_the_source_has_a_code():
    paths = [path for path in SOURCE.rglob("*.py") if path != SOURCE / "base/messages/reasons.py"]
    assert len(paths) > 100
    assert [
        f"{path.relative_to(SOURCE)}:{line}" for path in paths for line in lines_without_code(path.read_text())
    ] == []


@pytest.mark.parametrize(
    "source",
    [
        "Finding(level='danger', subject='m1', text='x')",
        "evidence.Unknown(unknown='x')",
        "Unknown(code='unspecified', unknown='x')",
        "raise Refused('x')",
        "raise (Refused if begun else Lives)('x')",
        "class Busy(Refused): pass",
        "replace(plan, warnings=('x',))",
        "replace(plan, dangers=('x',))",
    ],
)
def test_a_missing_code_is_found(source):
    assert lines_without_code(source) == [1]


@pytest.mark.parametrize(
    ("literal", "table"),
    [
        (error_codes.ErrorCode, error_codes.ERRORS),
        (warning_codes.WarningCode, warning_codes.WARNINGS),
        (survey_codes.UnknownCode, survey_codes.UNKNOWN),
        (survey_codes.LogRefusalCode, survey_codes.LOG_REFUSAL),
        (survey_codes.ComparisonKind, survey_codes.COMPARISON),
        (verdict_codes.FindingCode, verdict_codes.FINDINGS),
    ],
    ids=["errors", "warnings", "unknowns", "WAL refusals", "comparisons", "findings"],
)
def test_every_code_has_a_meaning(literal, table):
    assert set(typing.get_args(literal)) - {""} == set(table)
    assert all(re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)*", code) for code in table)


def test_mypy_rejects_a_code_that_the_table_lacks(tmp_path):
    root = Path(__file__).parents[2]
    program = (
        "from requorum.base.messages.code_tables import codes_of\n"
        "TABLE = {'known': 'A meaning.'}\n"
        "Code = codes_of(TABLE, '')\n"
        "good: list[Code] = ['known', '']\n"
        "bad: Code = 'unknown'\n"
    )
    (tmp_path / "requorum/base/messages").mkdir(parents=True)
    shutil.copy(root / "src/requorum/base/messages/code_tables.py", tmp_path / "requorum/base/messages")
    (tmp_path / "mypy.ini").write_text(f"[mypy]\nplugins = {root}/release/mypy_plugin.py\n")
    argv = [sys.executable, "-m", "mypy", "-c", program]
    output = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert re.findall(r"(\d+): error", output) == ["5"]


def test_every_type_with_warnings_has_their_codes():
    with_warnings = {name: fields for name, fields in schemas.current_shapes().items() if "warnings" in fields}
    assert len(with_warnings) > 5
    assert [name for name, fields in with_warnings.items() if "warning_reasons" not in fields] == []


def test_the_page_lists_every_table():
    listed = [table for _, _, table in messages.SECTIONS]
    for module in (error_codes, warning_codes, survey_codes, verdict_codes):
        for name, table in vars(module).items():
            if name.isupper() and isinstance(table, dict):
                assert table in listed, f"add {name} to manual/messages.py"
