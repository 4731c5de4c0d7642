"""The released Python API stays importable under its old names."""

import dataclasses
import importlib
import inspect
import pickle
import pkgutil
import re
import subprocess
import sys

import pytest
from requorum.run.state.journal import Journal

from requorum.compat.modules import MOVED
from requorum.compat.names import RENAMED
from tests.plans.test_plan import rebuild


def test_every_old_name_is_the_current_object():
    for old, current in RENAMED.items():
        if "." not in old.partition(":")[2] and not old.endswith("*"):
            assert pkgutil.resolve_name(f"requorum.{old}") is pkgutil.resolve_name(f"requorum.{current}"), old


def test_every_old_path_imports_the_current_module():
    for old, current in MOVED.items():
        by_old, by_current = (importlib.import_module(f"requorum.{path}") for path in (old, current))
        assert by_old is by_current or (by_old.__path__, bool(by_current.__path__)) == ([], True), old


def test_every_old_attribute_forwards_to_one_that_the_class_defines():
    attributes = {old: current for old, current in RENAMED.items() if "." in old.partition(":")[2]}
    assert attributes
    for old, current in attributes.items():
        path, _, name = current.rpartition(".")
        cls = pkgutil.resolve_name(f"requorum.{path}")
        assert hasattr(cls, old.rpartition(".")[2]), old
        assert re.search(rf"(def |self\.|^    ){name}\b", inspect.getsource(cls), re.MULTILINE), current


def test_a_renamed_field_is_read_and_passed_under_its_old_name(tmp_path):
    journal = Journal(folder=tmp_path, plan=rebuild())
    assert journal.folder == journal.directory == tmp_path
    assert dataclasses.replace(journal, folder=tmp_path / "other").directory == tmp_path / "other"


@pytest.mark.parametrize(
    "program",
    [
        "from requorum.survey.evidence import Run; Run(first=1, last=2)",
        "from requorum.survey.evidence import *; Run(first=1, last=2)",
        "import requorum.survey.evidence; requorum.survey.evidence.Run",
        "from requorum.reports.contents import *; Fork, Kept",
        "from requorum.verdict import values; values.Basis",
        "from requorum.proof import check, next_step; from requorum.etcdfiles.wal import scan; check.evaluate, scan.Scan",
        "from requorum.operations.backup.schedule import manage; manage.install",
        "from requorum import operations; operations.backup.create.create; operations.shutdown.shut_down",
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
