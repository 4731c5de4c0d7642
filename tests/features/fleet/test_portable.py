"""An inventory keeps its meaning in a pod, and its secrets stay out of the manifest."""

import subprocess
from functools import partial
from pathlib import Path

import pytest

from lab.machines import certificates
from requorum.base.errors import Refused, UsageError
from requorum.features.fleet.jobs import pod_setup, portable, protocol
from requorum.inventory.find import open_inventory
from tests.features.fleet.pod_inputs import SSH, STORES, enter_pod, task_for, write_inventory

ANSIBLE = """
bastion ansible_host=gate ansible_user=jump
[etcd]
m1 ansible_host=192.0.2.1 ansible_user=admin etcd_member_name=etcd1
[kube_node]
w1 ansible_connection=local
[all:vars]
ansible_become_password=hunter2
ansible_private_key_file=/keys/berlin
etcd_events_cluster_enabled=True
"""


@pytest.fixture
def enter(monkeypatch, tmp_path):
    return partial(enter_pod, monkeypatch, tmp_path)


def test_native_inventory_keeps_its_meaning(tmp_path, enter):
    path = write_inventory(
        tmp_path,
        hosts={"m1": {"port": 2222, "user": "007", "etcd": {"deployment": "static-pod", "manifest": "/e.yaml"}}},
        snapshots=["m1:/backups"],
        accepted={"quota": {"date": "2026-01-01", "reason": "$(HOME) $$ \\$ 好"}},
        after_recovery=[{"command": ["/usr/local/bin/notify"], "run_on": "m1"}],
        backups=STORES | {"keep": {"daily": 7}, "every": "6h"},
    )
    task = task_for(path, "recover")
    original, copy = open_inventory(path), enter(task).inventory()
    for field in ("cluster", "hosts", "snapshots", "accepted", "backups"):
        assert getattr(copy, field) == getattr(original, field)
    assert copy.after_recovery.hooks == original.after_recovery.hooks
    assert "$" not in portable.encode(task)
    assert pod_setup.notes() == ()


@pytest.mark.slow
def test_ansible_inventory_keeps_its_names_and_bastion(tmp_path, enter):
    path = tmp_path / "hosts.ini"
    path.write_text(ANSIBLE)
    task = task_for(path, select="events")
    copy = enter(task).inventory()
    (host,) = copy.hosts
    assert (host.member, host.etcd.unit, host.address.user) == ("etcd1-events", "etcd-events.service", "admin")
    assert host.address.ssh_args[1].endswith("-l jump -W '[%h]:%p' gate")
    assert copy.backup_name == f"{tmp_path.name}-events"
    assert not any(text in portable.encode(task) for text in ("hunter2", "/keys"))


@pytest.mark.parametrize("command", [["notify", "hunter2"], ["notify hunter2"], ["sh", "-c", "notify hunter2"]])
def test_hook_with_arguments_comes_from_the_files_secret(tmp_path, enter, command):
    task = task_for(write_inventory(tmp_path, after_recovery=[{"name": "n", "command": command}]), "recover")
    assert "hunter2" not in portable.encode(task)
    (hook,) = enter(task, files={"a.hook.n": "echo sent", "b.hook.n": "false"}).inventory().after_recovery.hooks
    assert subprocess.check_output(hook.command) == b"sent\n"


def test_check_warns_about_a_hook_without_its_key(tmp_path, enter):
    hooks = [{"name": name, "command": ["notify", "hunter2"]} for name in ("present", "absent")]
    enter(task_for(write_inventory(tmp_path, after_recovery=hooks)), files={"a.hook.present": "true"})
    (warning,) = pod_setup.warnings()
    assert "a.hook.absent" in warning


@pytest.mark.parametrize(("files", "status"), [({}, 127), ({"a.heartbeat": "true"}, 0)])
def test_heartbeat_comes_from_the_files_secret_or_fails(tmp_path, enter, files, status):
    task = task_for(write_inventory(tmp_path, backups=STORES | {"heartbeat": ["beat", "hunter2"]}), "backup")
    assert "hunter2" not in portable.encode(task)
    assert subprocess.call(enter(task, files=files).inventory().backups.heartbeat) == status


