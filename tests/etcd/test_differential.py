"""The WAL interpreter and the decoder agree with real etcd on random requests."""

import pytest

from lab.tools import etcds
from tests.etcd import differential


def check(tmp_path, etcd_dir, count):
    tally = differential.run(tmp_path / "cluster", etcd_dir, count, seed=1)
    assert min(tally["uncertain"], tally["checkpoints"], tally["with_users"], tally["decoded"] - count // 2) > 0, tally


@pytest.mark.etcd
def test_a_sample_of_requests(tmp_path, etcd_dir):
    check(tmp_path, etcd_dir, 600)


@pytest.mark.versions
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_every_release(tmp_path, version):
    check(tmp_path, etcds.directory_for(version), 5000)
