"""Kubeconfigs, and answers that a healthy API server does not give."""

import json
import socket
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from lab.machines import certificates
from requorum.base.errors import RequorumError, Unreachable, UsageError
from requorum.features.fleet.jobs import client
from requorum.features.fleet.jobs.client import Api, Rejected, Target

HANG_UP = None


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.token = self.headers["Authorization"]
        self.server.connection = self.headers["Connection"]
        answer = self.server.answers.pop(0)
        if answer is HANG_UP:
            return
        status, body, *retry_after = answer() if callable(answer) else answer
        self.send_response(status)
        for seconds in retry_after:
            self.send_header("Retry-After", seconds)
        self.end_headers()
        self.wfile.write(body.encode())

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()


@pytest.fixture
def server(tmp_path, monkeypatch):
    """A server with canned ``answers``. Its kubeconfig is split over two files."""
    with HTTPServer(("127.0.0.1", 0), Handler) as running:
        config = {
            "clusters": [{"name": "a", "cluster": {"server": f"http://127.0.0.1:{running.server_port}"}}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
            "current-context": "a",
        }
        (tmp_path / "main").write_text(json.dumps(config))
        write_user(tmp_path, token="secret")
        monkeypatch.setenv("KUBECONFIG", f"{tmp_path}/main:{tmp_path}/missing:{tmp_path}/user")
        running.answers = [(200, "{}")]
        threading.Thread(target=running.serve_forever, args=(0.01,)).start()
        yield running
        running.shutdown()


def write_user(directory, **user):
    (directory / "user").write_text(json.dumps({"users": [{"name": "a", "user": user}], "current-context": "other"}))


def edit_cluster(directory, settings):
    config = json.loads((directory / "main").read_text())
    config["clusters"][0]["cluster"] |= settings
    (directory / "main").write_text(json.dumps(config))


def plugin(script):
    return {"apiVersion": "client.authentication.k8s.io/v1", "command": "sh", "args": ["-c", script]}


def get(patience=0):
    with Api(Target(), "a", patience=patience) as api:
        return api.get("Job", "a")


@pytest.mark.parametrize("user", [{"tokenFile": "token"}, {"exec": plugin("""echo '{"status": {"token": "t"}}'""")}])
def test_token_comes_from_a_relative_file_or_a_plugin(server, tmp_path, user):
    (tmp_path / "token").write_text("t\n")
    write_user(tmp_path, **user)
    assert (get(), server.token) == ({}, "Bearer t")


@pytest.mark.parametrize("script", ["exit 1", "echo text", "echo {}"])
def test_failing_plugin_is_an_error(server, tmp_path, script):
    write_user(tmp_path, exec=plugin(script))
    with pytest.raises(RequorumError, match="cannot get credentials"):
        get()


@pytest.mark.parametrize("text", ["", "[1]", "token: 'hunter2", "clusters: 1", "users: [{}]", "current-context: x"])
def test_bad_kubeconfig_is_a_usage_error(tmp_path, text):
    (tmp_path / "config").write_text(text)
    with pytest.raises(UsageError) as raised:
        Api(Target(tmp_path / "config"), "a")
    assert "hunter2" not in raised.value.message


@pytest.mark.parametrize("answer", [(503, "{}"), (200, "<html>"), (302, "")])
def test_outage_points_to_the_local_engine(server, answer):
    server.answers = [answer]
    with pytest.raises(Unreachable) as raised:
        get()
    assert "--engine local" in raised.value.hint


@pytest.mark.parametrize("outage", [(503, "{}"), HANG_UP])
def test_forbidden_request_is_repeated_only_after_an_outage(server, monkeypatch, outage):
    monkeypatch.setattr(client, "_STARTUP_SECONDS", 600)
    server.answers = [(403, "{}"), outage, (403, "{}"), (200, '{"a": 1}')]
    with Api(Target(), "a", patience=600) as api:
        with pytest.raises(Rejected):
            api.get("Job", "a")
        assert api.get("Job", "a") == {"a": 1}


def test_missing_permission_is_reported_when_the_server_has_had_time_to_start(server, monkeypatch):
    def late_refusal():
        time.sleep(0.5)
        return 403, "{}"

    monkeypatch.setattr(client, "_STARTUP_SECONDS", 0.5)
    server.answers = [(503, "{}"), late_refusal, (200, "{}")]
    with Api(Target(), "a", patience=0) as api:
        with pytest.raises(Unreachable):
            api.get("Job", "a")
        api.patience = 600
        with pytest.raises(Rejected) as raised:
            api.get("Job", "a")
    assert "administrator" in raised.value.hint


def test_starting_server_is_awaited_without_any_patience_for_an_outage(server):
    server.answers = [(503, "{}"), (403, "{}"), (200, '{"a": 1}')]
    with Api(Target(), "a", patience=0) as api:
        with pytest.raises(Unreachable):
            api.get("Job", "a")
        assert api.get("Job", "a") == {"a": 1}


@pytest.mark.parametrize(
    "answer",
    [
        (409, '{"message": "Operation cannot be fulfilled on resourcequotas \\"q\\": the object has been modified"}'),
        (403, '{"message": "roles is forbidden: status unknown for quota: q, resources: count/roles"}'),
    ],
)
def test_unsettled_quota_is_neither_a_taken_name_nor_a_missing_permission(server, monkeypatch, answer):
    server.answers = [answer, (201, '{"a": 1}'), answer]
    with Api(Target(), "a", patience=0) as api:
        assert api.create({"kind": "Role"}) == {"a": 1}
        monkeypatch.setattr(client, "_STARTUP_SECONDS", 0)
        with pytest.raises(Rejected) as raised:
            api.create({"kind": "Role"})
    assert raised.value.over_quota


def test_throttled_request_is_repeated(server):
    server.answers.insert(0, (429, "{}"))
    assert get(patience=60) == {}


def test_list_reads_every_page(server):
    server.answers = [(200, json.dumps({"metadata": {"continue": more}, "items": [{}]})) for more in ("next", "")]
    with Api(Target(), "a") as api:
        assert [*api.list("Job")] == [{}, {}]


@pytest.mark.parametrize("answer", [(410, "{}"), (200, '{"type": "ERROR"}\n')])
def test_expired_watch_asks_for_a_list(server, answer):
    server.answers = [answer]
    with Api(Target(), "a") as api:
        assert api.watch("Job", "", "1") is None


def test_relative_plugin_shows_its_prompt_and_runs_again_only_after_a_rejection(server, tmp_path, capfd):
    script = tmp_path / "login"
    script.write_text("""#!/bin/sh\necho "$KUBERNETES_EXEC_INFO" >&2; echo '{"status": {"token": "t"}}'""")
    script.chmod(0o700)
    write_user(tmp_path, exec=plugin("") | {"command": "./login", "provideClusterInfo": True})
    server.answers = [(status, "{}") for status in (200, 401, 200, 200)]
    with Api(Target(), "a") as api:
        assert [api.get("Job", "a") for _ in range(3)] == [{}] * 3
    assert capfd.readouterr().err.count('"server"') == 2


def test_plugin_supplies_a_client_certificate(server, tmp_path):
    certificates.generate(tmp_path / "pki", {"api": ()})
    cert, key = tmp_path / "pki/member-api.pem", tmp_path / "pki/member-api-key.pem"
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "pki/ca.pem")
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.load_cert_chain(cert, key)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    status = {"clientCertificateData": cert.read_text(), "clientKeyData": key.read_text()}
    (tmp_path / "answer").write_text(json.dumps({"status": status}))
    write_user(tmp_path, exec=plugin(f"cat {tmp_path}/answer"))
    edit_cluster(tmp_path, {"server": f"https://127.0.0.1:{server.server_port}", "certificate-authority": "pki/ca.pem"})
    assert (get(), server.token, server.connection) == ({}, None, "close")


