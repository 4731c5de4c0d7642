"""etcd bootstraps an empty cluster by itself after its data dirs are lost."""

import re

import pytest

from tests.field import outage
from tests.field.operator import SUCCESS, printed_commands
from tests.lab.disk_damage import wipe

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]


@pytest.mark.parametrize("new_writes", [0, 20])
def test_on_call_leads_to_the_hosts_backup(installed, new_writes):
    operator = installed("kubekey3", after_bootstrap="new", plane=None)
    site = operator.site
    writes = site.write(300)
    site.take_backups()
    site.lab.cut()
    for member in site.members:
        wipe(outage.disk_of(member))
    site.lab.boot()
    site.write(new_writes)
    site.wait_healthy()

    assert operator.ask("check").code == 1
    refused = operator.type("on-call", *operator.hosts)
    printed = {words[0]: words for words in printed_commands(refused.screen)}
    assert refused.code == 4
    assert operator.type(*printed["fence"]).code == 0
    recovered = operator.type(*printed["recover"])
    if new_writes:  # only the operator can choose between those writes and the backup's
        assert recovered.code == 4, recovered
        available = " ".join(recovered.screen.split()).partition("`--source ID` (available: ")[2]
        recovered = operator.type(*printed["recover"], "--source", re.search(r"snapshot [^\s']+", available)[0])
    assert recovered.code in SUCCESS, recovered
    assert not site.audit(writes).lost


def test_check_warns_of_a_data_dir_in_memory(installed):
    operator = installed("hard-way", plane=None)

    def codes():
        return [finding["code"] for finding in operator.ask("check").report["findings"]]

    assert "data-in-memory" not in codes()
    operator.site.lab.ssh("node1", "systemctl stop etcd; mount -t tmpfs none /var/lib/etcd; systemctl start etcd")
    assert "data-in-memory" in codes()
