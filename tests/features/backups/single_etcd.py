"""A real one-member cluster for the verification tests."""

import contextlib
import json
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from lab.tools import etcds
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.reports.backup_manifest import Manifest
from tests import forked


@dataclass
class Etcd:
    root: Path
    tools: Path
    member: cluster.Member
    gateway: Gateway

    def put(self, key, value="v", **fields):
        return int(
            self.gateway.call("/v3/kv/put", {"key": b64(key), "value": b64(value), **fields})["header"]["revision"]
        )

    def ctl(self, *args):
        argv = [self.tools / "etcdctl", f"--endpoints={self.member.client_url}", "--dial-timeout=60s", *map(str, args)]
        env = {"ETCDCTL_COMMAND_TIMEOUT": "600s"}
        return subprocess.run(argv, env=env, check=True, capture_output=True, text=True, timeout=600).stdout

    def snapshot(self, *login):
        """Return a snapshot, and a manifest with what the live member reports."""
        hashed = json.loads(self.ctl(*login, "endpoint", "hashkv", "-wjson"))[0]["HashKV"]
        counted = json.loads(self.ctl(*login, "get", "", "--prefix", "--keys-only", "-wjson"))
        self.ctl(*login, "snapshot", "save", self.root / "snapshot.db")
        return self.root / "snapshot.db", Manifest(
            id="20260101T000000Z-000000",
            cluster="one",
            cluster_id="1",
            members=(),
            etcd_version=etcds.version_in(self.tools),
            revision=hashed["header"]["revision"],
            index=0,
            term=0,
            time="2026-01-01T00:00:00Z",
            compact_revision=hashed.get("compact_revision", 0),
            hash=hashed["hash"],
            keys=len(counted.get("kvs", ())),
        )


@contextlib.contextmanager
def running(root, tools, settings=""):
    (member,) = cluster.write_configs(root, 1, tools, "one")
    member.config.write_text(f"{member.config.read_text()}heartbeat-interval: 20\nelection-timeout: 200\n{settings}")
    processes = cluster.start([member], tools)
    try:
        with contextlib.closing(Gateway(member.client_url, 60)) as gateway:
            yield Etcd(root, tools, member, gateway)
    finally:
        cluster.kill_at_once(processes)


def backup_command(directory, *args, wrapper=()):
    """Run ``requorum backup`` in ``directory``, with its state directory there."""
    argv = [*wrapper, sys.executable, "-m", "requorum", "backup", *map(str, args)]
    env = {**os.environ, "REQUORUM_STATE_DIR": str(directory / "state")}
    return forked.run(argv, cwd=directory, env=env)


def wrapped_tools(directory, tools, name, script):
    """Return a directory of etcd binaries in which ``name`` first runs a script, unless it is asked for its version."""
    directory.mkdir()
    for other in {"etcd", "etcdctl", "etcdutl"} - {name}:
        (directory / other).symlink_to(tools / other)
    (directory / name).write_text(f'#!/bin/sh\nif [ $# -gt 1 ]; then {script}; fi\nexec {tools / name} "$@"\n')
    (directory / name).chmod(0o755)
    return directory
