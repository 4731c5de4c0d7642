"""Building a snapshot when the temporary etcd does not shut down cleanly."""

import shlex
from pathlib import Path

import pytest

from requorum.base.errors import RequorumError
from requorum.etcd import messages
from requorum.etcd.wal import writing
from requorum.hosts.etcd_programs import binaries
from requorum.runs.workbench import build
from tests.etcd.test_simulate import PUT, log, put

ENTRIES = 40


def binaries_with_unclean_shutdown(directory: Path, etcd_dir: Path, times: int) -> binaries.Binaries:
    """Return binaries whose etcd dies abruptly on SIGTERM in its first ``times`` runs, as a just-started etcd can."""
    directory.mkdir()
    for name in ("etcdctl", "etcdutl"):
        (directory / name).symlink_to(etcd_dir / name)
    real, started = shlex.quote(str(etcd_dir / "etcd")), shlex.quote(str(directory / "started"))
    (directory / "etcd").write_text(
        f'#!/bin/sh\n[ "$1" = --version ] && exec {real} "$@"\n'
        f'echo >> {started}\n[ $(wc -l < {started}) -gt {times} ] && exec {real} "$@"\n'
        f'{real} "$@" &\ntrap "kill -9 $!" TERM\nwait $!\n'
    )
    (directory / "etcd").chmod(0o755)
    return binaries.find([directory])


def recipe(directory: Path) -> build.Recipe:
    """Write a WAL with some puts, and return a recipe that replays it onto an empty db."""
    entries = log(*((PUT, put(b"k%d" % number)) for number in range(ENTRIES)), first=1)
    writing.write_wal(
        str(directory), member_id=1, cluster_id=1, marks=[], entries=entries, state=messages.HardState(2, 0, ENTRIES)
    )
    part = build.WalPart(wal_dir=str(directory), first=1, last=ENTRIES)
    return build.Recipe(db="", parts=(part,), revision=1 + ENTRIES, exact=True, saved_snapshot=False)


def test_build_restarts_etcd_after_an_unclean_shutdown(tmp_path: Path, etcd_dir: Path) -> None:
    etcd_binaries = binaries_with_unclean_shutdown(tmp_path / "tools", etcd_dir, 1)
    built = build.build(recipe(tmp_path / "wal"), tmp_path / "out.db", tmp_path / "bench", etcd_binaries)
    assert built.revision == 1 + ENTRIES
    assert (tmp_path / "tools" / "started").read_text() == "\n\n"


def test_build_fails_and_cleans_up_if_every_shutdown_is_unclean(tmp_path: Path, etcd_dir: Path) -> None:
    etcd_binaries = binaries_with_unclean_shutdown(tmp_path / "tools", etcd_dir, build.MAX_STARTS)
    with pytest.raises(RequorumError, match="did not shut down cleanly"):
        build.build(recipe(tmp_path / "wal"), tmp_path / "out.db", tmp_path / "bench", etcd_binaries)
    assert not (tmp_path / "out.db").exists()
    assert not (tmp_path / "bench").exists()
