"""The runbooks of a real cluster with hostile names, pasted into bash."""

import html
import json
import os
import re
import shutil
import subprocess
import sys
import time
from dataclasses import replace

import pytest
from markdown_it import MarkdownIt

from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.audit import audit
from requorum.features.rehearsal.load import Load
from tests.fixtures.killing import db_revisions
from tests.limits import scaled_timeout

from .clusters import Cluster, confirmation
from .process import wait_until

NAMES = ("-m1", "it's $(touch ran) `touch ran`", '数据;touch ran&"*"  #<b>')
DIRECTORY = " (copy) [a]*, \\ !"


@pytest.fixture
def hostile(tmp_path, etcd_dir, requorum, monkeypatch):
    """Yield a running cluster whose dbs hold every acknowledged write."""
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(requorum.state))
    root = tmp_path / "cluster"
    members = [
        replace(member, name=name, directory=root / f"{name} (copy)")
        for member, name in zip(cluster.write_configs(root, 3, etcd_dir, "demo"), NAMES, strict=True)
    ]
    for member in members:
        data_dir = member.directory / f"data{DIRECTORY}."
        data_dir.mkdir(parents=True, mode=0o700)
        member.data_dir.symlink_to(data_dir)
        settings = {
            "name": member.name,
            "data-dir": str(data_dir),
            "initial-cluster": ",".join(f"{peer.name}={peer.peer_url}" for peer in members),
            "snapshot-count": 20,
            "enable-grpc-gateway": True,
            **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), member.peer_url),
            **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), member.client_url),
        }
        member.config.write_text("".join(f"{key}: {json.dumps(value)}\n" for key, value in settings.items()))
    live = Cluster(root, etcd_dir, members)
    hosts = {member.name: {"etcd": {"deployment": "process", "config": str(member.config)}} for member in members}
    live.inventory.write_text(
        f"schema: requorum/Inventory/v1\ncluster: 生产\ntools: {etcd_dir}\nhosts: {json.dumps(hosts)}\n"
    )
    load = Load([member.client_url for member in members], writers=2, seed=1)
    try:
        live.start()
        load.start()
        load.wait_for(50, seconds=scaled_timeout(60))
        load.stop()
        live.operations = tuple(load.operations)
        wait_until(lambda: min(db_revisions(members)) >= live.revision(), "every db has every write")
        yield live
    finally:
        load.stop()
        live.end()


def paste(live, script):
    env = {**os.environ, "PATH": f"{live.etcd_dir}:{os.environ['PATH']}", "REQUORUM_INVENTORY": str(live.inventory)}
    result = subprocess.run(
        ["bash", "-e"],
        input=script,
        text=True,
        cwd=live.root,
        env=env,
        capture_output=True,
        timeout=scaled_timeout(120),
        check=False,
    )
    assert (result.returncode not in (0, 3)) == ("must fail" in script), f"{script}\n{result.stderr}"
    assert not list(live.root.rglob("ran"))


def assert_serves_every_write(live):
    for member in live.members:
        cluster.wait_ready(member, time.monotonic() + scaled_timeout(60))
    result = audit(live.operations, {member.name: member.client_url for member in live.members})
    assert not result.lost
    assert not result.wrong


@pytest.mark.parametrize("form", ["md", pytest.param("html", marks=pytest.mark.slow)])
def test_the_page_from_an_ascii_locale_rebuilds_the_cluster(hostile, requorum, form):
    env = requorum.env | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    argv = [sys.executable, "-m", "requorum", "check", "--ready", "-o", form, "-i", hostile.inventory]
    result = subprocess.run(
        argv, env=env, capture_output=True, encoding="utf-8", timeout=scaled_timeout(120), check=False
    )
    assert result.returncode in (0, 3), result.stdout + result.stderr
    page = MarkdownIt().render(result.stdout) if form == "md" else result.stdout
    assert "<b>" not in page
    blocks = re.findall(r"<pre>.*?</pre>", page.partition("<h3>")[2], re.DOTALL)
    scripts = [html.unescape(re.sub(r"<[^>]*>", "", block)) for block in blocks]
    assert form == "html" or all(script in result.stdout for script in scripts), "the Markdown source can be copied too"
    for script in scripts:
        if "snapshot" in script:
            wait_until(lambda: all(process.poll() is not None for process in hostile.running), "pkill ends each etcd")
        if "sha256sum" in script:
            for work in hostile.root.glob("*/*.requorum/*/"):
                shutil.copy(hostile.db, work / "chosen.db")
        paste(hostile, script)
    assert len(list(hostile.root.glob("*/*.requorum/*/old/member/snap/db"))) == 3
    assert_serves_every_write(hostile)


@pytest.mark.slow
def test_the_plan_starts_the_cluster(hostile, requorum):
    hostile.kill()
    plan = requorum.json("plan", "-i", hostile.inventory)
    for step in (step for phase in plan["phases"] for step in phase["steps"]):
        for command in step["commands"]:
            paste(hostile, f"! {command}" if "pkill" in command else command)  # no etcd runs
    assert_serves_every_write(hostile)


@pytest.mark.slow
def test_the_suggested_replacement_works(hostile, requorum):
    cluster.kill_at_once(hostile.running[:1])
    shutil.rmtree(hostile.data / "member" / "wal")
    cluster.wait_ready(hostile.members[1], time.monotonic() + scaled_timeout(60))
    command = re.search(r"next: +(requorum member .*)", requorum("survey", "-i", hostile.inventory, code=0).out)[1]
    name = confirmation(hostile.members[1], "生产")
    paste(hostile, f"REQUORUM_MEMBER_REPLACE_YES=1 REQUORUM_MEMBER_REPLACE_CONFIRM={name} {command}")
    assert_serves_every_write(hostile)
