"""Run one case of ``./dev campaign --archive --histories``."""

import pytest

from lab import etcds
from tests.damage.histories import cases

pytestmark = [pytest.mark.slow, pytest.mark.versions, pytest.mark.etcd]


def test_every_shipped_write_survives_two_disasters(tmp_path):
    report, text = cases.run_case(15, tmp_path, (etcds.STABLE,))
    assert not report.failed, text
    assert report.disasters == 2
