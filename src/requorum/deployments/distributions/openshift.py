"""Restore OpenShift, which takes a directory with a snapshot and an archive of the static pods' resources.

Its restore pod adds its own bump to the snapshot's revision; with ``ETCD_ETCDCTL_RESTORE`` there is none. Sources:
bindata/etcd in openshift/cluster-etcd-operator, and OpenShift's guide to restoring an earlier cluster state.
"""

import json
import time
from pathlib import Path

from requorum.base.shell.shellwords import Line, line, quote
from requorum.deployments.distributions.model import Inputs, Output, RestoreStep, require_intact, set_aside
from requorum.hosts.system import files


def package(snapshot: Path, target: Path, inputs: Inputs) -> Path:
    """Write the directory, and return the snapshot in it. A backup keeps the resources that were saved with it."""
    files.make_dir(target)
    file = snapshot.rename(target / time.strftime("snapshot_%Y-%m-%d_%H%M%S.db", time.gmtime()))
    if inputs.backup and _resources_of(inputs.backup).is_file():
        files.copy_durably(_resources_of(inputs.backup), _resources_of(file))
    return file


def _resources_of(snapshot: Path) -> Path:
    return snapshot.with_name(f"static_kuberesources{snapshot.stem.removeprefix('snapshot')}.tar.gz")


def _set_overrides(value: dict[str, bool] | None) -> Line:
    patch = json.dumps({"spec": {"unsupportedConfigOverrides": value}})
    return line("oc", "patch", "etcd/cluster", "--type=merge", "-p", patch)


def steps(output: Output) -> tuple[RestoreStep, ...]:
    """Return the restore steps."""
    resources = quote(_resources_of(output.file))
    in_use = "grep -Eoh 'static-pod-resources/[a-z-]+-pod-[0-9]+' /etc/kubernetes/manifests/*-pod.yaml | sort -u"
    is_readable = Line(f"tar -tzf {resources} static-pod-resources > /dev/null")
    return (
        RestoreStep(
            "Open an ssh session to every control plane node, and copy the directory to the same path on one of them. "
            "On that node, add the static pods' resources unless the directory has them.",
            (
                require_intact(output),
                Line(
                    f"{{ test -e {resources} || (umask 077 && tar -czf {resources} -C /etc/kubernetes $({in_use})); }}"
                ),
                is_readable,
            ),
        ),
        RestoreStep(
            "On every control plane node, stop etcd and keep a copy of its data. If this release has no "
            "disable-etcd.sh, follow its own restore guide from here, with this directory as the backup.",
            (line("/usr/local/bin/disable-etcd.sh"), set_aside("/var/lib/etcd", copy=True)),
        ),
        RestoreStep(
            "On the node with the directory, restore the snapshot. OpenShift adds its own revision bump.",
            (
                require_intact(output),
                is_readable,
                set_aside("/var/lib/etcd-backup"),  # the script deletes the data that an earlier restore left there
                line("/usr/local/bin/cluster-restore.sh", output.file.parent),
            ),
        ),
        RestoreStep(
            "Once the API responds, run this as cluster-admin to turn off the quorum guard until the other nodes have "
            "rejoined. Skip this step on a cluster with fewer than three control plane nodes.",
            (
                _set_overrides({"useUnsupportedUnsafeNonHANonProductionUnstableEtcd": True}),
                line("oc", "adm", "wait-for-stable-cluster"),
                _set_overrides(None),
            ),
        ),
    )
