"""A lock does not imply a fence."""

import pytest

from .clusters import Cluster
from .process import Requorum


@pytest.mark.etcd
def test_locked_member_is_not_reported_as_fenced(requorum: Requorum, one: Cluster) -> None:
    """A run that is killed before its fence step leaves only a lock."""
    requorum.killed_at("done", "lock", 1, "recover", "-i", one.inventory, *one.yes)
    (row,) = requorum.json("fence", "-i", one.inventory, code=1)["hosts"]
    assert not row["ok"]
    assert "locked" in row["what"]
    assert "fenced" not in row["what"]
