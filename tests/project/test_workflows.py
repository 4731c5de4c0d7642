"""The GitHub Actions workflows are valid, call only ``./dev``, and run every shard."""

import pytest
import yaml

from lab.programs import run
from lab.tools import conda
from tests.suites.__main__ import ROOT, main

WORKFLOWS = sorted(ROOT.glob(".github/workflows/*.yml"))


def test_workflows_call_only_dev_and_run_every_shard():
    jobs = {name: job for path in WORKFLOWS for name, job in yaml.safe_load(path.read_text())["jobs"].items()}
    commands = {step["run"] for job in jobs.values() for step in job.get("steps", ()) if "run" in step}
    assert commands == {"./dev ${{ inputs.arguments }}"}
    shards = jobs["integration"]["strategy"]["matrix"]["shard"]
    assert shards == [f"{number + 1}/{len(shards)}" for number in range(len(shards))]
    for job in ("quick", "integration", "soak"):
        name, *args = jobs[job]["with"]["arguments"].replace("${{ matrix.shard }}", shards[0]).split()
        assert not main.commands[name].make_context(name, args).params.get("words"), "./dev lacks an option"


@pytest.mark.slow
def test_actionlint_accepts_the_workflows():
    actionlint = conda.environment("actionlint", "actionlint=1.7") / "bin/actionlint"
    result = run([actionlint, *WORKFLOWS], check=False)
    assert result.returncode == 0, result.stdout + result.stderr
