"""etcd is removed from one of two hosts, as by ``kubeadm reset``, and the other loses its quorum."""

import pytest

from tests.field.operator import SUCCESS, printed_commands

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]
RESET = "systemctl disable --now etcd && rm -r $(systemctl show -P FragmentPath etcd) {} && systemctl daemon-reload"


@pytest.mark.parametrize("command", ["on-call", "recover"])
def test_the_printed_way_recovers_the_remaining_member(installed, command):
    operator = installed("kubekey3", members=2, plane=None)
    site = operator.site
    writes = site.write(100)
    site.lab.ssh("node2", RESET.format(site.layout.real_data_dir))

    result = operator.type(command, *operator.hosts)
    if command == "recover":
        assert result.code == 4, result
        result = operator.type(*printed_commands(result.screen)[0])
    assert result.code in SUCCESS, result
    assert "could not be reached" not in result.screen
    assert "now worse" not in result.screen
    assert not site.audit(writes, ["node1"]).lost
