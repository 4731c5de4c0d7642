"""The facts about bringing a blank host back: its old member, its installer, and the commands that set it up."""

from dataclasses import replace
from pathlib import Path

import pytest

from requorum.deployments.existing.values import ExistingDeployment
from requorum.deployments.systemd.values import SystemdDeployment, UnitSpec
from requorum.inventory.inventory import Host, Inventory
from requorum.plans.rejoin import blank_hosts, new_host_steps, rejoin_for
from requorum.survey.evidence.model import Peer, Unknown
from tests.helpers.clusters import POD, THREE_PEERS, cluster, host, serving, stopped, unreachable
from tests.helpers.evidence import peers, url

PROGRAMS = ("kubeadm", "kubelet", "containerd")
NOT_INSTALLED = Unknown(code="not-installed", unknown="no etcd")
BLANK = replace(unreachable(3), name="host3", reachable=True, absent=True, config=NOT_INSTALLED)
KUBESPRAY = {
    "deployment": SystemdDeployment(argv=("/usr/local/bin/etcd",), env_files=("-/etc/etcd.env",)),
    "config": {"ca": "/etc/ssl/etcd/ssl/ca.pem"},
}


def unit(program, *env_files):
    return {"deployment": SystemdDeployment(argv=(program,), env_files=env_files)}


def container(image):
    fields = dict.fromkeys(("engine", "name", "version", "data_dir", "user", "policy"), "")
    return {"deployment": ExistingDeployment(image=image, wanted=True, **fields)}


def with_blank_host(*, listed=THREE_PEERS, marks=(), installed=PROGRAMS, third=(BLANK,), pods=(), **parts):
    """Return a survey of two serving members and host3. They are kubeadm's unless ``parts`` says otherwise."""
    members = [serving(n, listed, **(parts or {"deployment": POD})) for n in (1, 2)]
    hosts = [host(f"host{n}", "kube-apiserver", installed=marks) for n in (1, 2)]
    hosts.append(host("host3", *pods, installed=installed, addresses=("10.0.0.3",)))
    return cluster(*members, *third, hosts=hosts)


def inventory_at(path, member="etcd1", **fields):
    hosts = (Host(name="host1", roles=("etcd",), etcd=UnitSpec(), member=member),)
    return Inventory(path=Path(path), cluster="demo", hosts=hosts, tools=None, snapshots=(), **fields)


def commands(hint):
    return [suggestion.command for suggestion in hint.commands]


def test_kubeadm_host_is_joined_after_its_member_is_removed():
    before = rejoin_for(with_blank_host(), "host3")
    assert (before.installer, before.member, before.remove_first, before.can_join) == ("kubeadm", "m3", True, True)
    after = rejoin_for(with_blank_host(listed=peers(1, 2)), "host3")
    assert (after.member, after.remove_first, after.can_join) == ("", False, True)
    assert commands(after.steps) == ["requorum member join host3"]


def test_no_host_can_join_while_another_member_is_down():
    rejoin = rejoin_for(with_blank_host(listed=peers(1, 2, 4)), "host3")
    assert (rejoin.waits_for, rejoin.can_join) == (("m4",), False)


def test_missing_programs_are_named():
    rejoin = rejoin_for(with_blank_host(installed=("kubelet",)), "host3")
    assert not rejoin.can_join
    assert "install kubeadm and a container runtime" in rejoin.steps


def test_host_of_a_failed_join_is_blank_and_its_unstarted_member_is_found():
    listed = (*peers(1, 2), Peer(id=0xAB, name="", peer_urls=(url(3),), learner=True))
    surveyed = with_blank_host(listed=listed, third=(), pods=("kube-apiserver",))
    rejoin = rejoin_for(surveyed, "host3")
    assert (blank_hosts(surveyed), rejoin.member, rejoin.can_join) == (["host3"], "ab", True)


