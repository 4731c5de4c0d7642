"""The Python API runs complete operations without importing any command-line code."""

import json
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from requorum.etcd.mvcc import dbfile
from requorum.features.rehearsal.gateway import b64

from .clusters import Cluster
from .process import Requorum

REFERENCE = Path(__file__).parents[2] / "docs/reference/python-api.md"


def _run(requorum: Requorum, cwd: Path, text: str) -> str:
    """Run a Python program, assert that it imports no command-line code, and return its output."""
    import_check = (
        "\nimport sys\nassert not {'click', 'rich', 'requorum.cli'} & set(sys.modules), 'a terminal was imported'\n"
    )
    result = subprocess.run(
        [sys.executable, "-c", text + import_check],
        cwd=cwd,
        env=requorum.env,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.slow
def test_reference_example_plans_without_changing_anything(requorum: Requorum, three: Cluster) -> None:
    (example,) = re.findall(r"```python\n(.*?)```", REFERENCE.read_text(), re.DOTALL)
    configs = three.configs()
    out = _run(requorum, three.inventory.parent, example.replace("inventory.yaml", three.inventory.name))
    assert out.splitlines()[0].startswith("start as is: no restore is needed")
    assert " 1. " in out
    assert three.configs() == configs


@pytest.mark.etcd
def test_api_recovers_and_rolls_back_only_with_the_cluster_name(requorum: Requorum, one: Cluster) -> None:
    program = f"""
import json
from pathlib import Path
from requorum import errors, operations
from requorum.operations.hosts import HostSelection
from requorum.operations.operator import Operator

selection = HostSelection(inventory_path=Path({str(one.inventory)!r}))
with operations.hosts.open_cluster(selection) as access:
    for wrong in (Operator(yes=True, confirm="another"), Operator()):
        try:
            operations.recover.recover(access, wrong)
        except errors.Refused as err:
            print(err.message)
    done = operations.recover.recover(access, Operator(yes=True, confirm={one.yes[-1]!r}))
back = operations.rollback.roll_back(done.run, selection, Operator(yes=True, confirm={one.yes[-1]!r}))
known = operations.runs.known(selection)
print(json.dumps([done.verdict, done.proof.revision, back.undone > 0, [row.state for row in known.runs]]))
"""
    refused, unconfirmed, summary = _run(requorum, one.root, program).splitlines()
    assert "'another' is not this cluster's name" in refused
    assert "cannot ask for confirmation" in unconfirmed
    verdict, revision, undone, states = json.loads(summary)
    assert (verdict, undone) == ("start as is", True)
    assert revision > 300
    assert states == ["rolled back"]


@pytest.mark.slow
@pytest.mark.etcd
def test_suggested_rebuild_includes_the_surveyed_snapshot(requorum: Requorum, one: Cluster) -> None:
    """The snapshot is newer than the data dir, so the rebuild must use it."""
    shutil.copytree(one.data, one.root / "old")
    one.start()
    for number in range(30):
        one.call("/v3/kv/put", key=b64(f"/new/{number}"), value=b64("x"))
    one.save_snapshot()
    one.kill()
    out = requorum("survey", one.root / "old", "--snapshot", one.saved, code=0).out
    (words,) = [shlex.split(line.split("requorum ", 1)[1]) for line in out.splitlines() if "next: " in line]
    requorum(*words, "--etcd-dir", one.etcd_dir, code=3)
    assert dbfile.read_facts(str(requorum.state / words[-1])).revision == dbfile.read_facts(str(one.saved)).revision
