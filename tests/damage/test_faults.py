"""One more thing fails in the middle of a recovery: a few drawn cases of ``./dev campaign --faults``."""

from pathlib import Path

import pytest

from lab import etcds
from tests.damage import cases, faults, scene

pytestmark = [pytest.mark.versions, pytest.mark.root, pytest.mark.etcd, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> cases.Killed:
    """A cluster of three, to be copied only."""
    return faults.cluster_of("1", tmp_path_factory.mktemp("faults") / "killed", (etcds.STABLE,))


@pytest.mark.slow
@pytest.mark.parametrize("fault", scene.FAULTS)
def test_a_way_out_is_told(fault: str, killed: cases.Killed, tmp_path: Path) -> None:
    """Whoever types only what the messages say ends with a cluster that serves every write, or with everything as it was; no
    exit code is false."""
    report = faults.run_case(killed, "1", tmp_path / "case", (fault,))
    assert report.cases == 1
    assert not report.found, "\n".join(report.found)
