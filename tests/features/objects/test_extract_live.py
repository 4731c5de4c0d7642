"""Pipe ``extract`` into kubectl, for an API server with a custom prefix and encryption at rest."""

import base64

import pytest

from lab.servers import apiserver
from tests.cli.process import Requorum
from tests.fixtures.kubernetes import DIRECTORY, ENCRYPTION, PASSWORD, create_widget, kubectl


@pytest.mark.slow
def test_crd_needs_two_applies_and_secrets_can_follow_later(etcd_dir, tmp_path):
    requorum = Requorum(tmp_path, in_process=True)
    flags = {"encryption-provider-config": ENCRYPTION, "etcd-prefix": "/tenants/blue"}
    (tmp_path / "api").mkdir()
    with apiserver.running(tmp_path / "api", etcd_dir, flags=flags) as server:
        kubectl(server, "apply -f -", (DIRECTORY / "shop.yaml").read_text())
        create_widget(server, "shop", "gear")
        kubectl(server, "delete -n shop crd/widgets.example.com secret/tls")
        words = "extract", server.etcd.data_dir, "--deleted", "--encryption-config", ENCRYPTION
        result = requorum(*words, code=3)
        assert "twice" in result.err
        assert "--show-secrets" in result.err
        first = server.kubectl("apply", f"--cache-dir={tmp_path}/cache", "-f", "-", stdin=result.out)
        assert "no matches for kind" in first.stderr
        kubectl(server, "wait --for=condition=Established crd --all")
        kubectl(server, "apply -f -", result.out)
        assert kubectl(server, "get widgets,secrets -n shop -o name").split() == ["widget.example.com/gear"]
        assert kubectl(server, "apply -f -", requorum(*words, "--show-secrets", code=3).out) == "secret/tls created\n"
        assert base64.b64encode(PASSWORD.encode()).decode() in kubectl(server, "get secret/tls -n shop -o json")
