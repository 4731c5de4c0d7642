"""The fleet's HTML page shows hostile names as text, and loads nothing."""

import html
import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from lab.tools import chromium
from requorum.cli.fleet import page
from requorum.cli.terminal.text import printable

from .sample_reports import HOSTILE, hostile, report, row


@pytest.fixture
def site():
    """The URL of a loopback server with the probe and the hostile page, and the paths that were requested."""
    pages = {"/": Path(__file__).with_name("page_probe.html").read_text(), "/fleet.html": page.render(hostile())}
    requested = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requested.append(self.path)
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(pages.get(self.path, "").encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/", requested
        server.shutdown()


def test_hostile_text_adds_no_tag_or_attribute():
    def structure(fleet_report):
        return [re.sub(r'"[^"]*"', "", tag) for tag in re.findall(r"<[^>]*>", page.render(fleet_report))]

    plain = [row("a", "down", "a", text="a") for _ in HOSTILE]
    assert structure(hostile()) == structure(report(*plain, row("fine"), notes=("a",) * len(HOSTILE)))


@pytest.mark.root
@pytest.mark.slow
def test_chromium_shows_hostile_names_as_text_and_filters_by_state(site):
    url, requested = site
    found = json.loads(html.unescape(re.search(r"<pre>(.*)</pre>", chromium.dump_dom(url))[1]))
    assert found == {
        "title": f"Fleet {hostile().fleet}",
        "names": [*map(printable, HOSTILE), "fine"],
        "commands": [cluster.next_command for cluster in hostile().clusters[:-1]],
        "stale": True,
        "active": 0,
        "overflows": False,
        "filtered": ["fine"],
    }
    assert requested == ["/", "/fleet.html"]
