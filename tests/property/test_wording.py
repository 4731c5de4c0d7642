"""No decision reads message text: with every message rewritten, verdicts, plans, codes and exit codes stay the same."""

import json
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from requorum.features.rehearsal import damage
from tests.fixtures import store
from tests.property.wording import rewrite


def wiped(data_dir, _rng):
    shutil.rmtree(data_dir / "member")


def garbage_db(data_dir, rng):
    damage.wal_gone(data_dir, rng)
    (data_dir / "member" / "snap" / "db").write_bytes(b"x" * 40000)


DAMAGE = {
    "power cut": (),
    "db ahead of its WAL": (damage.last_wal_halved,),
    "one disk left": (wiped, wiped),
    "nothing left": (wiped, wiped, wiped),
    "nothing readable": (wiped, wiped, garbage_db),
}
"""What happens to the first, the second and the third member."""


@pytest.fixture(scope="module")
def clusters(tmp_path_factory, binaries_dir):
    root = tmp_path_factory.mktemp("wording")
    for name, damages in DAMAGE.items():
        killed = store.obtain("trio", root / name.replace(" ", "-"), binaries_dir)
        for apply_damage, member in zip(damages, killed.members, strict=False):
            apply_damage(member.data_dir, random.Random(1))
    return sorted(root.iterdir())


def observe_decisions(wording, clusters):
    argv = [sys.executable, "-m", "tests.property.wording", wording, *clusters]
    result = subprocess.run(argv, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


@pytest.fixture(scope="module")
def original(clusters):
    return observe_decisions("original", clusters)


def differences(before, after, path=""):
    """Yield the path of each value that differs, with both values."""
    if isinstance(before, dict) and isinstance(after, dict) and before.keys() == after.keys():
        for key in before:
            yield from differences(before[key], after[key], f"{path}/{key}")
    elif isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        for number, pair in enumerate(zip(before, after, strict=True)):
            yield from differences(*pair, f"{path}/{number}")
    elif before != after:
        yield f"{path}: {str(before)[:200]} became {str(after)[:200]}"


@pytest.mark.slow
def test_cases_cover_every_verdict_and_the_expected_exit_codes(original):
    cases = original["cases"].values()
    assert len({case["verdict"]["kind"] for case in cases if "verdict" in case}) == 6
    assert {case["exit"] for case in cases if "exit" in case} == {0, 1, 4, 6}
    assert original["cases"]["nothing-left: plan"]["errors"] == ["no-source"]
    assert original["cases"]["nothing-readable: plan"]["errors"] == ["disks-not-read"]
    assert {"Run", "Ask", "Fix", "Done"} <= {case.get("next action") for case in cases}
    assert {bool(case["weaker"]) for case in cases if "weaker" in case} == {True, False}


@pytest.mark.slow
@pytest.mark.parametrize("wording", rewrite.WORDINGS)
def test_rewording_changes_no_decision(wording, original, clusters):
    reworded = observe_decisions(wording, clusters)
    assert reworded["sentence"] != original["sentence"]
    shared = [name for name in original["cases"] if name in reworded["cases"]]
    changes = [line for name in shared for line in differences(original["cases"][name], reworded["cases"][name], name)]
    assert not changes, "\n".join([f"{len(changes)} differences:", *changes[:15]])
    assert reworded["cases"].keys() == original["cases"].keys()
