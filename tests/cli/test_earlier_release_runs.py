"""Resume, roll back and clean up runs that an earlier release started (see tests/data/begun/README.md)."""

import fcntl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.tools import etcds
from requorum.features.rehearsal import cluster, wreck

from .process import Requorum

pytestmark = [pytest.mark.versions, pytest.mark.etcd]

ARCHIVES = Path(__file__).resolve().parents[1] / "data" / "begun"
ROOT, BINARIES_DIR, VERSION = "/tmp/begun-before", "/opt/etcd", etcds.STABLE
NAMES = ("m1", "m2", "m3")
YES = ("--yes", "--confirm", "begun-9c0606e4", "--take-over")


class ArchivedRun:
    """The files of a killed run, unpacked under ``root``.

    The ports are stored in the data, so a file lock allows only one test at a time.
    """

    def __init__(self, name: str, root: Path) -> None:
        self.turn = (ARCHIVES / "README.md").open()
        fcntl.flock(self.turn, fcntl.LOCK_EX)
        self.root = root / "begun"
        subprocess.run(["tar", "-C", root, "-xJf", ARCHIVES / f"{name}.tar.xz"], check=True, timeout=60)
        (root / "begun-before").rename(self.root)
        for path in self.root.rglob("*"):
            if path.is_file() and (path.suffix in (".json", ".jsonl") or "yaml" in path.name):
                text = (
                    path.read_text()
                    .replace(ROOT, str(self.root))
                    .replace(BINARIES_DIR, str(etcds.directory_for(VERSION)))
                )
                path.write_text(text)
        self.requorum = Requorum(self.root / "state")
        self.run = self.requorum.run_name()

    def data(self, name: str) -> Path:
        """Return a member's data dir."""
        return self.root / name / "data"

    def work(self, name: str) -> Path:
        """Return the run's work directory on a member."""
        return self.root / name / "data.requorum" / self.run

    def old(self) -> dict[str, wreck.Fingerprint]:
        """Return the fingerprint of each member's original data, whether or not it was set aside."""
        kept = {name: self.work(name) / "old" for name in NAMES}
        return {
            name: wreck.fingerprint(path if any(path.glob("*")) else self.data(name)) for name, path in kept.items()
        }

    def assert_healthy(self, requorum: Requorum) -> None:
        """Assert that ``check`` warns about nothing but the known faults of this etcd version."""
        report = requorum.json("check", "-i", self.root / "inventory.yaml", code=3)
        assert {finding["code"] for finding in report["findings"] if finding["level"] != "info"} == {"known-etcd-bugs"}

    def end(self) -> None:
        """Kill all processes that use these files, and release the file lock."""
        self.requorum.kill_all()
        cluster.kill_processes_under(self.root)
        self.turn.close()


@pytest.fixture
def old_run(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ArchivedRun]:
    """The archived run that the test's parameter selects."""
    archived = ArchivedRun(request.param, tmp_path)
    yield archived
    archived.end()


@pytest.mark.parametrize("old_run", ["midway"], indirect=True)
def test_old_run_is_resumed_and_cleaned_up(old_run: ArchivedRun) -> None:
    old_run.requorum("resume", old_run.run, *YES, code=0)
    old_run.assert_healthy(old_run.requorum)
    assert all((old_run.work(name) / "old" / "member").is_dir() for name in NAMES)
    old_run.requorum("cleanup", old_run.run, *YES[:3], code=0)
    assert not any(old_run.work(name).exists() for name in NAMES)


@pytest.mark.parametrize("old_run", ["midway", "rolling-back"], indirect=True)
def test_old_run_is_rolled_back_and_cleaned_up(old_run: ArchivedRun) -> None:
    """This works whether or not the earlier release had started the rollback."""
    before = old_run.old()
    old_run.requorum("rollback", old_run.run, *YES, "--discard-writes", 1_000_000, code=0)
    assert {name: wreck.fingerprint(old_run.data(name)) for name in NAMES} == before
    assert not any((old_run.root / name / "data.requorum" / "lock.json").exists() for name in NAMES)
    assert not any("fenced" in (old_run.root / name / "etcd.yaml").read_text() for name in NAMES)
    old_run.requorum("survey", "-i", old_run.root / "inventory.yaml", code=0)
    old_run.requorum("cleanup", old_run.run, *YES[:3], code=0)
    assert not any(old_run.work(name).exists() for name in NAMES)
    assert {name: wreck.fingerprint(old_run.data(name)) for name in NAMES} == before
