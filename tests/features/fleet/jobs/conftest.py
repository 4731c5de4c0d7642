"""A real API server with RBAC and controllers, and a new namespace for each test."""

import pytest

from lab.servers import apiserver
from tests.features.fleet.jobs.management import Management


@pytest.fixture(scope="package")
def api_server(etcd_dir, tmp_path_factory):
    flags = {"authorization-mode": "RBAC"}
    with apiserver.running(tmp_path_factory.mktemp("api"), etcd_dir, flags=flags) as server, server.controllers():
        yield server


@pytest.fixture
def kube(api_server, tmp_path):
    management = Management(api_server, tmp_path)
    with management.api:
        yield management
