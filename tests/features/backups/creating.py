"""A local cluster to run ``requorum backup create`` on."""

import contextlib
import json
import os
import subprocess
import sys
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.etcd.bolt.bbolt import Bolt
from requorum.features.backups import catalog
from requorum.features.backups.stores.directory import DirectoryStore
from requorum.features.rehearsal import cluster
from tests import forked
from tests.limits import scaled_timeout

VALUE = "the-original-value"


@dataclass
class Live:
    """Running members in ``root``. ``work`` has the operator's inventory, state directory and store."""

    root: Path
    work: Path
    etcd_dir: Path
    members: list
    processes: list

    @property
    def store(self):
        return self.work / "state/backups"

    def used_from(self, work):
        live = replace(self, work=work)
        live.configure()
        return live

    def configure(self, **backups):
        text = (self.root / "inventory.yaml").read_text()
        (self.work / "requorum.yaml").write_text(text + (f"backups: {json.dumps(backups)}\n" if backups else ""))

    def ctl(self, *words, member=0, **options):
        argv = [self.etcd_dir / "etcdctl", f"--endpoints={self.members[member].client_url}", "--command-timeout=60s"]
        return subprocess.check_output([*argv, "--dial-timeout=30s", "-w=json", *words], text=True, **options)

    def status(self, member=0):
        return json.loads(self.ctl("endpoint", "status", member=member))[0]["Status"]

    def spoil(self, member, offset=0, content=bytes(4096)):
        """Overwrite part of a running member's oldest leaf page, which etcd does not read again by itself."""
        for number in range(12):
            self.ctl("put", f"/large/{number}", "x" * 1500)
        self.stop(member)
        self.restart(member)
        with Bolt(str(self.db(member))) as bolt:
            start = next(bolt.leaves(bolt.bucket(b"key"))).pgid * bolt.meta.page_size
        with self.db(member).open("r+b") as db:
            db.seek(start + offset)
            db.write(content)

    def db(self, member):
        return self.members[member].data_dir / "member/snap/db"

    def stop(self, member):
        self.processes[member].terminate()
        self.processes[member].wait()

    def restart(self, member):
        (self.processes[member],) = cluster.start([self.members[member]], self.etcd_dir)

    def wrap(self, script, program="etcdctl"):
        """Return the option for binaries in which ``script`` runs first. It finds the real program in $real."""
        directory = self.work / "wrapped"
        directory.mkdir(exist_ok=True)
        for name in ("etcd", "etcdctl", "etcdutl"):
            body = script if name == program else ""
            (directory / name).write_text(f'#!/bin/bash\nreal={self.etcd_dir / name}\n{body}\nexec $real "$@"\n')
            (directory / name).chmod(0o755)
        return f"--etcd-dir={directory}"

    def start(self, *words, prefix=(), command=("backup", "create")):
        argv = [*prefix, sys.executable, "-m", "requorum", *command, "-ojson", *map(str, words)]
        env = {**os.environ, "REQUORUM_STATE_DIR": str(self.work / "state")}
        return forked.Popen(argv, cwd=self.work, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def create(self, *words, code=0, **options):
        return json.loads(finish(self.start(*words, **options), code)[0])

    def backup(self, command, *words, code=0):
        return finish(self.start(*words, command=("backup", command)), code)[0]

    def backups(self):
        entries = catalog.list_entries(DirectoryStore(str(self.store), self.store))
        return [catalog.load(entry) for entry in entries if entry.complete]

    def spools(self):
        return list(self.work.glob("state/spool/*"))


def finish(child, *codes):
    """Return the standard output and error of a command that must exit with one of ``codes``."""
    try:
        streams = child.communicate(timeout=scaled_timeout(240))
    finally:
        child.kill()
    assert child.returncode in codes, streams[1]
    return streams


def warning_codes(report):
    return {reason["code"] for reason in report["warning_reasons"]}


@contextlib.contextmanager
def running(root, etcd_dir, count, settings=""):
    """Run a cluster that has one key."""
    members = cluster.write_configs(root, count, etcd_dir, "prod")
    for member in members:
        member.config.write_text(member.config.read_text() + settings)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.kill_processes_under, root)
        live = Live(root, root, etcd_dir, members, cluster.start(members, etcd_dir)).used_from(root)
        stack.callback(cluster.kill_at_once, live.processes)
        live.ctl("put", "/key", VALUE)
        yield live
