"""The pages that come from real runs say what a run says today."""

import pytest

from lab import etcds
from manual import demo, disasters, pages
from manual.terminal import stable_words

pytestmark = [pytest.mark.versions, pytest.mark.etcd, pytest.mark.slow]

DOCS = pages.ROOT / "docs"
BY_CHANCE = {
    "min",
    "own",
    "and",
    "more",
    "merged",
    "log",
    "bare",
    "from",
    "its",
    "first",
    "entry",
    "request",
    "requests",
}
"""How long a run took, and which source is best."""


@pytest.mark.parametrize("name", disasters.DISASTERS)
def test_a_disaster(name: str) -> None:
    """It ends with the same exit codes, no write is lost, and the same words are seen."""
    made = [*disasters.pages(name, etcds.directory_for(pages.ETCD_VERSION))]
    assert made
    for path, now in made:
        kept = (DOCS / path).read_text()
        assert disasters.prose(now) == disasters.prose(kept), f"./dev docs {name}"
        assert stable_words(now) ^ stable_words(kept) <= BY_CHANCE, f"./dev docs {name}\n{now}"


def test_the_recording() -> None:
    """The README's."""
    now, kept = map(
        demo.svg_text, (demo.record_svg(etcds.directory_for(pages.ETCD_VERSION)), (DOCS / "demo.svg").read_text())
    )
    assert stable_words(now) ^ stable_words(kept) <= BY_CHANCE, f"./dev docs demo\n{now}"
