"""What a shutdown and a startup take, against the same commands typed in a row, on the same hosts."""

import json
import os
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path

from lab.lab import Lab
from lab.programs import LabError, path_of_operator

Seconds = dict[str, float]
CTL = "set -a; . /etc/etcd.env; etcdctl"
SNAPSHOT = "/var/lib/by-hand.db"
DB = "/var/lib/etcd/member/snap/db"


def by_hand(lab: Lab) -> dict[str, Seconds]:
    """Host after host, over connections that are kept. No plain tool reads a log, so that is not done."""
    names = [host.name for host in lab.hosts]
    statuses = [row["Status"] for row in lab.etcdctl("endpoint", "status")]
    leader = next(
        name for name, one in zip(names, statuses, strict=True) if one["leader"] == one["header"]["member_id"]
    )
    others = [name for name in names if name != leader]

    def each(command: str) -> list[str]:
        return [f"on {name} '{command}'" for name in (*others, leader)]

    off = {
        "checks": each(f"{CTL} endpoint health && etcdctl endpoint hashkv && etcdctl alarm list && df /var/lib/etcd"),
        "back up": [
            f"on {leader} '{CTL} snapshot save {SNAPSHOT} && etcdutl snapshot status {SNAPSHOT}'",
            *(f"on {leader} cat {SNAPSHOT} | on {name} 'cat >{SNAPSHOT}'" for name in others),
            *each(f"sync {SNAPSHOT}; sha256sum {SNAPSHOT}"),
        ],
        "stop controllers": each("systemctl stop kube-controller-manager kube-scheduler"),
        "stop apiservers": each("systemctl stop kube-apiserver"),
        "stop kubelets": each("systemctl stop kubelet"),
        "settle": each(f"{CTL} endpoint status && etcdctl endpoint hashkv"),
        "stop etcd": [*each("systemctl stop etcd")[:-1], "sleep 0.5", f"on {leader} systemctl stop etcd"],
        "certify": each(f"etcdutl snapshot status {DB}"),
    }
    on = {
        "checks": each(f"date; etcdutl snapshot status {DB}"),
        "switch on": ["; sleep 0.7; ".join(each("systemctl start --no-block etcd"))],  # at once they stall for 30 s
        "prove return": each(f"systemctl start etcd; {CTL} endpoint health && etcdctl endpoint hashkv"),
        "start services": each("systemctl start kube-apiserver kube-controller-manager kube-scheduler kubelet"),
    }
    measured = {"shutdown": _typed(lab, off), "startup": _typed(lab, on)}
    for name in names:  # requorum would find this snapshot beside the data dir, and read it as well as the db
        lab.ssh(name, f"rm {SNAPSHOT}")
    return measured


def _typed(lab: Lab, phases: Mapping[str, Sequence[str]]) -> Seconds:
    seconds = {}
    with tempfile.TemporaryDirectory() as folder:
        ssh = f'on() {{ ssh -F {lab.ssh_config} -o ControlMaster=auto -o ControlPersist=30 -S {folder}/%h "$@"; }}'
        for name, lines in phases.items():
            began = time.monotonic()
            done = lab.operator(["sh", "-ec", "\n".join([ssh, *lines])], capture_output=True, text=True, input="")
            if done.returncode:
                raise LabError(f"by hand, {name}: {done.stderr[-500:]}")
            seconds[name] = time.monotonic() - began
    return {**seconds, "total": sum(seconds.values())}


def by_requorum(lab: Lab) -> dict[str, Seconds]:
    """By its journal; ``checks`` is all that is in no phase, the start of the program too."""
    with tempfile.TemporaryDirectory() as state:

        def requorum(*words: str) -> str:
            argv = [sys.executable, "-m", "requorum", *words, "-i", str(lab.inventory / "hosts.yaml"), "-o", "name"]
            env = {**os.environ, "REQUORUM_STATE_DIR": state, "PATH": path_of_operator()}
            done = lab.operator(argv, env=env, capture_output=True, text=True)
            if done.returncode:
                raise LabError(f"requorum {words[0]} ended with {done.returncode}: {done.stderr[-500:]}")
            return str(done.stdout).strip()

        cluster, measured = requorum("shutdown", "--dry-run"), {}
        for command in ("shutdown", "startup"):
            began = time.monotonic()
            run = requorum(command, "--yes", "--confirm", cluster)
            total, phases = time.monotonic() - began, phases_of(Path(state, "runs", run, "journal.jsonl"))
            measured[command] = {"checks": total - sum(phases.values()), **phases, "total": total}
        return measured


def phases_of(journal: Path) -> Seconds:
    """Return the duration of each kind of step in a journal."""
    times: dict[str, list[float]] = {}
    for line in map(json.loads, journal.read_text().splitlines()):
        if kind := line["step"].partition("/")[0].partition("-")[2].replace("-", " "):
            times.setdefault(kind, []).append(datetime.fromisoformat(line["at"]).timestamp())
    return {kind: max(stamps) - min(stamps) for kind, stamps in times.items()}
