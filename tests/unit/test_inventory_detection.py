"""Telling requorum's own inventory from an Ansible inventory."""

import pytest

from requorum.inventory import find

INVENTORIES = {
    "block": "schema: requorum/Inventory/v1\ncluster: demo\nhosts:\n  m1: {}\n",
    "flow": "{schema: requorum/Inventory/v1, cluster: demo, hosts: {m1: {}}}\n",
    "json": '{ "cluster": "demo", "hosts": {"m1": {}}, "schema": "requorum/Inventory/v1" }',
    "quoted keys": "'schema': requorum/Inventory/v1\n'cluster': demo\n'hosts': {m1: {}}\n",
}


@pytest.mark.parametrize("style", INVENTORIES)
def test_own_inventory_is_recognized_in_each_yaml_style(tmp_path, style):
    path = tmp_path / "inventory.yaml"
    path.write_text(INVENTORIES[style])
    inventory = find.open_inventory(path)
    assert (inventory.cluster, [host.name for host in inventory.hosts]) == ("demo", ["m1"])
