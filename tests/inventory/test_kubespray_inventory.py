"""requorum interprets an Ansible inventory as Kubespray does."""

import pytest

from requorum.inventory import find
from tests.inventories import refusal, without_ansible, write  # noqa: F401

SAMPLE = "[kube_control_plane]\nn1\n[etcd:children]\nkube_control_plane\n[kube_node]\nw1\n[calico_rr]\nrr1\n"
EVENTS = "etcd_events_cluster_enabled"


def test_k8s_cluster_need_not_be_declared(tmp_path):
    files = {"inventory.ini": SAMPLE, "group_vars/k8s_cluster/k8s-cluster.yml": f"{EVENTS}: true\nansible_user: k8s"}
    inventory = find.open_inventory(write(tmp_path, files))
    assert [*inventory.others] == ["events"]
    assert [(host.name, host.address.user) for host in inventory.workers] == [("rr1", "k8s"), ("w1", "k8s")]


@pytest.mark.parametrize(
    ("value", "enabled", "noted"),
    [
        *((value, True, False) for value in ("yes", "'true'", "2", "'{{ unset | default(true) }}'")),
        *((value, False, False) for value in ("off", "0", "", "''", "'False'", "'{{ zero }}'", "'{{ word | bool }}'")),
        *((value, False, True) for value in ("'false'", "n", "'{{ word }}'")),
        ("'{{ groups.all | length > 9 }}'", False, True),
    ],
)
def test_events_cluster_setting_is_evaluated_or_noted(tmp_path, value, enabled, noted):
    files = {"inventory.ini": SAMPLE, "group_vars/all.yml": f"zero: 0\nword: 'no'\n{EVENTS}: {value}"}
    inventory = find.open_inventory(write(tmp_path, files))
    assert (bool(inventory.others), any(EVENTS in note for note in inventory.notes)) == (enabled, noted)


def test_an_unsafe_string_is_not_a_template(tmp_path):
    files = {"hosts": SAMPLE, "group_vars/all.yml": "requorum_after_recovery: [{command: [a, !unsafe '{{.Name}}']}]"}
    assert find.open_inventory(write(tmp_path, files)).after_recovery.hooks[0].command == ("a", "{{.Name}}")


@pytest.mark.parametrize("port", ["2222", "2222.0", "'2222'"])
def test_port_may_be_an_integer_a_float_or_a_string(tmp_path, port):
    path = write(tmp_path, {"hosts": SAMPLE, "host_vars/n1": f"ansible_port: {port}"})
    assert find.open_inventory(path).hosts[0].address.port == 2222


def test_fully_qualified_local_connection_is_recognized(tmp_path):
    path = write(tmp_path, {"hosts": "[etcd]\nn1 ansible_connection=ansible.builtin.local"})
    assert find.open_inventory(path).hosts[0].address.local


@pytest.mark.parametrize("host", ['"n1\\necho": {}', 'n1: {etcd_member_name: "a\\e"}', 'n1: {ansible_host: "a\\0"}'])
def test_control_characters_are_refused(tmp_path, host):
    message = refusal(write(tmp_path, {"hosts.yml": f"etcd:\n  hosts:\n    {host}"})).message
    assert "control character" in message
    assert message.isprintable()


@pytest.mark.parametrize("name", ["hosts.ini", "ansible.cfg"])
@pytest.mark.parametrize(("encoding", "cause"), [("utf-8-sig", "BOM"), ("utf-16", "UTF-16")])
def test_an_encoding_that_ansible_rejects_is_named(tmp_path, name, encoding, cause):
    assert cause in refusal(write(tmp_path, {"hosts.ini": SAMPLE, name: "[defaults]\n".encode(encoding)})).message
