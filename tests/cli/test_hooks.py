"""After-recovery hooks around real recoveries and startups."""

import json
import os
import signal
import tarfile
from dataclasses import replace

import pytest
from ruamel.yaml import YAML

from requorum.hosts.system import processes
from tests.unprivileged import write_sudo

from . import clusters
from .process import argv, wait_until, warning_codes
from .terminal import dialogue

SECRET = "hunter2-c2VjcmV0"


def declare_hooks(cluster, *hooks, **more_hosts):
    yaml = YAML(typ="safe", pure=True)
    inventory = yaml.load(cluster.inventory)
    inventory["hosts"] |= more_hosts
    yaml.dump({**inventory, "after_recovery": [*hooks]}, cluster.inventory)


def recording_hook(name, then="true", **keys):
    """Return a hook that appends its name to the file ``ran`` next to the inventory."""
    return {"name": name, "command": ["sh", "-c", f'echo "$REQUORUM_HOOK_NAME" >> ran; {then}'], **keys}


def hooks_run(cluster):
    path = cluster.root / "ran"
    return path.read_text().split() if path.exists() else []


def states(report):
    return [hook["state"] for hook in report["hooks"]]


def hooks_in_status(requorum, cluster):
    return [item for item in requorum.json("status", "-i", cluster.inventory)["items"] if item["kind"] == "hook"]


def elsewhere(requorum, tmp_path):
    (tmp_path / "elsewhere").mkdir()
    return replace(requorum, state=tmp_path / "elsewhere")


def test_the_plan_shows_the_hooks_and_runs_none(requorum, one):
    declare_hooks(one, recording_hook("a", timeout="2m"), recording_hook("b"))
    plan = requorum.json("plan", "-i", one.inventory)
    assert [(hook["name"], hook["seconds"]) for hook in plan["hooks"]] == [("a", 120), ("b", 300)]
    assert requorum("plan", "-i", one.inventory, code=0).out.count(plan["hooks"][0]["command"][2]) == 2
    assert hooks_run(one) == []


def test_a_bad_entry_is_refused_before_anything_changes(requorum, one):
    declare_hooks(one, {"command": "kubectl apply"})
    before = one.disks()
    requorum.fails("usage", "recover", "-i", one.inventory, *one.yes, code=2)
    assert one.disks() == before


@pytest.mark.etcd
def test_a_failed_hook_stops_the_list_and_can_be_rerun(requorum, one, tmp_path):
    clusters.corrupt_wal(one.first)
    unlocked = "env > facts; cd m1/data.requorum && test ! -e lock.json && flock -n busy true"
    declare_hooks(
        one, recording_hook("a", unlocked), recording_hook("b", f"echo {SECRET}; test -e fixed"), recording_hook("c")
    )
    ended = requorum("recover", "-i", one.inventory, *one.yes, "-o", "json", code=3)
    report = json.loads(ended.out)
    run = report["run"]
    assert (states(report), warning_codes(report)) == (["succeeded", "failed", "not-run"], ["hook-failed"])
    assert f"`requorum hooks {run}`" in report["warnings"][0]
    facts = dict(line.split("=", 1) for line in (one.root / "facts").read_text().splitlines() if "=" in line)
    expected = {"RUN": run, "KIND": "rebuild", "CLUSTER": "solo", "LOSS": "none", "LOST_MAX": 0}
    expected |= {"REVISION": report["proof"]["revision"], "BUMP": report["bump"], "INVENTORY": one.inventory}
    assert {name: facts[f"REQUORUM_HOOK_{name}"] for name in expected} == {k: str(v) for k, v in expected.items()}

    # The secret is in the hook's command and in its output.
    assert SECRET not in ended.out + ended.err
    kept = [path for top in (requorum.state, one.root / "m1") for path in top.rglob("*") if path.is_file()]
    (output,) = [path for path in kept if SECRET.encode() in path.read_bytes()]
    assert (str(output), output.stat().st_mode & 0o777) == (report["hooks"][1]["output_file"], 0o600)

    (item,) = hooks_in_status(requorum, one)
    assert (item["command"], item["what"].split(": ")[1]) == (f"requorum hooks {run} -i {one.inventory}", "b, c")
    (one.root / "fixed").touch()
    assert states(requorum.json("hooks", run)) == ["succeeded-earlier", "succeeded", "succeeded"]
    assert hooks_in_status(requorum, one) == []
    assert hooks_run(one) == ["a", "b", "b", "c"]
    requorum("evidence", run, "--save", tmp_path / "evidence.tar.gz", code=0)
    with tarfile.open(tmp_path / "evidence.tar.gz") as packed:
        assert not [entry.name for entry in packed if SECRET.encode() in packed.extractfile(entry).read()]
    requorum("cleanup", run, *one.yes, code=0)
    assert not list(requorum.state.rglob("*.log"))


