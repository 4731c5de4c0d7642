"""A rebuild can continue without the host that built its source."""

import json
import signal
from random import Random

import pytest

from tests.cli.typist import commands
from tests.damage import scene
from tests.damage.test_host_gone import assert_all_writes_served, killed  # noqa: F401

pytestmark = [pytest.mark.root, pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]


@pytest.fixture
def rebuild(killed, tmp_path):  # noqa: F811
    with scene.staged(killed, "rebuild", tmp_path / "hosts", Random(1)) as staged:
        yield staged


@pytest.mark.parametrize(
    ("event", "step", "count", "builds"),
    [("begin", "build-source", 1, 2), ("done", "restore-beside", 3, 2), ("done", "ship", 1, 1)],
)
def test_run_resumes_without_the_host_that_built_the_source(rebuild, event, step, count, builds):
    requorum, yes = rebuild.requorum, rebuild.made.yes
    child = requorum.stopped_at(event, step, count, "recover", "-i", rebuild.made.inventory, *yes)
    run = requorum.run_name()
    builder = json.loads((requorum.state / "runs" / run / "plan.json").read_text())["source_on"]
    rebuild.hosts.cut(builder)
    child.send_signal(signal.SIGCONT)
    assert f"resume {run} --without {builder}" in commands(requorum.end(child, code=7).hint)
    requorum("resume", run, "--without", builder, *yes, code=3)
    steps = {json.loads(line)["step"] for line in requorum.journal().splitlines()}
    assert len([name for name in steps if "build-source" in name]) == builds
    assert_all_writes_served(rebuild, *({"m1", "m2", "m3"} - {builder}))


def test_every_host_that_died_is_named(rebuild):
    child = rebuild.requorum.stopped_at(
        "done", "restore-beside", 3, "recover", "-i", rebuild.made.inventory, *rebuild.made.yes
    )
    for name in ("m1", "m2", "m3"):
        rebuild.hosts.cut(name)
    child.send_signal(signal.SIGCONT)
    hint = rebuild.requorum.end(child, code=7).hint
    assert all(name in hint for name in ("m1", "m2", "m3"))
    assert not [command for command in commands(hint) if "--without" in command or "--powered-off" in command]


def test_staged_revision_outlives_the_member_that_supplied_it(rebuild):
    requorum, hosts = rebuild.requorum, ("-i", rebuild.made.inventory)
    requorum("recover", *hosts, *rebuild.made.yes, code=0)
    revision = rebuild.made.revision()
    plan = requorum.json("restore", "--at", revision, *hosts, "--dry-run")
    yes, supplier = ("--yes", "--confirm", plan["cluster"]), plan["source"]["member"]
    child = requorum.stopped_at("done", "ship", 1, "restore", "--at", revision, *hosts, *yes)
    rebuild.hosts.cut(supplier)
    child.send_signal(signal.SIGCONT)
    hint = requorum.end(child, code=7).hint
    resume = next(command for command in commands(hint) if command.startswith("resume") and supplier in command)
    requorum(*resume.split(), *yes, code=3)
    assert_all_writes_served(rebuild, *({"m1", "m2", "m3"} - {supplier}))
