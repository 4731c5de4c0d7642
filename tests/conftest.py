"""Fixtures for all tests: real etcd binaries, and the disks of a cluster that was killed under write load."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from lab.tools import etcds
from requorum.base.messages.hint import Hint
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway
from tests import unprivileged
from tests.fixtures import store
from tests.suites.plugin import default_etcd

_ANY_SPEED = settings(deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("fixed", _ANY_SPEED, derandomize=True)
settings.register_profile("fresh", _ANY_SPEED, derandomize=False)
settings.load_profile("fresh" if "REQUORUM_SEED" in os.environ else "fixed")

signal.signal(signal.SIGINT, signal.default_int_handler)
"""A suite started in the background inherits an ignored SIGINT, and would pass that on to its child processes."""
if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:  # under nohup; unlike SIG_IGN, a handler is not inherited
    signal.signal(signal.SIGHUP, lambda *_: None)
os.environ["PYTHONFAULTHANDLER"] = "1"
"""Make child interpreters print a traceback if they crash."""
for _name in [name for name in os.environ if name.startswith("AWS_")]:
    del os.environ[_name]
os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)
"""No test may find the developer's AWS account, or ask the instance metadata service for one."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option that sets how many random WALs are generated."""
    parser.addoption("--wal-histories", default="300", help="number of random WALs to read for each etcd minor version")


@pytest.fixture(scope="session", autouse=True)
def _private_state(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep tests out of the developer's state directory, which holds real backups and run records."""
    os.environ.pop("REQUORUM_STATE_DIR", None)
    os.environ["XDG_STATE_HOME"] = str(tmp_path_factory.mktemp("user-state"))


@pytest.fixture(scope="session", autouse=True)
def _hints_keep_their_commands() -> Iterator[None]:
    """Fail if requorum formats a Hint that has commands. This finds those that mypy sees as ``Any`` or ``object``."""

    def format_hint(hint: Hint, spec: str) -> str:
        if hint.commands and sys._getframe(1).f_globals["__name__"].startswith("requorum."):
            pytest.fail(f"formatting drops the commands of: {hint.text}")
        return format(hint.text, spec)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Hint, "__format__", format_hint)
        yield


@pytest.fixture(scope="session")
def binaries_dir(request: pytest.FixtureRequest) -> Path:
    """The directory with etcd, etcdctl and etcdutl, for tests that ask for no particular version."""
    return etcds.for_tests(default_etcd(request.session))


@pytest.fixture(scope="session")
def etcd_dir(binaries_dir: Path) -> Path:
    """``binaries_dir`` for a test that starts etcd. Using this fixture adds the ``etcd`` marker."""
    return binaries_dir


@pytest.fixture(scope="session")
def crashed(binaries_dir: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of a cluster that was killed under load, with ``m1/data`` to ``m3/data``. Do not modify it."""
    return store.obtain("crashed", tmp_path_factory.mktemp("crashed"), binaries_dir).root


@pytest.fixture
def disks(crashed: Path, tmp_path: Path) -> Path:
    """A copy of the crashed cluster that the test may modify."""
    copy = tmp_path / "disks"
    _copy(crashed, copy)
    return copy


@pytest.fixture(scope="session")
def run_alone(etcd_dir: Path) -> Callable[[Path, Path], AbstractContextManager[Gateway]]:
    """``run_alone(data_dir, scratch)`` runs etcd with force-new-cluster on a copy of a data dir."""

    @contextmanager
    def run(data_dir: Path, scratch: Path) -> Iterator[Gateway]:
        (member,) = cluster.write_configs(scratch, 1, etcd_dir, "alone")
        _copy(data_dir, member.data_dir)
        with member.config.open("a") as config:
            config.write("force-new-cluster: true\n")
        try:
            running = cluster.start([member], etcd_dir)
            gateway = Gateway(member.client_url)
            try:
                yield gateway
            finally:
                gateway.close()
                cluster.kill_at_once(running)
        finally:
            cluster.kill_processes_under(scratch)
            shutil.rmtree(scratch)

    return run


def _copy(source: Path, target: Path) -> None:
    """Make a sparse copy, because most of a 64 MB WAL segment is zeros."""
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True, timeout=60)


@pytest.fixture(scope="module", autouse=True)
def sudo_stand_in(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Put a ``sudo`` that grants nothing first on the PATH: the shell fallback calls it unless the tests run as root."""
    with pytest.MonkeyPatch.context() as patch:
        if not request.node.nodeid.startswith("tests/lab/"):
            directory = tmp_path_factory.mktemp("bin")
            unprivileged.write_sudo(directory)
            patch.setenv("PATH", str(directory), prepend=os.pathsep)
        yield