@pytest.mark.etcd
def test_a_plan_or_journal_on_the_hosts_does_not_decide_what_runs(requorum, one, tmp_path):
    declare_hooks(one, recording_hook("a"))
    requorum.killed_at("done", "start", 1, "recover", "-i", one.inventory, *one.yes)
    run = requorum.run_name()
    requorum.fails("usage", "hooks", run, code=2)
    work = one.root / "m1/data.requorum" / run
    plan = json.loads((work / "plan.json").read_text())
    planted = {"name": "a", "run_on": "local", "seconds": 5, "command": ["touch", str(tmp_path / "planted")]}
    (work / "plan.json").write_text(json.dumps({**plan, "hooks": [planted, {**planted, "name": "b"}]}))
    other = elsewhere(requorum, tmp_path)
    assert states(other.json("resume", run, "-i", one.inventory, *one.yes)) == ["succeeded"]

    with (work / "journal.jsonl").open("a") as journal:  # the host claims that the hook has succeeded
        journal.writelines(line + "\n" for line in other.journal().splitlines() if '"hook"' in line)
    assert states(requorum.json("hooks", run)) == ["succeeded"]
    assert hooks_run(one) == ["a", "a"]
    assert not (tmp_path / "planted").exists()


@pytest.mark.etcd
@pytest.mark.slow
def test_hooks_that_never_ran_are_run_later(requorum, one, tmp_path):
    declare_hooks(one, recording_hook("a"))
    requorum.killed_at("finished", "", 1, "recover", "-i", one.inventory, *one.yes)
    run = requorum.run_name()
    assert f"requorum hooks {run}" in requorum.fails("usage", "resume", run, *one.yes, code=2).hint
    assert hooks_run(one) == []
    requorum("hooks", run, code=0)
    assert states(requorum.json("hooks", run)) == ["succeeded-earlier"]
    assert states(requorum.json("hooks", run, "--all")) == ["succeeded"]
    assert states(elsewhere(requorum, tmp_path).json("hooks", run, "-i", one.inventory)) == ["succeeded"]

    staging = one.root / "staging.yaml"
    staging.write_text(one.inventory.read_text().replace("solo", "staging"))
    requorum.fails("usage", "hooks", run, "-i", staging, code=2)

    declare_hooks(one, recording_hook("a", "echo edited"))
    processes.stop_holders([one.data])
    report = requorum.json("hooks", run, "--ready-timeout", "0", code=3)
    assert (states(report), warning_codes(report)) == (["not-run"], ["hook-not-run"])
    requorum("rollback", run, *one.yes, "--discard-writes", 10**10, code=0)
    requorum.fails("usage", "hooks", run, code=2)
    assert hooks_run(one) == ["a"] * 3


