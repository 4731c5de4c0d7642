"""Measure how long ``fleet check --no-wait`` takes to create its Jobs on a real API server."""

import json
import sys
import tempfile
import time
from pathlib import Path

from lab.programs import LabError, run
from lab.servers import apiserver
from lab.tools import etcds
from requorum.base.serialization import yaml_writer
from requorum.features.fleet.jobs.client import Api, Target
from requorum.features.fleet.model import JobSettings
from requorum.inventory.inventory import SCHEMA

_AUDIT_POLICY = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "omitStages": ["ResponseStarted", "ResponseComplete"],
    "rules": [{"level": "Metadata", "users": ["admin"]}],
}


def measure(count: int = 2000) -> dict[str, float]:
    """Return the command's seconds, and its requests in the server's audit log. No controller or pod runs."""
    settings = JobSettings()
    with tempfile.TemporaryDirectory(prefix="requorum-bench-") as name:
        root = Path(name)
        fleet, policy, log = _write_fleet(root, count), root / "policy.json", root / "audit.log"
        policy.write_text(json.dumps(_AUDIT_POLICY))
        flags = {"audit-policy-file": policy, "audit-log-path": log}
        with (
            apiserver.running(root, etcds.directory_for(etcds.STABLE), flags=flags) as server,
            Api(Target(server.kubeconfig), settings.namespace) as api,
        ):
            api.create({"kind": "Namespace", "metadata": {"name": settings.namespace}})
            api.create({"kind": "Secret", "metadata": {"name": settings.ssh_secret}})
            options = [f"--fleet={fleet}", "--engine=kubernetes", f"--kubeconfig={server.kubeconfig}", "--no-wait"]
            before, started = log.read_bytes().count(b"\n"), time.monotonic()
            run([sys.executable, "-m", "requorum", "fleet", "check", *options, "--output=json"])
            seconds, requests = time.monotonic() - started, log.read_bytes().count(b"\n") - before
            if (created := sum(1 for _ in api.list("Job"))) != count:
                raise LabError(f"{created} of {count} Jobs were created")
    return {"clusters": count, "seconds": round(seconds, 2), "requests": requests}


def _write_fleet(root: Path, count: int) -> Path:
    (root / "sites").mkdir()
    hosts = {f"m{number}": {"address": f"127.0.0.{number}"} for number in (2, 3, 4)}
    for name in (f"c{number}" for number in range(count)):
        (root / f"sites/{name}.yaml").write_text(
            yaml_writer.config({"schema": SCHEMA, "cluster": name, "hosts": hosts})
        )
    path = root / "fleet.yaml"
    path.write_text(yaml_writer.config({"clusters": ["sites/*.yaml"], "kubernetes": {"image": "requorum:1"}}))
    return path
