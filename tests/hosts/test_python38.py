"""The code that is sent to hosts runs on a real Python 3.8. Static checks miss methods and aliases that it lacks."""

import subprocess

import pytest

from lab.tools import python38
from requorum.hosts.connection import LocalConnection
from requorum.hosts.rpc import bundle
from requorum.survey.readers import data_dir, leftovers
from tests.etcd.test_restore_files import CLUSTER, tree
from tests.fixtures.restoring import restore_member
from tests.hosts.test_agent import Agent

pytestmark = pytest.mark.slow

IMPORT_ALL = """
import importlib, sys, zipfile
sys.path.insert(0, sys.argv[1])
import requorum.hosts.rpc.py38_compat
for name in zipfile.ZipFile(sys.argv[1]).namelist():
    if name.startswith("requorum/") and name.endswith(".py"):
        print(importlib.import_module(name[:-3].replace("/__init__", "").replace("/", ".")).__name__)
"""


def test_every_module_imports(tmp_path):
    (tmp_path / "bundle.zip").write_bytes(bundle.archive_bytes())
    argv = [python38.cpython(), "-I", "-c", IMPORT_ALL, tmp_path / "bundle.zip"]
    result = subprocess.run(argv, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stderr
    assert "requorum.survey.readers.live_keys" in result.stdout.split()


@pytest.mark.parametrize("read", [data_dir.read_member, leftovers.scan], ids=["data dir", "leftovers"])
def test_agent_returns_the_same_evidence_as_a_local_read(read, disks_with_a_copy, tmp_path):
    agent = Agent(tmp_path, python38.cpython())
    try:
        assert agent.hello["hello"][:2] == [3, 8]
        options = {"in_full": True} if read is data_dir.read_member else {}
        assert agent.call(read, *disks_with_a_copy, **options) == read(*disks_with_a_copy, **options)
    finally:
        agent.end()


def test_agent_restores_the_same_bytes(crashed, tmp_path):
    agent, db = Agent(tmp_path, python38.cpython()), crashed / "m1/data/member/snap/db"
    try:
        restore_member(agent, db, tmp_path / "remote", CLUSTER, "a", bump=5, checksum=False)
    finally:
        agent.end()
    restore_member(LocalConnection(), db, tmp_path / "local", CLUSTER, "a", bump=5, checksum=False)
    assert tree(tmp_path / "remote") == tree(tmp_path / "local")


@pytest.fixture
def disks_with_a_copy(disks):
    """The data dir and WAL dir of a member that has another member's data dir next to its own."""
    (disks / "m2/data").rename(disks / "m1/data.bak")
    return str(disks / "m1/data"), str(disks / "m1/data/member/wal")
