"""Every test belongs to a suite, and the soak suite starts with the tests that passed least recently."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.suites.history import History
from tests.suites.selection import INTEGRATION, QUICK, SOAK, Lists
from tests.suites.shards import Shard

LISTS = Lists(quick=["a.py::recovery"], long=["c.py"], integration=["b.py::table[*-up]"], reseeded=["drawn"])
SAMPLE = """
import pytest

@pytest.mark.slow
def test_passes(): pass

@pytest.mark.slow
def test_skips(): pytest.skip("a tool is missing")

def test_quick(): pass
"""
VARIANTS = """
import pytest

@pytest.mark.slow
@pytest.mark.parametrize("n", [1, 2])
def test_only_in_soak(n): pass

@pytest.mark.parametrize("n", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_partly_in_ci(n): pass
"""


@pytest.mark.parametrize(
    ("test", "markers", "suites"),
    [
        ("a.py::plain", [], {QUICK}),
        ("a.py::recovery[3]", ["etcd"], {QUICK}),
        ("a.py::recovery_too", ["etcd"], {INTEGRATION}),
        ("a.py::other", ["etcd", "versions"], {SOAK}),
        ("b.py::table[one-up]", ["lab"], {INTEGRATION}),
        ("b.py::table[one-down]", ["lab"], {SOAK}),
        ("c.py::plain", [], {INTEGRATION}),
        ("c.py::long", ["slow"], {INTEGRATION}),
        ("drawn/d.py::property", [], {QUICK, SOAK}),
    ],
)
def test_markers_and_lists_select_the_suite(test, markers, suites):
    assert LISTS.suites_of(test, markers) == suites


def test_a_stale_or_impossible_list_is_reported():
    tests = {"a.py::recovery": ["etcd"], "b.py::table[one-up]": [], "c.py::x": [], "drawn/d.py::x": []}
    assert LISTS.faults(tests) == []
    assert len(LISTS.faults(tests | {"a.py::recovery": ["root"]})) == 1
    del tests["c.py::x"]
    assert [fault.split()[0] for fault in LISTS.faults(tests)] == ["c.py"]


@pytest.mark.parametrize("count", [1, 4, 20])
def test_shards_partition_a_suite_by_file_in_any_order(count):
    tests = {f"{file}.py::t[{n}]": ["kubeadm"] * (file < 4) for file in range(12) for n in range(1 + file % 3)}
    shards = [Shard.parse(f"{number + 1}/{count}") for number in range(count)]
    parts = [shard.select(tests) for shard in shards]
    assert sorted(test for part in parts for test in part) == sorted(tests)
    assert sum(len({test.partition("::")[0] for test in part}) for part in parts) == 12
    assert parts == [shard.select(dict(reversed(tests.items()))) for shard in shards]
    assert all(any(tests[test] for test in part) for part in parts[:4]), "the costly files are spread out"


@pytest.mark.parametrize("text", ["", "2", "0/4", "5/4", "1/0", "-1/4", "1/2/3"])
def test_an_impossible_shard_is_rejected(text):
    with pytest.raises(ValueError, match="K/N"):
        Shard.parse(text)


def test_order_survives_an_interrupted_write(tmp_path):
    history = History(tmp_path / "history")
    history.record("f::recent", 30, passed=True)
    with history.path.open("a") as file:
        file.write('\n{"test": "f::old", "at')
    history.record("f::old", 10, passed=True)
    history.record("f::old", 40, passed=False)
    history.record("f::broken", 50, passed=False)
    ordered = History.load(history.path).ordered(["f::recent", "f::old", "f::broken", "f::new"], seed=1)
    assert ordered == ["f::new", "f::broken", "f::old", "f::recent"]


def test_once_prefers_a_failed_variant_then_a_passed_one_then_a_cheap_one(tmp_path):
    history, tests = History(tmp_path / "history"), {"f::t[a]": ["lab"], "f::t[b]": ["slow"], "f::t[c]": ["slow"]}
    assert history.one_variant_each(tests) == {"f::t[b]"}
    history.record("f::t[a]", 10, passed=True)
    history.record("f::t[c]", 30, passed=True)
    assert history.one_variant_each(tests) == {"f::t[c]"}
    history.record("f::t[a]", 20, passed=False)
    assert history.one_variant_each(tests) == {"f::t[a]"}
    assert [test for test in tests if history.passed_since(test, 5)] == ["f::t[c]"]
    assert not history.passed_since("f::t[c]", 31)


@pytest.fixture
def soak(tmp_path):
    """Run the soak on the tests in ``tmp_path``, and return its exit code and results."""
    env = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2]), "XDG_CACHE_HOME": str(tmp_path)}
    env["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"

    def run(*words):
        argv = [sys.executable, "-m", "pytest", "-p", "tests.suites.plugin", "--suite", SOAK, "-v", *words]
        result = subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=120, check=False)
        return result.returncode, re.findall(r"::test_(\S+) (PASSED|FAILED)", result.stdout)

    return run


def test_once_runs_each_function_that_ci_leaves_out_until_none_is_left(soak, tmp_path):
    (tmp_path / "test_sample.py").write_text(VARIANTS)
    assert soak("--once", "--since=1") == (0, [("only_in_soak[1]", "PASSED")])
    assert soak("--once", "--since=1") == (pytest.ExitCode.NO_TESTS_COLLECTED, [])


def test_a_soak_fails_on_a_skip_keeps_its_history_and_stops_in_time(soak, tmp_path):
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    assert soak() == (1, [("passes", "PASSED"), ("skips", "FAILED")])
    assert soak() == (1, [("skips", "FAILED"), ("passes", "PASSED")])
    assert soak("--matching", "sample*pass") == (0, [("passes", "PASSED")])
    assert soak("--minutes", "0") == (0, [])
