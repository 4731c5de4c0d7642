"""The after_recovery list, in requorum's own inventory and in Ansible's."""

import json

import click
import pytest

from requorum.base.errors import UsageError
from requorum.cli.registry import cli
from requorum.inventory import find, hooks
from requorum.inventory.hooks import Hook
from requorum.runs.hooks import preparation

NATIVE = """schema: requorum/Inventory/v1
cluster: prod
clusters: {events: {unit: etcd-events.service}}
hosts: {node1: {roles: [etcd, control-plane]}, gpu1: {roles: [worker]}}
after_recovery: %s
"""
ANSIBLE = "[etcd]\nnode1\nnode2\n[kube_control_plane]\nnode1\n[all:vars]\netcd_events_cluster_enabled=true\n"


def open_native(tmp_path, entries, text=NATIVE, **options):
    (tmp_path / "requorum.yaml").write_text(text % entries)
    return find.open_inventory(tmp_path / "requorum.yaml", **options)


@pytest.fixture
def ansible(tmp_path, monkeypatch):
    """``ansible(files)``: open a Kubespray inventory with these variable files."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.chdir(tmp_path)

    def opened(files, **options):
        for name, text in {"inventory.ini": ANSIBLE, **files}.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text)
        return find.open_inventory(tmp_path / "inventory.ini", **options)

    return opened


def test_defaults_order_and_round_trip(tmp_path):
    entries = """[{command: [/usr/bin/flux, check]}, {name: apps, command: [a, ''], run_on: control-plane, timeout: 10m},
      {command: [b], run_on: gpu1, timeout: 7, cluster: prod}]"""
    expected = (
        Hook(name="1-flux", command=("/usr/bin/flux", "check"), run_on="local", seconds=300),
        Hook(name="apps", command=("a", ""), run_on="control-plane", seconds=600),
        Hook(name="3-b", command=("b",), run_on="gpu1", seconds=7),
    )
    assert open_native(tmp_path, entries).after_recovery.hooks == expected
    assert open_native(tmp_path, entries, hosts="node1").after_recovery.hooks == expected
    assert open_native(tmp_path, json.dumps([*map(hooks.to_entry, expected)])).after_recovery.hooks == expected


@pytest.mark.parametrize(("cluster", "program"), [("", "a"), ("prod", "a"), ("events", "b")])
def test_each_cluster_has_its_own_hooks(tmp_path, cluster, program):
    inventory = open_native(
        tmp_path, "[{name: x, command: [a]}, {name: x, command: [b], cluster: events}]", cluster=cluster
    )
    assert [hook.command for hook in inventory.after_recovery.hooks] == [(program,)]


@pytest.mark.parametrize(
    "entry",
    [
        "kubectl apply",
        "[kubectl, apply]",
        "{name: x}",
        "{command: kubectl apply}",
        "{command: []}",
        "{command: ['']}",
        "{command: [sleep, 5]}",
        "{command: [true]}",
        '{command: ["a\\0"]}',
        "{command: [a], timout: 5}",
        "{command: [a], timeout: 0}",
        "{command: [a], timeout: -1}",
        "{command: [a], timeout: 2h}",
        "{command: [a], timeout: soon}",
        "{command: [a], timeout: true}",
        "{command: [a], timeout: .inf}",
        "{command: [a], run_on: node9}",
        "{command: [a], run_on: [node1]}",
        "{command: [a], cluster: staging}",
        "{command: [a], name: ../x}",
        "{command: [a], name: first}",
    ],
)
def test_a_bad_entry_is_a_usage_error_that_names_it(tmp_path, entry):
    with pytest.raises(UsageError, match="after_recovery, entry 2"):
        open_native(tmp_path, f"[{{name: first, command: [a]}}, {entry}]")


def test_the_hooks_must_be_a_list_and_have_a_host(tmp_path):
    with pytest.raises(UsageError, match="after_recovery"):
        open_native(tmp_path, "{command: [a]}")
    with pytest.raises(UsageError, match="entry 1"):
        open_native(tmp_path, "[{command: [a], run_on: control-plane}]", NATIVE.replace(", control-plane", ""))


def test_a_kubespray_inventory_has_hooks_in_a_variable(ansible):
    entries = "[{command: ['{{ bin_dir }}/kubectl'], run_on: control-plane}, {command: [b], cluster: events}]"
    files = {"group_vars/all.yml": f"bin_dir: /opt/bin\nrequorum_after_recovery: {entries}\n"}
    assert ansible(files).after_recovery.hooks == (
        Hook(name="1-kubectl", command=("/opt/bin/kubectl",), run_on="control-plane"),
    )
    assert [hook.name for hook in ansible(files, cluster="events").after_recovery.hooks] == ["2-b"]


@pytest.mark.parametrize(
    "files",
    [
        {"group_vars/all.yml": "requorum_after_recovery: [{command: [\"{{ lookup('env', 'X') }}\"]}]"},
        {"group_vars/all.yml": "requorum_after_recovery: [{command: [[[a]]]}]"},
        {f"host_vars/node{n}.yml": f"requorum_after_recovery: [{{command: [a{n}]}}]" for n in (1, 2)},
    ],
    ids=["template", "nested", "hosts differ"],
)
def test_a_bad_ansible_variable_is_a_usage_error(ansible, files):
    with pytest.raises(UsageError, match="requorum_after_recovery"):
        ansible(files)


def test_hook_variables_do_not_collide_with_cli_variables():
    prefixes = [f"REQUORUM_{name.upper().replace('-', '_')}_" for name in cli.list_commands(click.Context(cli))]
    prefixes += [f"REQUORUM_{param.name.upper()}" for param in cli.params]
    assert not [p for p in prefixes if p.startswith(preparation.PREFIX) or preparation.PREFIX.startswith(p)]
