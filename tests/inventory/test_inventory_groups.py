"""The group names of other installers than Kubespray."""

import pytest

from requorum.base.errors import UsageError
from requorum.inventory.find import open_inventory


def roles(tmp_path, groups):
    path = tmp_path / "hosts"
    path.write_text("".join(f"[{group}]\nin-{group}\n" for group in groups.split()))
    inventory = open_inventory(path)
    return {host.name.removeprefix("in-"): host.roles[0] for host in (*inventory.hosts, *inventory.workers)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("groups", "expected"),
    [
        ("etcd master node lb", {"etcd": "etcd", "master": "control-plane", "node": "worker"}),
        ("etcd_cluster master replica", {"etcd_cluster": "etcd"}),
        ("k8s_etcd k8s_controller", {"k8s_etcd": "etcd", "k8s_controller": "control-plane"}),
        ("etcd etcd_cluster kube_master masters nodes", {"etcd": "etcd", "kube_master": "control-plane"}),
        ("etcd nodes", {"etcd": "etcd"}),
    ],
)
def test_groups_give_roles(tmp_path, groups, expected):
    assert roles(tmp_path, groups) == expected


@pytest.mark.slow
def test_two_groups_that_may_be_two_clusters_are_refused(tmp_path):
    with pytest.raises(UsageError, match="'etcd' group"):
        roles(tmp_path, "etcd_cluster k8s_etcd")
