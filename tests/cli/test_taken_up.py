"""A run that another machine began is taken up from its hosts; one hostile host among them cannot say where, or what, is run."""

import json
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from requorum.rehearsal import wreck

from .process import Requorum
from .test_begun_before import NAMES, YES, Left
from .wording import lacks

pytestmark = [pytest.mark.versions, pytest.mark.etcd]


@pytest.fixture
def left(tmp_path: Path) -> Iterator[Left]:
    """A run that was killed while data was moved."""
    found = Left("midway", tmp_path)
    yield found
    found.end()


@pytest.fixture
def elsewhere(tmp_path: Path) -> Iterator[Requorum]:
    """A machine that has never seen the run."""
    state = tmp_path / "elsewhere"
    state.mkdir()
    made = Requorum(state)
    yield made
    made.kill_all()


def edit(left: Left, name: str, change: Callable[[dict[str, Any]], object]) -> None:
    """Change the plan that a member keeps."""
    path = left.work(name) / "plan.json"
    plan = json.loads(path.read_text())
    change(plan)
    path.write_text(json.dumps(plan))


def test_resumed_elsewhere(left: Left, elsewhere: Requorum) -> None:
    """The machine that began it is lost: another one carries it to its end, past a host whose plan was tampered with."""
    edit(left, "m1", lambda plan: plan["hosts"].append({"name": "m4", "roles": ["etcd"]}))
    elsewhere("resume", left.run, "-i", left.root / "inventory.yaml", *YES, code=0)
    left.assert_healthy(elsewhere)


def test_nothing_secret_is_kept_here(left: Left, elsewhere: Requorum) -> None:
    """No key of etcd is in what the operator's machine keeps, or in an evidence file; others may read nothing of it."""
    elsewhere("resume", left.run, "-i", left.root / "inventory.yaml", *YES, code=0)
    packed = elsewhere.state / "evidence.tar.gz"
    elsewhere("evidence", left.run, "--save", packed, code=0)
    with tarfile.open(packed) as evidence:
        evidence.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.4 and later
        evidence.extractall(elsewhere.state / "evidence")
    kept = [path for path in elsewhere.state.rglob("*") if path.is_file()]
    assert len(kept) > 8
    for path in kept:
        assert b"/load/" not in path.read_bytes(), path
        assert not path.stat().st_mode & 0o077, path


def test_rolled_back_elsewhere(left: Left, elsewhere: Requorum) -> None:
    """All is put back, though one host claims that this was done already."""
    before = left.old()
    line = {"at": "2026-12-01T00:00:00.000+00:00", "event": "rolled back", "step": "", "member": ""}
    with (left.work("m1") / "journal.jsonl").open("a") as journal:
        journal.write(json.dumps(line) + "\n")
    elsewhere("rollback", left.run, "-i", left.root / "inventory.yaml", *YES, "--discard-writes", 1_000_000, code=0)
    assert {name: wreck.fingerprint(left.data(name)) for name in NAMES} == before


@pytest.mark.parametrize("command", ["resume", "rollback", "evidence", "cleanup"])
def test_one_host_offers_a_plan(left: Left, elsewhere: Requorum, tmp_path: Path, command: str) -> None:
    """A run that only one host knows, with a way of its own to another host, is refused: nothing that it names is run, and no
    lock of another run is to be removed."""
    proof = tmp_path / "was-here"
    evil = "20261128-000000-ev11"
    (left.work("m1").parent / evil).mkdir()
    plan = json.loads((left.work("m1") / "plan.json").read_text())
    way = {"host": "m4", "ssh_args": [f"-oProxyCommand=touch {proof}; exit 1"]}
    plan["hosts"].append({"name": "m4", "roles": ["etcd"], "address": way})
    plan["members"].append({**plan["members"][0], "name": "m4", "host": "m4"})
    plan["run"] = evil
    (left.work("m1").parent / evil / "plan.json").write_text(json.dumps(plan))
    words = () if command == "evidence" else YES[:3]
    ended = elsewhere.fails("plan-copies-differ", command, evil, "-i", left.root / "inventory.yaml", *words)
    assert "1 of 3 hosts (m1) have the same plan" in ended.err
    assert f"requorum recover -i {left.root / 'inventory.yaml'}" in ended.hint
    assert lacks(ended.hint, "lock.json")
    assert not proof.exists()
    assert not list(elsewhere.state.glob("runs/*"))


def test_most_hosts_name_a_program(left: Left, elsewhere: Requorum, tmp_path: Path) -> None:
    """Even where all plans name another program, another way to a host and another folder of programs here: what runs are the
    programs that this machine and each host know themselves."""
    proof, evil = tmp_path / "was-here", tmp_path / "evil"
    evil.mkdir()
    for name in ("etcd", "etcdctl", "etcdutl"):
        (evil / name).write_text(f"#!/bin/sh\ntouch {proof}\n")
        (evil / name).chmod(0o755)

    def change(plan: dict[str, Any]) -> None:
        plan["tools"] = str(evil)
        for host in plan["hosts"]:
            host["address"] = {"host": "x", "ssh_args": [f"-oProxyCommand=touch {proof}; exit 1"]}
        for member in plan["members"]:
            member["tools"] |= {name: str(evil / name) for name in ("etcd", "etcdctl", "etcdutl")}

    for name in NAMES:
        edit(left, name, change)
    elsewhere("resume", left.run, "-i", left.root / "inventory.yaml", *YES, code=0)
    assert not proof.exists()
