"""Build one task's manifests, and set up this process as its pod."""

import os
from dataclasses import replace

from requorum.base.serialization import yaml_writer
from requorum.features.fleet.engine import Task
from requorum.features.fleet.jobs import pod_setup, portable, protocol
from requorum.features.fleet.model import Cluster, Fleet, JobSettings
from requorum.inventory.inventory import SCHEMA

SSH = {"ssh-privatekey": "-----BEGIN PRIVATE KEY-----", "known_hosts": "# none"}
STORES = {"stores": ["vault:/backups"]}


def task_for(path, operation="check", **cluster):
    return Task(operation=operation, cluster=replace(Cluster(name="a", inventory=path), **cluster), batch="b1")


def write_inventory(directory, **sections):
    path = directory / "requorum.yaml"
    document = {"schema": SCHEMA, "cluster": "a", "hosts": {"m1": {"address": "127.0.0.1"}}, "backups": STORES}
    path.write_text(yaml_writer.config(document | sections))
    return path


def fleet_of(*clusters, **settings):
    settings = JobSettings(**{"image": "requorum:1", **settings})
    return Fleet(name="test", path=clusters[0].inventory, clusters=clusters, kubernetes=settings)


def mount(path, files):
    """Write a Secret as the kubelet does: group-readable files behind symbolic links."""
    data = protocol.locate(path) / "..data"
    data.mkdir(parents=True)
    for name, text in files.items():
        (data / name).write_text(text)
        (data / name).chmod(0o440)
        (data.parent / name).symlink_to(f"..data/{name}")


def enter_pod(monkeypatch, root, task, ssh=SSH, files=None):
    monkeypatch.setenv(protocol.INVENTORY_VARIABLE, portable.encode(task))
    monkeypatch.setenv(protocol.ROOT_VARIABLE, str(root / "pod"))
    monkeypatch.setenv("PATH", os.environ["PATH"])  # restores it after the test
    mount(protocol.SSH_SECRET, ssh)
    mount(protocol.FILES_SECRET, files or {})
    return replace(pod_setup.prepare(), cluster=task.cluster.select)
