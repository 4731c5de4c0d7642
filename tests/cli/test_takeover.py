"""Another machine can take over a run from its hosts. A compromised host cannot control what runs, or where."""

import json
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from requorum.features.rehearsal import wreck

from .process import Requorum
from .test_earlier_release_runs import NAMES, YES, ArchivedRun
from .wording import lacks

pytestmark = [pytest.mark.versions, pytest.mark.etcd]


@pytest.fixture
def old_run(tmp_path: Path) -> Iterator[ArchivedRun]:
    """A run that was killed while it was moving data."""
    archived = ArchivedRun("midway", tmp_path)
    yield archived
    archived.end()


@pytest.fixture
def elsewhere(tmp_path: Path) -> Iterator[Requorum]:
    """A machine that has never seen the run."""
    state = tmp_path / "elsewhere"
    state.mkdir()
    runner = Requorum(state)
    yield runner
    runner.kill_all()


def edit(old_run: ArchivedRun, name: str, change: Callable[[dict[str, Any]], object]) -> None:
    """Edit a member's copy of the plan."""
    path = old_run.work(name) / "plan.json"
    plan = json.loads(path.read_text())
    change(plan)
    path.write_text(json.dumps(plan))


def test_another_machine_resumes_despite_one_tampered_plan(old_run: ArchivedRun, elsewhere: Requorum) -> None:
    edit(old_run, "m1", lambda plan: plan["hosts"].append({"name": "m4", "roles": ["etcd"]}))
    elsewhere("resume", old_run.run, "-i", old_run.root / "inventory.yaml", *YES, code=0)
    old_run.assert_healthy(elsewhere)


def test_local_state_and_evidence_are_private_and_contain_no_keys(old_run: ArchivedRun, elsewhere: Requorum) -> None:
    elsewhere("resume", old_run.run, "-i", old_run.root / "inventory.yaml", *YES, code=0)
    packed = elsewhere.state / "evidence.tar.gz"
    elsewhere("evidence", old_run.run, "--save", packed, code=0)
    with tarfile.open(packed) as evidence:
        evidence.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.4 and later
        evidence.extractall(elsewhere.state / "evidence")
    kept = [path for path in elsewhere.state.rglob("*") if path.is_file()]
    assert len(kept) > 8
    for path in kept:
        assert b"/load/" not in path.read_bytes(), path
        assert not path.stat().st_mode & 0o077, path


def test_another_machine_rolls_back_despite_one_forged_journal(old_run: ArchivedRun, elsewhere: Requorum) -> None:
    before = old_run.old()
    line = {"at": "2026-12-01T00:00:00.000+00:00", "event": "rolled back", "step": "", "member": ""}
    with (old_run.work("m1") / "journal.jsonl").open("a") as journal:
        journal.write(json.dumps(line) + "\n")
    elsewhere(
        "rollback", old_run.run, "-i", old_run.root / "inventory.yaml", *YES, "--discard-writes", 1_000_000, code=0
    )
    assert {name: wreck.fingerprint(old_run.data(name)) for name in NAMES} == before


@pytest.mark.parametrize("command", ["resume", "rollback", "evidence", "cleanup"])
def test_plan_known_to_only_one_host_is_refused(
    old_run: ArchivedRun, elsewhere: Requorum, tmp_path: Path, command: str
) -> None:
    """Its ssh options are never used, and the hint does not suggest removing another run's lock."""
    marker = tmp_path / "was-here"
    evil = "20261128-000000-ev11"
    (old_run.work("m1").parent / evil).mkdir()
    plan = json.loads((old_run.work("m1") / "plan.json").read_text())
    address = {"host": "m4", "ssh_args": [f"-oProxyCommand=touch {marker}; exit 1"]}
    plan["hosts"].append({"name": "m4", "roles": ["etcd"], "address": address})
    plan["members"].append({**plan["members"][0], "name": "m4", "host": "m4"})
    plan["run"] = evil
    (old_run.work("m1").parent / evil / "plan.json").write_text(json.dumps(plan))
    words = () if command == "evidence" else YES[:3]
    ended = elsewhere.fails("plan-copies-differ", command, evil, "-i", old_run.root / "inventory.yaml", *words)
    assert "1 of 3 hosts (m1) have the same plan" in ended.err
    assert f"requorum recover -i {old_run.root / 'inventory.yaml'}" in ended.hint
    assert lacks(ended.hint, "lock.json")
    assert not marker.exists()
    assert not list(elsewhere.state.glob("runs/*"))


def test_binaries_and_ssh_options_in_fetched_plans_are_ignored(
    old_run: ArchivedRun, elsewhere: Requorum, tmp_path: Path
) -> None:
    """This applies even if every host has the same plan."""
    marker, evil = tmp_path / "was-here", tmp_path / "evil"
    evil.mkdir()
    for name in ("etcd", "etcdctl", "etcdutl"):
        (evil / name).write_text(f"#!/bin/sh\ntouch {marker}\n")
        (evil / name).chmod(0o755)

    def change(plan: dict[str, Any]) -> None:
        plan["tools"] = str(evil)
        for host in plan["hosts"]:
            host["address"] = {"host": "x", "ssh_args": [f"-oProxyCommand=touch {marker}; exit 1"]}
        for member in plan["members"]:
            member["tools"] |= {name: str(evil / name) for name in ("etcd", "etcdctl", "etcdutl")}

    for name in NAMES:
        edit(old_run, name, change)
    elsewhere("resume", old_run.run, "-i", old_run.root / "inventory.yaml", *YES, code=0)
    assert not marker.exists()
