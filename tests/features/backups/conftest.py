"""Real servers for backup stores. Using one adds the ``root`` marker."""

import pytest

from lab.servers import minio as minio_module
from tests.features.backups import proxy as proxy_module
from tests.features.backups import sshd as sshd_module


@pytest.fixture(scope="session")
def minio_server(tmp_path_factory):
    with minio_module.running(tmp_path_factory.mktemp("minio")) as server:
        yield server


@pytest.fixture(scope="session")
def sshd_server():
    with sshd_module.running() as server:
        yield server


@pytest.fixture
def minio(minio_server, monkeypatch):
    """MinIO, with its endpoint and keys in the environment. ``minio.store()`` returns the settings of a new store."""
    for name, value in minio_server.env.items():
        monkeypatch.setenv(name, value)
    return minio_server


@pytest.fixture
def sshd(sshd_server, monkeypatch):
    """sshd, to which ``ssh`` now connects. ``sshd.store()`` returns the settings of a new store."""
    monkeypatch.setenv("PATH", sshd_server.env["PATH"])
    return sshd_server


@pytest.fixture
def proxy(minio):
    """A fault proxy in front of MinIO. Use ``minio.store(endpoint=proxy.endpoint)``, and set ``proxy.rule``."""
    with proxy_module.running(minio) as server:
        yield server
