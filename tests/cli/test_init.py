"""``requorum init`` writes an inventory that works."""

import pytest

from .test_restore import serving

pytestmark = pytest.mark.etcd

__all__ = ["serving"]


def test_plain_processes_are_kept_with_their_binaries(requorum, serving, tmp_path):
    live, saved = serving(3), tmp_path / "saved.yaml"
    assert "3 hosts" in requorum("init", "-i", live.inventory, "--save", saved, code=0).out
    assert "tools: " in saved.read_text()
    assert requorum.json("survey", "-i", saved)["verdict"]["kind"] == "healthy"

    live.members[2].config.unlink()
    assert "omitted m3" in requorum("init", "-i", live.inventory, "--save", tmp_path / "two.yaml", code=3).out