@pytest.mark.parametrize(
    "sections",
    [
        {"backups": {}},
        {"backups": {"stores": ["/backups"]}},
        {"hosts": {"m1": {"local": True}}},
        {"hosts": {"m1": {"ssh_args": ["-oProxyCommand=sshpass -p hunter2 ssh gate"]}}},
        {"hosts": {"m1": {"ssh_args": ["-o", "ProxyCommand ssh gate relay hunter2"]}}},
        {"hosts": {"m1": {"ssh_args": ["--hunter2"]}}},
        {"hosts": {"m1": {"ssh_args": ["hunter2"]}}},
        {"snapshots": ["m1:/" + "x" * 140_000]},
    ],
)
def test_backup_that_cannot_work_in_a_pod_is_refused(tmp_path, sections):
    with pytest.raises(Refused) as caught:
        portable.encode(task_for(write_inventory(tmp_path, **sections), "backup"))
    assert caught.value.code == "not-portable"
    assert "hunter2" not in caught.value.message


def test_local_sources_are_left_out_with_notes(tmp_path, enter):
    path = write_inventory(tmp_path, snapshots=["old.db"], backups={"stores": ["/backups", "vault:/b"]})
    copy = enter(task_for(path, "plan")).inventory()
    assert (copy.snapshots, [store.url for store in copy.backups.stores]) == ((), ["vault:/b"])
    assert len(pod_setup.notes()) == 2


@pytest.mark.parametrize(
    "backups", [STORES | {"recipients": ["typo"]}, {"stores": [{"url": "s3://b", "ca_file": "missing.pem"}]}]
)
def test_bad_backup_settings_stop_a_backup_but_not_a_recovery(tmp_path, enter, backups):
    path = write_inventory(tmp_path, backups=backups)
    with pytest.raises(UsageError):
        portable.encode(task_for(path, "backup"))
    copy = enter(task_for(path, "plan")).inventory().backups
    assert copy.stores
    assert copy.problem or pod_setup.notes()


def test_store_keeps_its_endpoint_and_only_the_certificates_of_its_ca_file(tmp_path, enter, monkeypatch):
    certificates.generate(tmp_path / "pki", {"a": ()})
    ca = (tmp_path / "pki/ca.pem").read_text()
    (tmp_path / "both.pem").write_text(ca + (tmp_path / "pki/member-a-key.pem").read_text())
    monkeypatch.setenv("AWS_ENDPOINT_URL", "https://127.0.0.1:9000")
    path = write_inventory(tmp_path, backups={"stores": [{"url": "s3://b", "ca_file": "both.pem"}]})
    (store,) = enter(task_for(path, "backup")).inventory().backups.stores
    assert (store.endpoint, Path(store.ca_file).read_text()) == ("https://127.0.0.1:9000", ca)


def test_credentials_come_from_the_secrets(tmp_path, enter, monkeypatch):
    monkeypatch.setenv("REQUORUM_ETCD_USER", "ops")
    where = enter(
        task_for(write_inventory(tmp_path)), SSH | {"sudo-password": "pw \n"}, {"old.identity": "x", "a": "y"}
    )
    assert (where.password(), where.etcd_auth.user) == ("pw ", "ops")
    assert [path.read_text() for path in where.identities] == ["x"]


@pytest.mark.parametrize("key", SSH)
def test_incomplete_ssh_secret_is_a_usage_error(tmp_path, enter, key):
    with pytest.raises(UsageError, match="the ssh Secret has no"):
        enter(task_for(write_inventory(tmp_path)), {key: SSH[key]})


def test_setup_fails_outside_a_pod():
    with pytest.raises(UsageError, match=protocol.INVENTORY_VARIABLE):
        pod_setup.prepare()
