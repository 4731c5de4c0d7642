"""Other interpreters on the hosts, and another system on the operator's machine."""

import shutil

import pytest

from lab import python38
from tests.cli.test_macos import LIKE_MACOS

from .world import fails_to_start

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]


def test_recovery_with_pypy_and_a_broken_python(world):
    fails_to_start(world, autostart=False)
    for name in ("node1", "node2"):
        shutil.copytree(python38.pypy().parents[1], world.lab.host(name).root / "opt/bin/pypy3", symlinks=True)
        world.lab.ssh(name, "ln -s pypy3/bin/pypy3 /opt/bin/python; rm /usr/bin/python3")
    world.lab.ssh("node3", "rm -r /usr/lib/python3.11/encodings")
    reasons = [host["why_bare"] for host in world.survey()["survey"]["hosts"]]
    assert reasons[:2] == ["its Python 3.9 is pypy, not CPython"] * 2
    assert "encodings" in reasons[2]
    world.whole(world.recover())


def test_an_operator_without_linux(up, monkeypatch, tmp_path, etcd_dir):
    world = up(no_python=("node1", "node2"))
    fails_to_start(world, autostart=False)
    long_directory = tmp_path / ("t" * 100)
    long_directory.mkdir()
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", LIKE_MACOS)
        patch.setenv("TMPDIR", str(long_directory))
        assert "needs Linux" in world.fails("usage", "survey", "--etcd-dir", etcd_dir, code=2).err
        report = world.recover()
        assert not list(world.state.glob("runs/*/copies"))
        yes = world.yes
        for words in (
            ["check"],
            ["check", "--ready"],
            ["status"],
            ["shutdown", *yes],
            ["startup", "--wake=true", *yes],
        ):
            world.requorum(*words, codes=(0, 3))
    world.whole(report)
