"""Connection settings from ansible.cfg, the environment and the command line, and selecting a cluster."""

from pathlib import Path

import pytest

from requorum.base.errors import UsageError
from requorum.deployments.systemd.values import UnitSpec
from requorum.hosts.ssh.address import Address
from requorum.inventory.find import open_inventory
from requorum.inventory.inventory import Inventory

HOSTS = """[etcd]
n1 ansible_host=192.0.2.1 ansible_user=own ansible_ssh_common_args=-oCompression=yes
n2 ansible_host=192.0.2.2
"""
KUBESPRAY_CONFIG = """[defaults]
remote_user = deploy
private_key_file = keys/id
host_key_checking = False
[ssh_connection]
ssh_args = -o ControlMaster=auto -o ConnectionAttempts=100 -o UserKnownHostsFile=/dev/null
ssh_common_args = -oTCPKeepAlive=yes
"""


@pytest.fixture
def project_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Change to a Kubespray-style directory that is isolated from this machine's Ansible settings."""
    for name in ("ANSIBLE_CONFIG", "ANSIBLE_REMOTE_USER", "ANSIBLE_SSH_ARGS", "SUDO_UID"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "hosts.ini").write_text(HOSTS)
    (tmp_path / "ansible.cfg").write_text(KUBESPRAY_CONFIG)
    return tmp_path


def addresses(inventory: Inventory) -> dict[str, Address]:
    """Return each host's address by name."""
    return {host.name: host.address for host in inventory.hosts}


def test_ansible_cfg_supplies_defaults_but_cannot_disable_host_key_checks(project_dir: Path) -> None:
    by_host = addresses(open_inventory(project_dir / "hosts.ini"))
    assert (by_host["n1"].user, by_host["n2"].user) == ("own", "deploy")
    assert by_host["n2"].key == str(project_dir / "keys/id")
    start = ("-o", "ControlMaster=auto", "-o", "ConnectionAttempts=100")
    assert by_host["n1"].ssh_args == (*start, "-oCompression=yes")
    assert by_host["n2"].ssh_args == (*start, "-oTCPKeepAlive=yes")


@pytest.mark.slow
def test_precedence_is_inventory_then_options_then_environment_then_ansible_cfg(
    project_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ANSIBLE_REMOTE_USER", "variable")
    assert addresses(open_inventory(project_dir / "hosts.ini"))["n2"].user == "variable"
    by_host = addresses(open_inventory(project_dir / "hosts.ini", user="typed", key="k"))
    assert [(address.user, address.key) for address in by_host.values()] == [("own", "k"), ("typed", "k")]
    assert addresses(open_inventory(None, "a,me@b", user="typed"))["a"].user == "typed"
    assert addresses(open_inventory(None, "a,me@b", user="typed"))["b"].user == "me"
    (project_dir / "requorum.yaml").write_text("{schema: requorum/Inventory/v1, hosts: {c: {}, d: {user: own}}}")
    assert [address.user for address in addresses(open_inventory(None, user="typed")).values()] == ["typed", "own"]


def test_world_writable_ansible_cfg_is_ignored(project_dir: Path) -> None:
    """ssh arguments can run commands on this machine."""
    (project_dir / "ansible.cfg").chmod(0o666)
    inventory = open_inventory(project_dir / "hosts.ini")
    assert [address.user for address in addresses(inventory).values()] == ["own", ""]
    assert any("are ignored" in note and "world-writable" in note for note in inventory.notes)


def test_bastion_is_used_unless_a_host_has_its_own_jump_host(project_dir: Path) -> None:
    bastion = "n3 ansible_host=192.0.2.3 ansible_ssh_common_args='-J other'\n[bastion]\nb ansible_host=192.0.2.9\n"
    (project_dir / "hosts.ini").write_text(HOSTS + bastion)
    by_host = addresses(open_inventory(project_dir / "hosts.ini"))
    via = by_host["n2"].via
    assert via is not None
    assert (via.host, via.user, via.key) == ("192.0.2.9", "deploy", str(project_dir / "keys/id"))
    assert by_host["n3"].via is None


@pytest.mark.slow
def test_kubespray_events_cluster_is_noted_and_can_be_selected(project_dir: Path) -> None:
    both = HOSTS.replace("ansible_host=192.0.2.1", "ansible_host=192.0.2.1 etcd_member_name=etcd1")
    (project_dir / "hosts.ini").write_text(f"{both}[etcd:vars]\netcd_events_cluster_enabled=true\n")
    main = open_inventory(project_dir / "hosts.ini")
    assert any("--cluster events" in note for note in main.notes)
    events = open_inventory(project_dir / "hosts.ini", cluster="events")
    assert events.cluster == f"{main.cluster}-events"
    assert {host.etcd for host in events.hosts} == {UnitSpec(unit="etcd-events.service")}
    assert [host.member for host in events.hosts] == ["etcd1-events", ""]
    assert [host.address for host in events.hosts] == [host.address for host in main.hosts]
    assert not any("--cluster" in note for note in events.notes)
    with pytest.raises(UsageError, match="cluster 'other' is not defined") as raised:
        open_inventory(project_dir / "hosts.ini", cluster="other")
    assert raised.value.hint == "other clusters in the inventory: events"


def test_native_inventory_can_define_additional_clusters(project_dir: Path) -> None:
    template = "{schema: requorum/Inventory/v1, cluster: prod, snapshots: [a.db], hosts: {c: {}}, clusters: CLUSTERS}"
    (project_dir / "requorum.yaml").write_text(
        template.replace("CLUSTERS", "{calico: {unit: calico-etcd}, pods: {deployment: static-pod}}")
    )
    inventory = open_inventory(None, cluster="calico")
    assert (inventory.cluster, inventory.snapshots) == ("prod-calico", ())
    assert inventory.hosts[0].etcd == UnitSpec(unit="calico-etcd.service")
    assert open_inventory(None, cluster="prod").hosts[0].etcd == UnitSpec()
    for wrong in ("[a]", "{a b: {}}", "{a: {unit: x, other: y}}"):
        (project_dir / "requorum.yaml").write_text(template.replace("CLUSTERS", wrong))
        with pytest.raises(UsageError, match="cluster"):
            open_inventory(None)