@pytest.mark.parametrize(("addresses", "size", "member"), [(("10.0.0.3",), 5, "m3"), ((), 3, "m3"), ((), 5, "")])
def test_member_that_is_not_named_after_its_host_is_matched_by_address_or_by_count(addresses, size, member):
    listed = peers(*range(1, size + 1))
    members = [serving(n, listed) for n in (1, 2, 4)[: size // 2 + 1]]
    assert rejoin_for(cluster(*members, BLANK, hosts=[host("host3", addresses=addresses)]), "host3").member == member


def test_control_plane_host_beside_an_external_etcd_is_not_blank():
    assert blank_hosts(with_blank_host(third=(), pods=("kube-apiserver",), **KUBESPRAY)) == []


@pytest.mark.parametrize("learners", [[3], []])
def test_interrupted_join_is_repeated_only_if_its_member_has_never_voted(learners):
    listed = peers(1, 2, 3, learners=learners)
    third = (stopped(3, deployment=POD),)
    surveyed = with_blank_host(listed=listed, third=third, installed=(*PROGRAMS, "unfinished-join"))
    assert rejoin_for(surveyed, "host3").can_join == bool(learners)


def test_host_that_has_etcd_cannot_be_joined():
    rejoin = rejoin_for(with_blank_host(third=(stopped(3, deployment=POD),)), "host3")
    assert (rejoin.blank, rejoin.can_join) == (False, False)


def test_nothing_can_join_a_cluster_that_is_down():
    rejoin = rejoin_for(cluster(stopped(1), stopped(2), BLANK), "host3")
    assert (rejoin.blank, rejoin.remove_first, rejoin.can_join, commands(rejoin.steps)) == (True, False, False, [])


@pytest.mark.parametrize(
    ("installer", "options", "remove_first", "command"),
    [
        ("Kubespray", KUBESPRAY, True, "ansible-playbook -i INVENTORY -b cluster.yml --limit=etcd,kube_control_plane"),
        ("Kubespray", {"marks": ("kubespray",)}, True, "ansible-playbook"),
        ("KubeKey", {**KUBESPRAY, "marks": ("kubekey",)}, True, "./kk add nodes -f CONFIG"),
        ("sealos", {"marks": ("sealos",)}, True, "sealos add --masters 10.0.0.3"),
        ("kubeasz", unit("/opt/kube/bin/etcd"), True, "ezctl add-master CLUSTER 10.0.0.3"),
        ("etcdadm", unit("/opt/bin/etcd", "/etc/etcd/etcd.env"), True, "etcdadm join https://10.0.0.1:2379"),
        ("RKE1", container("rancher/mirrored-coreos-etcd:v3.5.9"), False, "rke up"),
        ("kolla-ansible", container("quay.io/openstack.kolla/etcd:2024.1"), True, "kolla-ansible deploy"),
        ("", unit("/usr/bin/etcd", "/etc/default/etcd"), False, "requorum member replace host3"),
    ],
)
def test_installer_is_recognized_by_its_layout(installer, options, remove_first, command):
    rejoin = rejoin_for(with_blank_host(**options), "host3")
    assert (rejoin.installer, rejoin.remove_first, rejoin.can_join) == (installer, remove_first, False)
    assert commands(rejoin.steps)[-1].startswith(command)


def test_only_an_ansible_inventory_is_given_to_ansible():
    def last_command(inventory):
        return rejoin_for(with_blank_host(**KUBESPRAY), "host3", inventory).steps.commands[-1]

    known = last_command(inventory_at("/srv/my cluster/hosts.yaml"))
    assert ("-i '/srv/my cluster/hosts.yaml' " in known.command, known.needs) == (True, "")
    assert last_command(inventory_at("/srv/requorum.yaml")).needs == "choice"
    assert last_command(inventory_at("/srv/--hosts", member="")).needs == "choice"


def test_member_of_the_events_cluster_is_removed_before_kubespray_runs():
    inventory = inventory_at("/srv/hosts.yaml", others={"events": UnitSpec(unit="etcd-events.service")})
    steps = rejoin_for(with_blank_host(**KUBESPRAY), "host3", inventory).steps
    assert commands(steps)[0] == "requorum member replace host3 --cluster events"


def test_unknown_installer_lists_the_files_to_reproduce():
    config = {"ca": "/tls/ca.pem", "certificates": ("/tls/m.pem",), "private_keys": ("/tls/m.key",)}
    steps = rejoin_for(with_blank_host(**unit("/usr/bin/etcd", "/etc/default/etcd"), config=config), "host3").steps
    for part in ("etcd.service", "/etc/default/etcd", "/usr/bin", "/tls/ca.pem", "/tls/m.pem", "/tls/m.key"):
        assert part in steps


def test_command_for_a_new_host_needs_its_name():
    (command,) = new_host_steps(with_blank_host()).commands
    assert (command.command, command.needs) == ("requorum member join HOST", "choice")
