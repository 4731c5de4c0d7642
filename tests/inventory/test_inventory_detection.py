"""Distinguishing a native inventory from an Ansible inventory."""

import pytest

from requorum.inventory import find

INVENTORIES = {
    "indented json": '{\n  "hosts": {"m1": {}},\n  "cluster": "demo",\n  "schema": "requorum\\/Inventory\\/v1"\n}',
    "long header": "# comment\n" * 10_000 + "--- {cluster: demo, hosts: {m1: {}}, schema: requorum/Inventory/v1}",
    "block": "schema: requorum/Inventory/v1\ncluster: demo\nhosts:\n  m1: {}\n",
    "flow": "{schema: requorum/Inventory/v1, cluster: demo, hosts: {m1: {}}}\n",
    "json": '{ "cluster": "demo", "hosts": {"m1": {}}, "schema": "requorum/Inventory/v1" }',
    "quoted keys": "'schema': requorum/Inventory/v1\n'cluster': demo\n'hosts': {m1: {}}\n",
}


@pytest.mark.parametrize("style", INVENTORIES)
def test_native_inventory_is_recognized_in_each_yaml_style(tmp_path, style):
    path = tmp_path / "inventory.yaml"
    path.write_text(INVENTORIES[style])
    inventory = find.open_inventory(path)
    assert (inventory.cluster, [host.name for host in inventory.hosts]) == ("demo", ["m1"])


@pytest.mark.parametrize("group", ["cluster", "hosts", "schema"])
@pytest.mark.parametrize("body", ["", "{hosts: {m1: }}"])
def test_ansible_group_may_be_named_like_a_native_key(tmp_path, group, body):
    path = tmp_path / "inventory.yaml"
    path.write_text(f"# not schema: requorum/Inventory/v1\n{group}: {body}\netcd:\n  hosts:\n    m1:\n")
    assert find.host_names(path) == ["m1"]
