"""A host's own kubectl, in Flatcar's /opt/bin, over a real sshd."""

import shutil

import pytest

from requorum.features.power import nodes
from requorum.hosts.connection import Connections
from requorum.runs.kubernetes.kubectl import ADMIN_KUBECONFIG, candidates
from tests.features.power.test_kubernetes_api import register, server

from .test_many_logins import behind_bastion
from .test_ssh_and_sudo import NO_PYTHON, host

__all__ = ["host", "server"]
COUNT = 300


@pytest.mark.parametrize("python", [True, False])
def test_cordon_and_uncordon(host, server, python):
    register(server, COUNT)
    host.sh(f"mkdir -p /opt/bin /etc/kubernetes; {':' if python else NO_PYTHON}")
    shutil.copy(server.binaries / "kubectl", host.root / "opt/bin")
    shutil.copytree(server.directory / "pki", host.root / "pki")
    (host.root / ADMIN_KUBECONFIG.lstrip("/")).write_text(
        server.kubeconfig.read_text().replace(str(server.directory), "")
    )
    with host.sshd("127.0.0.1", ()), Connections({"node1": behind_bastion(host)}) as connections:
        kubectl = next(candidates("", [connections["node1"]]))
        assert (kubectl.host.name, not kubectl.host.has_python) == ("node1", not python)
        for cordon in (True, False):
            nodes.set_cordoned(kubectl, nodes.list_nodes(kubectl), cordon=cordon)
            assert len(server.node_names(cordoned=cordon)) == COUNT
