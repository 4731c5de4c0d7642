"""Kubeconfigs, and answers that a healthy API server does not give."""

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from requorum.errors import RequorumError, Unreachable, UsageError
from requorum.fleet.jobs.client import Api, Target


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.token = self.headers["Authorization"]
        status, body = self.server.answers.pop(0)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body.encode())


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