@pytest.mark.etcd
@pytest.mark.slow
@pytest.mark.parametrize("way", ["saved plan", "resume", "on-call", "all clusters"])
def test_every_way_to_recover_runs_the_hooks_once(requorum, one, tmp_path, way):
    declare_hooks(one, recording_hook("a"))
    if way == "saved plan":
        saved = tmp_path / "plan.json"
        requorum("plan", "-i", one.inventory, "--save", saved, code=0)
        saved.write_text(saved.read_text().replace(">> ran", ">> planted"))
        requorum("recover", "--plan", saved, *one.yes, code=0)
    elif way == "resume":
        requorum.killed_at("done", "start", 1, "recover", "-i", one.inventory, *one.yes)
        requorum("resume", requorum.run_name(), *one.yes, code=0)
    elif way == "on-call":
        answers = [("Recover the", "y"), ("Begin the recovery?", "y"), (") to continue", one.confirm)]
        code, shown = dialogue(requorum, ["on-call", "-i", one.inventory], *answers)
        assert code == 0, shown
        assert ">> ran" in shown
    else:
        requorum("recover", "-i", one.inventory, "--cluster", "all", *one.yes, code=0)
    assert hooks_run(one) == ["a"]


@pytest.mark.etcd
@pytest.mark.slow
def test_every_way_to_start_up_runs_the_hooks_once(requorum, one):
    declare_hooks(one, recording_hook("a", 'echo "$REQUORUM_HOOK_KIND" >> ran'))
    words = ("-i", one.inventory, *one.yes)
    assert requorum.json("startup", *words, code=(0, 3))["recovery"] is not None
    requorum("shutdown", *words, code=(0, 3))
    assert states(requorum.json("startup", *words, code=(0, 3))) == ["succeeded"]
    shutdown = requorum.json("shutdown", *words, code=(0, 3))["run"]
    requorum.fails("usage", "hooks", shutdown, code=2)
    assert states(requorum.json("rollback", shutdown, *one.yes, code=(0, 3))) == ["succeeded"]
    assert hooks_run(one) == ["a", "startup"] * 3


@pytest.mark.etcd
@pytest.mark.slow
def test_each_hook_outcome_is_reported(requorum, one, tmp_path):
    """The host ``worker`` is this machine, behind a stand-in for ssh; ``down`` refuses the connection."""
    (tmp_path / "bin").mkdir()
    write_sudo(tmp_path / "bin")
    ssh = tmp_path / "bin/ssh"
    ssh.write_text('#!/bin/sh\ncase "$*" in *" down "*) exit 255;; esac\nfor last; do :; done\nexec sh -c "$last"\n')
    ssh.chmod(0o755)
    requorum.more = {"PATH": f"{tmp_path / 'bin'}:{os.environ['PATH']}"}
    workers = {name: {"roles": ["worker"]} for name in ("worker", "down")}
    declare_hooks(one, recording_hook("slow", "sleep 600", timeout=1), **workers)
    report = requorum.json("recover", "-i", one.inventory, *one.yes, code=3)
    run = report["run"]
    assert (states(report), warning_codes(report)) == (["timed-out"], ["hook-timed-out"])

    for hook, state, status, codes in [
        ({"command": ["no-such-program"]}, "failed", None, ["hook-failed"]),
        ({"command": ["no-such-program"], "run_on": "worker"}, "failed", 127, ["hook-failed"]),
        ({"command": ["true"], "run_on": "down"}, "not-run", None, ["hook-not-run"]),
        ({"command": ["sh", "-c", f'test "$REQUORUM_HOOK_RUN" = {run}'], "run_on": "worker"}, "succeeded", 0, []),
        ({"command": argv("survey", "-i", one.inventory)}, "succeeded", 0, []),
        ({"command": argv("hooks", run)}, "failed", 2, ["hook-failed"]),
    ]:
        declare_hooks(one, hook)
        report = requorum.json("hooks", run, code=3 if codes else 0)
        assert (states(report), report["hooks"][0]["status"], warning_codes(report)) == ([state], status, codes)

    declare_hooks(one, recording_hook("long", "sleep 600"), recording_hook("next"))
    child = requorum.start("hooks", run, "-o", "json")
    wait_until(lambda: "long" in hooks_run(one), "the hook starts")
    child.send_signal(signal.SIGINT)
    assert states(json.loads(requorum.end(child, code=3).out)) == ["interrupted", "not-run"]
