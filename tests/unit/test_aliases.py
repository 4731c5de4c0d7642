"""The released Python API stays importable under its old names."""

import pickle
import pkgutil
import subprocess
import sys

import pytest

from requorum.aliases import ALIASES


def test_every_old_name_is_the_current_object():
    for old, current in ALIASES.items():
        assert pkgutil.resolve_name(f"requorum.{old}") is pkgutil.resolve_name(f"requorum.{current}"), old


@pytest.mark.parametrize(
    "program",
    [
        "from requorum.survey.evidence import Run; Run(first=1, last=2)",
        "from requorum.survey.evidence import *; Run(first=1, last=2)",
        "import requorum.survey.evidence; requorum.survey.evidence.Run",
        "from requorum.verdict import values; values.Basis",
        "from requorum import operations; operations.together; operations.hosts.Where",
    ],
)
def test_old_imports_work_in_a_fresh_interpreter(program):
    result = subprocess.run([sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


def test_a_class_pickled_under_its_old_name_loads():
    assert pickle.loads(b"crequorum.survey.evidence\nRun\n.")(first=1, last=2).count == 2


def test_a_path_that_never_existed_is_still_an_error():
    with pytest.raises(ModuleNotFoundError):
        __import__("requorum.survey.missing")