def test_proxy_is_used_or_refused(server, tmp_path):
    proxy = f"127.0.0.1:{server.server_port}"
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        edit_cluster(
            tmp_path, {"server": f"http://127.0.0.1:{closed.getsockname()[1]}", "proxy-url": f"http://{proxy}"}
        )
        assert get() == {}
    edit_cluster(tmp_path, {"proxy-url": f"socks5://{proxy}"})
    with pytest.raises(UsageError, match="proxy-url"):
        get()


def test_malformed_token_is_not_quoted(server, tmp_path):
    write_user(tmp_path, token="hunter2\n")
    with pytest.raises(RequorumError) as raised:
        get()
    assert "hunter2" not in raised.value.message


def test_busy_server_is_asked_again_although_there_is_no_patience_for_an_outage(server):
    server.answers = [(429, "{}", "1"), (200, '{"a": 1}')]
    assert get() == {"a": 1}


def test_exceeded_quota_is_not_taken_for_a_missing_permission(server):
    server.answers = [(503, "{}"), (403, '{"message": "jobs.batch is forbidden: exceeded quota: jobs"}'), (200, "{}")]
    with pytest.raises(Rejected) as raised:
        get(patience=600)
    assert (raised.value.over_quota, "quota" in raised.value.hint) == (True, True)
