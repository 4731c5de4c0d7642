"""etcd is removed from one of two hosts, as by ``kubeadm reset``, and the other loses its quorum."""

import contextlib

import pytest

from lab.programs import LabError
from tests.cli.process import wait_until
from tests.cli.terminal import run_scripted
from tests.field.operator import SUCCESS, printed_commands

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]
RESET = "systemctl disable --now etcd && rm -r $(systemctl show -P FragmentPath etcd) {} && systemctl daemon-reload"


def remove(site, member_id):
    """Return whether a member was removed. etcd refuses until its peers have been connected for 5 s."""
    with contextlib.suppress(LabError):
        return site.etcdctl(site.members[0], "member", "remove", member_id)
    return ""


@pytest.mark.parametrize("command", ["on-call", "recover"])
def test_the_printed_way_recovers_the_remaining_member(installed, command):
    operator = installed("kubekey3", plane=None)
    site = operator.site
    first, _, third = site.members
    listed = site.etcdctl(first, "member", "list").splitlines()
    third_id = next(line.partition(",")[0] for line in listed if third.peer_url in line)
    writes = site.write(100)
    site.lab.ssh("node3", "systemctl disable --now etcd")  # a lab cannot start with two hosts
    wait_until(lambda: remove(site, third_id), "the third member is removed")
    writes += site.write(2, [first])  # only a later write makes the disk show that the removal was committed
    site.lab.ssh("node2", RESET.format(site.layout.real_data_dir))

    if command == "on-call":
        code, screen = run_scripted(
            operator.argv([command, "--hosts", "node1,node2"]), operator.env, [("do without it?", "n")]
        )
        assert (code, "nothing was changed" in screen) == (4, True), screen
    result = operator.type(command, "--hosts", "node1,node2")
    if command == "recover":
        assert result.code == 4, result
        result = operator.type(*printed_commands(result.screen)[0])
    assert result.code in SUCCESS, result
    assert "could not be reached" not in result.screen
    assert "now worse" not in result.screen
    assert not site.audit(writes, ["node1"]).lost
