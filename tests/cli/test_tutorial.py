"""The tutorial's commands work, and its page shows their current output."""

import pytest

from lab import etcds
from manual import disasters, pages, tutorial
from manual.terminal import wording

pytestmark = [pytest.mark.versions, pytest.mark.etcd, pytest.mark.slow]

TIMING_WORDS = {"min"}


def test_tutorial_matches_a_real_run() -> None:
    path, generated = tutorial.page(etcds.folder_of(pages.ETCD))
    committed = (pages.ROOT / "docs" / path).read_text()
    assert disasters.prose(generated) == disasters.prose(committed), "run ./dev docs tutorial"
    assert wording(generated) ^ wording(committed) <= TIMING_WORDS, f"run ./dev docs tutorial\n{generated}"
