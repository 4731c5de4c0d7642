"""Compare the groups that Kubespray adds at run time with a real playbook's. Its tasks connect to no host."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from requorum.inventory.ansible import inventory
from requorum.inventory.kubespray import DERIVED_GROUPS
from tests.inventories import without_ansible, write  # noqa: F401

HOSTS = "[kube_control_plane]\ncp\n[etcd]\ndb\ncp\n[rack]\nw\n[kube_node:children]\nrack\n[calico_rr]\nrr\n[zone]\nrr\n"
PLAYBOOK = """
- hosts: all
  gather_facts: false
  connection: local
  tasks:
    - group_by: {key: k8s_cluster}
      when: inventory_hostname != 'db'
    - assert:
        that: "[group_names, first, second] == expected[inventory_hostname]"
"""


@pytest.mark.parametrize(
    "config",
    ["", pytest.param("[inventory]\nenable_plugins = ini\n", marks=pytest.mark.slow)],
    ids=["default", "only ini"],
)
def test_both_readers_see_what_a_playbook_sees(tmp_path, monkeypatch, config):
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.defpath}")
    monkeypatch.setenv("LC_ALL", "C.UTF-8")
    files = {f"group_vars/{group}.yml": f"first: {group}" for group in ("etcd", "rack", "calico_rr", "zone")}
    files |= {f"group_vars/{group}/a.yml": f"first: {group}\nsecond: {group}" for group in ("all", "k8s_cluster")}
    path = write(tmp_path / "prod", {"inventory.ini": HOSTS, **files})
    write(tmp_path, {"play.yml": PLAYBOOK, "ansible.cfg": config})
    builtin, real = (inventory.load_with_groups(path, DERIVED_GROUPS, use_ansible=use).hosts for use in (False, True))
    assert builtin == real
    expected = {host.name: [host.groups, host.variables["first"], host.variables["second"]] for host in builtin}
    argv = ["ansible-playbook", "-i", path, "-e", json.dumps({"expected": expected}), "play.yml"]
    result = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
