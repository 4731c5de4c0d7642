"""Three members run on one host, each under its own unit."""

import json

import pytest

from requorum.features.rehearsal.damage import write_at

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]
PORTS = {"a": 2379, "b": 3379, "c": 4379}


def test_members_that_share_a_host_are_recovered_with_an_inventory(installed):
    operator = installed("hard-way", plane=None)
    site = operator.site
    (host,) = site.members
    cluster = ",".join(f"{name}=http://127.0.0.1:{port + 1}" for name, port in PORTS.items())
    for name, port in PORTS.items():
        client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
        flags = f"--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}"
        flags += f" --initial-advertise-peer-urls {peer} --initial-cluster {cluster}"
        host.write_unit(f"etcd-{name}", [f"ExecStart=/usr/local/bin/etcd --name {name} --data-dir /srv/{name} {flags}"])
    site.lab.ssh("node1", "systemctl disable --now etcd; rm /etc/systemd/system/etcd.service; systemctl daemon-reload")
    site.lab.ssh("node1", "systemctl start etcd-a etcd-b etcd-c")
    writes = site.write(100)

    findings = operator.ask("check").report["findings"]
    (backup,) = (finding["text"] for finding in findings if finding["code"] == "last-backup")
    assert "no backup" in backup

    site.lab.cut()
    for name in PORTS:
        write_at(host.path(f"/srv/{name}/member/snap/db"), 0, bytes(8192))
    site.lab.boot()
    refused = operator.type("on-call", *operator.hosts)
    assert refused.code == 4
    assert "their own `unit`" in " ".join(refused.screen.split())

    hosts = {name: {"address": "node1", "etcd": {"unit": f"etcd-{name}"}} for name in PORTS}
    inventory = operator.home / "shared.yaml"
    inventory.write_text(json.dumps({"schema": "requorum/Inventory/v1", "cluster": "shared", "hosts": hosts}))
    assert operator.type("on-call", "-i", str(inventory)).code in (0, 3)
    assert not site.audit(writes).lost
