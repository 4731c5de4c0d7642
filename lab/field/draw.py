"""Draw a random layout. No trait depends on another, and the costly ones are rare.

To add a trait of containers or StatefulSets, give it weights here, and an effect in :mod:`.project` or
:mod:`.statefulset`.
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from lab.field.installers import PACKAGED_UNITS
from lab.field.layout import VERSIONS, Backups, Layout, Plane
from lab.field.project import ProjectLayout
from lab.field.statefulset import ChartLayout

Weights = Mapping[str, Mapping[Any, int]]
"""For each trait, the weight of each value."""

_EVEN, _RARE = {False: 1, True: 1}, {False: 4, True: 1}
TRAITS: Weights = {
    "members": {1: 1, 3: 2},
    "member_name": {"etcd{number}": 1, "{host}": 1, "etcd-{address}": 1},
    "misspelled_peers": _RARE,
    "etcdutl": {False: 2, True: 1},
    "bin_dir": {"/usr/local/bin": 2, "/usr/bin": 1, "/opt/etcd/bin": 1, "/srv/apps/bin": 1},
    "tools_dir": {"": 5, "/usr/local/bin": 1},
    "linked_binaries": _RARE,
    "settings": {
        "flags": 2,
        "spaced-flags": 1,
        "env-file": 3,
        "inline-env": 1,
        "mixed": 1,
        "expanded": 1,
        "config-file": 3,
    },
    "settings_file": {"/etc/etcd/etcd.conf": 2, "/etc/sysconfig/etcd": 1, "/opt/etcd/cfg/member": 1},
    "quoted": _EVEN,
    "ctl_variables": _RARE,
    "after_bootstrap": {"new": 4, "existing": 2, "removed": 1},
    "wrapper": {"none": 5, "bash": 3, "nice": 2, "script": 3, "container": 1, "attached": 1},
    "unit": {"etcd": 5, "etcd-member": 1, "etcd3": 1, "k8s-etcd": 1},
    "unit_dir": {"/etc/systemd/system": 2, PACKAGED_UNITS: 1},
    "read_only_units": {False: 9, True: 1},
    "unit_type": {"notify": 3, "simple": 2, "exec": 1},
    "restart": {"always": 2, "on-failure": 2, "no": 1},
    "user": {"root": 1, "etcd": 1},
    "file_mode": {0o644: 2, 0o640: 1, 0o600: 1, 0o400: 1},
    "tls": {"none": 3, "auto-peer": 1, "server": 1, "trusted-ca": 2, "mutual": 3},
    "cert_dir": {"/etc/etcd/ssl": 1, "/etc/pki/etcd": 1, "/opt/certs": 1},
    "separate_keys": _EVEN,
    "linked_certs": _RARE,
    "listen": {"address": 1, "both": 2, "plain-loopback": 1, "any": 1},
    "auth": _RARE,
    "data_dir": {"/var/lib/etcd": 2, "/var/lib/etcd/default.etcd": 1, "/data/etcd": 1, "/srv/kv/data": 1},
    "wal_dir": {"": 3, "{data_dir}/wal": 1, "/fast/etcd/wal": 1},
    "linked_data": _RARE,
    "mounted_at": {"/var/lib/etcd": 1, "/etcd-data": 1},
    "volume": {"": 2, "etcd_data": 1},
}
BACKUPS: Weights = {
    "job": {"": 3, "timer": 1, "cron": 1, "crontab": 1},
    "path": {"/backup/etcd-{date}.db": 1, "/srv/dumps/{date}/snapshot.db": 1, "/home/admin/saved/latest": 1},
}
PLANE: Weights = {
    "kind": {"": 12, "units": 10, "containers": 2, "pods": 1},
    "bin_dir": {"/usr/local/bin": 1, "/opt/kubernetes/bin": 1},
    "key_dir": {"/etc/kubernetes/pki": 1, "/var/lib/kubernetes": 1, "/srv/kubernetes": 1},
    "notify": _EVEN,
    "options_dir": {"": 2, "/etc/kubernetes": 1},
}
PROJECT: Weights = {
    "members": {1: 3, 3: 2},
    # With "compose-by-name", Compose creates the containers, and the operator selects them with --container.
    "tool": {"compose": 4, "compose-by-name": 1, "run": 2},
    "image": {"plain": 1, "scripted": 1},
    "user": {"image": 3, "root": 1},
    "storage": {"named": 4, "bind": 3, "anonymous": 2, "none": 2},
    # The scripted image's user cannot write the parent of its data dir, nor the root of a volume that is mounted there.
    "mounted": {"parent": 2, "data-dir": 1},
    "settings": {"flags": 3, "variables": 4, "env-file": 1, "config-file": 2, "inline-script": 1, "script-file": 1},
    "wrapped": {False: 2, True: 1},  # a shell command ends in the image's start script
    "network": {"names": 4, "static": 2, "published": 2, "host": 1},
    "neighbor": _RARE,  # a second cluster in the same project
    "restart": {"no": 2, "always": 2, "unless-stopped": 1, "on-failure": 1},
    "auth": {False: 7, True: 1},
    "old": {False: 7, True: 1},  # etcd has purged its first WAL file
}
CHART: Weights = {
    "members": {1: 1, 3: 2},
    "chart": {"plain": 2, "bitnami": 2, "bitnami-older": 1, "kamaji": 1, "vcluster": 1},
    "scripts": {"image": 2, "wrapped": 1, "mounted": 1},  # see the chart's values.yaml
    "bare_names": {False: 2, True: 1},
    "auth": _RARE,
    "pod_management": {"Parallel": 2, "OrderedReady": 1},
    "when_scaled": {"Retain": 4, "Delete": 1},
    "held_rollout": _RARE,  # a partition keeps a changed setting from the first pods
    "admission": {"none": 4, "limit-range": 1, "quota": 1, "label": 1, "overlay": 1},
    "old": {False: 9, True: 1},
}


def random_project(seed: int) -> ProjectLayout:
    """Return the containers' layout of a seed."""
    return ProjectLayout(**_draw(f"{seed}/project", PROJECT)).workable()


def random_chart(seed: int) -> ChartLayout:
    """Return the StatefulSet's layout of a seed."""
    return ChartLayout(**_draw(f"{seed}/chart", CHART)).workable()


def random_layout(seed: int, versions: Sequence[str] = ()) -> Layout:
    """Return the layout of a seed, with one of ``versions`` or of the default ones."""
    traits = _draw(f"{seed}", {**TRAITS, "version": dict.fromkeys(versions or VERSIONS.values(), 1)})
    traits["wal_dir"] = traits["wal_dir"].format(**traits)
    backups, plane = _draw(f"{seed}/backups", BACKUPS), _draw(f"{seed}/plane", PLANE)
    return Layout(
        **traits,
        backups=Backups(**backups) if backups["job"] else None,
        plane=Plane(**plane) if plane["kind"] else None,
    )


def _draw(seed: str, traits: Weights) -> dict[str, Any]:
    """Draw each trait with its own generator, so that a new trait leaves the others of a seed unchanged."""
    return {
        name: Random(f"{seed}/{name}").choices([*weights], [*weights.values()])[0]  # noqa: S311 - not a secret
        for name, weights in traits.items()
    }
