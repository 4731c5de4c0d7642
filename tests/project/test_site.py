"""The manual's static site shows every page and can be searched, from a directory and without a network."""

import re
from urllib.parse import quote

import pytest

from lab.tools import chromium
from manual import site
from manual.pages import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    directory = tmp_path_factory.mktemp("site")
    site.build(directory)
    return directory


def results(built, query):
    page = chromium.dump_dom(f"{(built / 'search.html').as_uri()}?q={quote(query)}")
    return re.findall(r'<article><h3><a href="([^"]*)"', page), page


def test_every_page_keeps_its_code_blocks_and_tables(built):
    for source in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")):
        name = "index.html" if source.name == "README.md" else f"{source.stem}.html"
        text, html = source.read_text(), (built / source.relative_to(ROOT).with_name(name)).read_text()
        assert html.count("<pre") == len(re.findall(r"(?m)^ *```", text)) // 2, source
        assert html.count("<table") == len(re.findall(r"(?m)^ *\| ?---", text)), source


def test_nothing_is_loaded_from_a_network(built):
    for page in built.rglob("*.html"):
        assert not re.search(r'<(script|link|img)[^>]*="(https?:)?//', page.read_text()), page


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("max entry size limit exceeded", "docs/disasters/"),
        ("StatefulSet", "docs/howto/"),
        ("归档", "docs/howto/archive.zh"),
    ],
)
def test_search_finds_messages_and_words(built, query, expected):
    links, _ = results(built, query)
    assert any(link.startswith(expected) for link in links[:3])
    assert all((built / link.partition("#")[0]).exists() for link in links)


def test_search_shows_a_query_as_text(built):
    links, page = results(built, "<img id=injected>")
    assert (links, "<img id" in page) == ([], False)
    assert "Searching..." not in page
