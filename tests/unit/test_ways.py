"""How hosts are reached where their inventory does not say it: by Ansible's settings, or as it is typed."""

from pathlib import Path

import pytest

from requorum.deployments.systemd.values import UnitSpec
from requorum.errors import UsageError
from requorum.hosts.ssh.address import Address
from requorum.inventory.find import open_inventory
from requorum.inventory.inventory import Inventory

HOSTS = """[etcd]
n1 ansible_host=192.0.2.1 ansible_user=own ansible_ssh_common_args=-oCompression=yes
n2 ansible_host=192.0.2.2
"""
KUBESPRAYS = """[defaults]
remote_user = deploy
private_key_file = keys/id
host_key_checking = False
[ssh_connection]
ssh_args = -o ControlMaster=auto -o ConnectionAttempts=100 -o UserKnownHostsFile=/dev/null
ssh_common_args = -oTCPKeepAlive=yes
"""


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder as Kubespray's operators have it, with nothing of this machine's settings."""
    for name in ("ANSIBLE_CONFIG", "ANSIBLE_REMOTE_USER", "ANSIBLE_SSH_ARGS", "SUDO_UID"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "hosts.ini").write_text(HOSTS)
    (tmp_path / "ansible.cfg").write_text(KUBESPRAYS)
    return tmp_path


def addresses(inventory: Inventory) -> dict[str, Address]:
    """How each host is reached."""
    return {host.name: host.address for host in inventory.hosts}


def test_ansible_cfg(here: Path) -> None:
    """It goes for what the inventory leaves open; keys are looked up all the same, although Kubespray's file forgets them."""
    found = addresses(open_inventory(here / "hosts.ini"))
    assert (found["n1"].user, found["n2"].user) == ("own", "deploy")
    assert found["n2"].key == str(here / "keys/id")
    start = ("-o", "ControlMaster=auto", "-o", "ConnectionAttempts=100")
    assert found["n1"].ssh_args == (*start, "-oCompression=yes")
    assert found["n2"].ssh_args == (*start, "-oTCPKeepAlive=yes")


def test_what_is_typed_goes_before_settings(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command line before the environment, that before the file, and the inventory before all of them."""
    monkeypatch.setenv("ANSIBLE_REMOTE_USER", "variable")
    assert addresses(open_inventory(here / "hosts.ini"))["n2"].user == "variable"
    found = addresses(open_inventory(here / "hosts.ini", user="typed", key="k"))
    assert [(address.user, address.key) for address in found.values()] == [("own", "k"), ("typed", "k")]
    assert addresses(open_inventory(None, "a,me@b", user="typed"))["a"].user == "typed"
    assert addresses(open_inventory(None, "a,me@b", user="typed"))["b"].user == "me"
    (here / "requorum.yaml").write_text("{schema: requorum/Inventory/v1, hosts: {c: {}, d: {user: own}}}")
    assert [one.user for one in addresses(open_inventory(None, user="typed")).values()] == ["typed", "own"]


def test_settings_that_somebody_else_could_have_written(here: Path) -> None:
    """ssh's arguments say what runs on this machine."""
    (here / "ansible.cfg").chmod(0o666)
    found = open_inventory(here / "hosts.ini")
    assert [one.user for one in addresses(found).values()] == ["own", ""]
    assert any("are ignored" in note and "world-writable" in note for note in found.notes)


def test_a_bastion(here: Path) -> None:
    """Its user and key are its own, or the host's; who has another way takes that."""
    bastion = "n3 ansible_host=192.0.2.3 ansible_ssh_common_args='-J other'\n[bastion]\nb ansible_host=192.0.2.9\n"
    (here / "hosts.ini").write_text(HOSTS + bastion)
    found = addresses(open_inventory(here / "hosts.ini"))
    via = found["n2"].via
    assert via is not None
    assert (via.host, via.user, via.key) == ("192.0.2.9", "deploy", str(here / "keys/id"))
    assert found["n3"].via is None


def test_a_second_cluster_on_the_same_hosts(here: Path) -> None:
    """Kubernetes' events may be in an etcd of their own: a note says so, and it is looked at when it is asked for."""
    both = HOSTS.replace("ansible_host=192.0.2.1", "ansible_host=192.0.2.1 etcd_member_name=etcd1")
    (here / "hosts.ini").write_text(f"{both}[etcd:vars]\netcd_events_cluster_enabled=true\n")
    main = open_inventory(here / "hosts.ini")
    assert any("--cluster events" in note for note in main.notes)
    events = open_inventory(here / "hosts.ini", cluster="events")
    assert events.cluster == f"{main.cluster}-events"
    assert {host.etcd for host in events.hosts} == {UnitSpec(unit="etcd-events.service")}
    assert [host.member for host in events.hosts] == ["etcd1-events", ""]
    assert [host.address for host in events.hosts] == [host.address for host in main.hosts]
    assert not any("--cluster" in note for note in events.notes)
    with pytest.raises(UsageError, match="cluster 'other' is not defined") as raised:
        open_inventory(here / "hosts.ini", cluster="other")
    assert raised.value.hint == "other clusters in the inventory: events"


def test_the_clusters_of_an_inventory_of_requorums_own(here: Path) -> None:
    """Named beside the main one's, deployed as any host's etcd may be."""
    written = "{schema: requorum/Inventory/v1, cluster: prod, snapshots: [a.db], hosts: {c: {}}, clusters: CLUSTERS}"
    (here / "requorum.yaml").write_text(
        written.replace("CLUSTERS", "{calico: {unit: calico-etcd}, pods: {deployment: static-pod}}")
    )
    found = open_inventory(None, cluster="calico")
    assert (found.cluster, found.snapshots) == ("prod-calico", ())
    assert found.hosts[0].etcd == UnitSpec(unit="calico-etcd.service")
    assert open_inventory(None, cluster="prod").hosts[0].etcd == UnitSpec()
    for wrong in ("[a]", "{a b: {}}", "{a: {unit: x, other: y}}"):
        (here / "requorum.yaml").write_text(written.replace("CLUSTERS", wrong))
        with pytest.raises(UsageError, match="cluster"):
            open_inventory(None)
