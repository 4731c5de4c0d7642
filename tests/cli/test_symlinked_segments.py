"""Symlinked WAL segments are read on a host that has no Python."""

import pytest

from requorum.hosts.shell.connection import Shell
from requorum.survey.evidence.model import LogEvidence, Unknown
from requorum.survey.member import shell_fallback
from tests.hosts.test_hosts import open_local_session

from .clusters import Cluster


@pytest.mark.etcd
def test_symlinked_segment_is_read_and_a_broken_link_is_reported(one: Cluster) -> None:
    def read_wal() -> LogEvidence | Unknown:
        return shell_fallback.read_member(Shell("here", open_local_session), str(one.data), "", in_full=False)[1]

    before = read_wal()
    assert isinstance(before, LogEvidence)
    segment = max(one.data.glob("member/wal/*.wal"))
    segment.symlink_to(segment.rename(one.root / "moved"))
    assert read_wal() == before
    (one.root / "moved").unlink()
    broken = read_wal()
    assert isinstance(broken, Unknown)
    assert broken.code == "io-error"
