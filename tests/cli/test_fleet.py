"""The fleet commands' options, output formats, progress, prompts and exit codes."""

import json
import shlex
import signal
import socket

import pytest
from ruamel.yaml import YAML

from requorum.features.rehearsal import wreck
from tests.limits import scaled_timeout

from . import clusters
from .process import argv
from .terminal import Terminal, dialogue

YES = ("--yes", "--confirm", "prod")
MANIFESTS = ("fleet", "manifests", "--image", "requorum:1")
INVENTORY = "schema: requorum/Inventory/v1\nhosts:\n  h: {{roles: [etcd], user: ops, address: {}, port: {}}}\n"


@pytest.fixture
def fleet(requorum):
    """``fleet(NAME=INVENTORY, ...)`` writes the default fleet file, and returns its path."""

    def write(**inventories):
        entries = [
            {"name": name, "inventory": str(path), "labels": {"site": name}} for name, path in inventories.items()
        ]
        path = requorum.state / "fleet.yaml"
        path.write_text(json.dumps({"fleet": "prod", "clusters": entries}))
        return path

    return write


@pytest.fixture
def silent_host(tmp_path):
    """An inventory whose ssh port accepts connections but never answers, and the listening socket."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(scaled_timeout(20))
        path = tmp_path / "silent.yaml"
        path.write_text(INVENTORY.format(*server.getsockname()))
        yield path, server


def states(report):
    return {row["name"]: row["state"] for row in report["clusters"]}


def test_init_writes_a_fleet_that_is_overdue_until_it_is_checked(requorum, one):
    assert "next: requorum fleet check -f my.yaml" in requorum("fleet", "init", one.root, "-f", "my.yaml", code=0).out
    assert "--force" in requorum("fleet", "init", one.root, "-f", "my.yaml", code=2).hint
    requorum.more = {"REQUORUM_FLEET": "my.yaml"}
    assert states(requorum.json("fleet", "status", code=3)) == {"solo": "overdue"}


@pytest.mark.parametrize(
    ("words", "named"),
    [
        ("check -f absent.yaml", "absent.yaml"),
        ("check rome", "rome"),
        ("check -l site=rome", "site=rome"),
        ("check -j 0", "--parallel"),
        ("check --timeout soon", "--timeout"),
        ("check --no-wait", "--engine kubernetes"),
        ("recover --context prod", "--engine kubernetes"),
        ("backup --engine kubernetes -u root", "--user"),
        ("approve", "CLUSTER"),
        ("schedule --engine local", "--engine"),
    ],
)
def test_bad_options_exit_2_and_name_the_mistake(requorum, fleet, words, named):
    fleet(a="a.yaml")
    ended = requorum("fleet", *words.split(), code=2)
    assert (named in ended.err, ended.out) == (True, "")


@pytest.mark.parametrize(
    ("output", "start"),
    [
        ("wide", "cluster "),
        ("yaml", "schema: requorum/FleetReport/v1"),
        ("jsonpath={.clusters[*].name}", "b"),
        ("prometheus", "# HELP requorum_fleet"),
        ("html", "<!doctype html>"),
    ],
)
def test_every_format_keeps_the_exit_code_and_writes_the_textfile(requorum, fleet, output, start):
    path = fleet(a="a.yaml", b="b.yaml").with_name("fleet.prom")
    assert requorum("fleet", "status", "-l", "site=b", "-o", output, "--textfile", path, code=3).out.startswith(start)
    assert (path.read_text()[:6], path.stat().st_mode & 0o777) == ("# HELP", 0o644)


def test_unwritable_textfile_does_not_cost_the_report(requorum, fleet):
    fleet(a="a.yaml")
    ended = requorum("fleet", "status", "--textfile", "absent/fleet.prom", code=3)
    assert "absent/fleet.prom" in ended.err
    assert "1 overdue" in ended.out


def test_status_repeats_the_connection_options_but_asks_for_no_password(requorum, fleet):
    fleet(a="a.yaml")
    (row,) = requorum.json("fleet", "status", "-u", "ops", "-K", code=3)["clusters"]
    assert row["next_command"] == "requorum fleet check a -u ops -K"


@pytest.mark.parametrize(("words", "completion"), [("approve b", "berlin"), ("check -l site=p", "site=paris")])
def test_shell_completes_clusters_and_labels(requorum, fleet, words, completion):
    fleet(berlin="a.yaml", paris="b.yaml")
    requorum.in_process = False
    position = str(len(words.split()) + 1)
    requorum.more = {
        "_REQUORUM_COMPLETE": "bash_complete",
        "COMP_WORDS": f"requorum fleet {words}",
        "COMP_CWORD": position,
    }
    assert requorum(code=0).out.split() == [f"plain,{completion}"]


def test_manifests_exit_3_if_a_cron_job_cannot_work(requorum, fleet):
    inventory = fleet(a="a.yaml").with_name("a.yaml")
    inventory.write_text(INVENTORY.format("h.example", 22))
    assert "warning: " in requorum(*MANIFESTS, code=3).err
    inventory.write_text(inventory.read_text() + "backups: {stores: ['s3://bucket/a']}\n")
    objects = list(YAML(typ="safe").load_all(requorum(*MANIFESTS, "-n", "ops", code=0).out))
    assert objects == requorum.json(*MANIFESTS, "-n", "ops")["items"]
    assert [item["metadata"]["namespace"] for item in objects if item["kind"] == "CronJob"] == ["ops", "ops"]


def test_default_engine_is_pointed_out_if_the_fleet_uses_jobs(requorum, fleet):
    path = fleet(a="missing.yaml")
    path.write_text(json.dumps(json.loads(path.read_text()) | {"kubernetes": {"image": "requorum:1"}}))
    assert "`--engine kubernetes`" in requorum("fleet", "status", code=3).err
    assert not requorum("fleet", "status", "--engine", "local", code=3).err


@pytest.mark.slow
def test_cluster_that_is_down_exits_1_with_events_on_stderr(requorum, fleet, one):
    fleet(a=one.inventory)
    ended = requorum("fleet", "survey", "--log-json", "-o", "json", code=1, answers=True)
    first, *_, last = map(json.loads, ended.err.splitlines())
    assert (first["event"], first["of"], last["event"], last["state"]) == ("fleet", 1, "result", "down")
    assert states(json.loads(ended.out)) == {"a": "down"}


def test_recovery_without_the_fleet_name_exits_4(requorum, fleet, one):
    fleet(a=one.inventory)
    before = one.disks()
    assert "--confirm prod" in requorum.fails("no-terminal", "fleet", "recover").hint
    assert "--confirm prod" in requorum.fails("not-confirmed", "fleet", "recover", "--yes", "--confirm", "a").hint
    assert one.disks() == before


@pytest.mark.slow
def test_timeout_exits_5_and_the_live_rows_are_erased(requorum, fleet, silent_host):
    with Terminal(argv("fleet", "check", "-f", fleet(a=silent_host[0]), "--timeout", "3"), requorum.env) as terminal:
        terminal.expect("0 of 1 done")
        code, lines = terminal.end()
    assert code == 5
    assert lines[:2] == ["checking 1 cluster", "[1/1] a: timed-out"]
    assert lines[2].split() == ["cluster", "state", "summary"]


@pytest.mark.slow
def test_interrupt_exits_130_and_says_how_to_continue(requorum, fleet, silent_host):
    inventory, server = silent_host
    fleet(a=inventory)
    child = requorum.start("fleet", "check")
    with server.accept()[0]:
        child.send_signal(signal.SIGINT)
        assert "same command" in requorum.end(child, code=130).hint


@pytest.mark.slow
def test_cluster_without_data_exits_6(requorum, fleet, one):
    fleet(a=one.inventory)
    wreck.lose_disk(one.first)
    assert "--snapshot" in requorum("fleet", "recover", *YES, code=6, answers=True).out


@pytest.mark.slow
def test_locked_cluster_exits_8(requorum, fleet, one):
    fleet(a=one.inventory)
    lock = one.root / "m1/data.requorum/lock.json"
    lock.parent.mkdir(mode=0o700)
    lock.write_text(json.dumps({"run": "20200101-000000-abcd", "holder": "ops@elsewhere", "pid": 7, "epoch": 1}))
    assert states(requorum.json("fleet", "recover", *YES, code=8, answers=True)) == {"a": "locked"}


@pytest.mark.slow
@pytest.mark.etcd
def test_typing_the_fleet_name_starts_a_cluster_that_loses_nothing(requorum, fleet, one):
    words = ("fleet", "recover", "-f", fleet(a=one.inventory))
    code, screen = dialogue(requorum, words, ("fleet's name (prod)", "a"), ("try again", "prod"))
    assert code == 0, screen
    assert screen.index("not-started") < screen.index("fleet's name") < screen.index("1 recovered")
    assert one.revision() > 100


@pytest.mark.slow
def test_approval_shows_the_plan_and_can_be_declined(requorum, fleet, one):
    clusters.corrupt_wal(one.first)
    (row,) = requorum.json("fleet", "recover", "-f", fleet(a=one.inventory), *YES, code=4, answers=True)["clusters"]
    approve, plan, before = shlex.split(row["next_command"])[1:], row["results"][-1]["plan"], one.disks()
    assert "snapshot restore" in requorum(*approve, "--dry-run", "-o", "wide", code=4, answers=True).out
    code, screen = dialogue(requorum, approve, ("cluster's name (a)", ""))
    assert (code, plan["digest"] in screen, plan["loss"] in screen, one.disks()) == (4, True, True, before)


@pytest.mark.etcd
@pytest.mark.slow
def test_stopped_run_exits_7(requorum, fleet, one):
    fleet(a=one.inventory)
    clusters.corrupt_wal(one.first)
    with one.db.open("r+b"):  # a run stops rather than move a db that another program has open
        requorum("fleet", "recover", "--dry-run", code=4, answers=True)
        report = requorum.json("fleet", "approve", "a", "--yes", "--confirm", "a", code=7, answers=True)
    assert states(report) == {"a": "unfinished"}
