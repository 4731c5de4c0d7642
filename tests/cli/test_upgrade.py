"""Recovery during an upgrade, when the binaries are one minor version ahead of the data."""

from pathlib import Path

import pytest

from lab.tools import etcds
from requorum.features.rehearsal.gateway import Gateway

from . import clusters
from .clusters import Cluster
from .process import Requorum, warning_codes

pytestmark = [pytest.mark.versions, pytest.mark.etcd, pytest.mark.timeout(600)]


@pytest.fixture(scope="session")
def next_etcd_dir() -> Path:
    """The binaries of the next minor version."""
    return etcds.directory_for("3.6.16")


def test_intact_disks_start_as_is_with_an_upgrade_warning(
    requorum: Requorum, three: Cluster, next_etcd_dir: Path
) -> None:
    words = ("-i", three.inventory, "--etcd-dir", next_etcd_dir)
    assert "minor-upgrade" in warning_codes(requorum.json("recover", *words, *three.yes, code=3))
    gateway = Gateway(three.first.client_url)
    try:
        assert gateway.revision() > 300
    finally:
        gateway.close()


def test_rebuild_needs_the_minor_version_that_wrote_the_data(
    requorum: Requorum, three: Cluster, next_etcd_dir: Path, etcd_dir: Path
) -> None:
    for member in three.members:
        clusters.corrupt_wal(member)
    before = three.disks()
    ended = requorum.fails(
        "version-mismatch", "recover", "-i", three.inventory, "--etcd-dir", next_etcd_dir, *three.yes
    )
    assert "m1 3.6.16" in ended.err
    assert "etcd and etcdctl 3.5 for m1, m2, m3 with `--etcd-dir DIR`" in ended.hint
    assert three.disks() == before
    requorum("plan", "-i", three.inventory, "--etcd-dir", etcd_dir, code=0)
    out = three.root / "out.db"
    ended = requorum(
        "rebuild", *(member.data_dir for member in three.members), "-o", out, "--etcd-dir", next_etcd_dir, code=4
    )
    assert "etcdctl 3.5" in ended.hint
    assert not out.exists()
