"""Fitting the verdict on one screen never shortens a finding that points to more data."""

import pytest

from requorum.cli.render.finding_groups import shorten
from requorum.verdict.model import Finding


@pytest.mark.parametrize(
    ("code", "level", "kept"),
    [("leftover-wal", "warning", True), ("snapshot-ahead", "info", True), ("wal-damaged", "warning", False)],
)
def test_only_findings_that_point_to_more_data_keep_their_text(code, level, kept):
    finding = Finding(code=code, level=level, subject="m1", text="details " * 50)
    assert (shorten([finding]) == [finding]) == kept
