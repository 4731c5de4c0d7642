"""Members whose server certificate cannot double as the client's."""

from pathlib import Path

import pytest

from . import secured


@pytest.mark.etcd
@pytest.mark.parametrize(
    "kind", ["server-only", *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("no-ca", "auto-tls"))]
)
def test_the_member_is_examined_backed_up_and_rebuilt(requorum, tmp_path, etcd_dir, kind):
    live = secured.lay_out(tmp_path / "cluster", etcd_dir, 1)
    ca = live.certificate("ca", signed=False)[0]
    server, client = live.certificate("server", usage="serverAuth"), live.certificate("client", usage="clientAuth")
    own = [f"cert-file: {server[0]}", f"key-file: {server[1]}"]
    lines = {"server-only": [*own, f"trusted-ca-file: {ca}"], "no-ca": own, "auto-tls": ["auto-tls: true"]}[kind]
    live.tls = ("--insecure-skip-tls-verify", f"--cert={client[0]}", f"--key={client[1]}")
    live.replace_in_config(live.first, live.first.client_url, live.first.client_url.replace("http:", "https:"))
    live.set(live.first, client_transport_security="".join(f"\n  {line}" for line in lines))
    try:
        live.start()
        live.ctl("put", "/kept", "v", user=None)
        assert requorum.json("survey", "-i", live.inventory)["verdict"]["kind"] == "healthy"
        requorum("backup", "create", "-i", live.inventory, "--store", tmp_path / "store", code=(0, 3))
        live.kill()
        live.db.write_bytes(b"torn" * 8192)
        if kind != "auto-tls":
            away = Path(server[1]).rename(tmp_path / "away")
            assert "this private key is missing" in " ".join(requorum("plan", "-i", live.inventory, code=4).err.split())
            away.rename(server[1])
        requorum(*live.command("recover"), code=(0, 3))
        assert live.stored(live.first) == {"/kept": 2}
    finally:
        live.kill()


@pytest.mark.etcd
def test_a_member_whose_certificate_covers_only_a_lost_name_is_rebuilt(requorum, tmp_path, etcd_dir):
    live = secured.lay_out(tmp_path / "cluster", etcd_dir, 1)
    ca, (cert, key) = live.certificate("ca", signed=False)[0], live.certificate("server")
    live.tls = ("--insecure-skip-tls-verify", f"--cert={cert}", f"--key={key}")
    url, port = live.first.client_url, live.first.client_url.rpartition(":")[2]
    for setting, name in (("listen-client-urls", "localhost"), ("advertise-client-urls", "gone.invalid")):
        live.replace_in_config(live.first, f"{setting}: {url}", f"{setting}: https://{name}:{port}")
    live.set(live.first, client_transport_security=f"\n  cert-file: {cert}\n  key-file: {key}\n  trusted-ca-file: {ca}")
    try:
        live.start()
        live.ctl("put", "/kept", "v", user=None)
        live.kill()
        live.db.write_bytes(b"torn" * 8192)
        findings = requorum.json("survey", "-i", live.inventory)["verdict"]["findings"]
        assert [it["level"] for it in findings if it["code"] == "unresolved-name"] == ["warning"]
        requorum(*live.command("recover"), code=(0, 3))
        assert live.stored(live.first) == {"/kept": 2}
    finally:
        live.kill()
