"""Test each kind of damage: check the verdict on stored disks, then recover and audit with each etcd release."""

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from lab.tools import etcds
from requorum.etcd.mvcc import dbfile
from requorum.etcd.raft import snapfile
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import damage
from requorum.survey.evidence.model import DbEvidence
from tests.damage import cases, offline
from tests.fixtures import store

START, REBUILD = "start as is", "rebuild"
START_OR_AHEAD = "start as is, unless the db is ahead"
"""A rebuild is expected only if the db had applied the truncated entries, because etcd would skip as many new ones."""
LOSES = "loses"
"""The recovery may lose the damaged writes, up to the reported bound."""

ROWS = {
    "none": (START, ""),
    "last WAL cut in a record": (REBUILD, LOSES),
    "last WAL cut between records": (REBUILD, LOSES),
    "last WAL halved": (REBUILD, LOSES),
    "last WAL flipped": (REBUILD, LOSES),
    "tail flipped": (REBUILD, LOSES),
    "length zeroed": (REBUILD, LOSES),
    "4 KiB of the log zeroed": (REBUILD, LOSES),
    "last sector zeroed": (START_OR_AHEAD, LOSES),
    "all WAL gone": (REBUILD, LOSES),
    "newest .snap gone": (START, ""),
    "newest .snap flipped": (START, ""),
    "all .snap gone": (START, ""),
    "db empty": (REBUILD, ""),
    "db gone": (REBUILD, ""),
    "db and all .snap gone": (REBUILD, ""),
    "leaf zeroed": (REBUILD, ""),
    "last leaf zeroed": (REBUILD, ""),
    "leaf misplaced": (REBUILD, ""),
    "leaf flags wrong": (REBUILD, ""),
    "leaf position wrong": (REBUILD, ""),
    "revision flipped": (REBUILD, ""),
    "record broken": (REBUILD, ""),
    "root zeroed": (REBUILD, ""),
    "key root zeroed": (REBUILD, ""),
    "newest meta flipped": (REBUILD, ""),
    "both metas flipped": (REBUILD, ""),
    "db cut": (REBUILD, ""),
}
"""The expected results for a member whose single WAL file starts at the first entry."""
LONG_WAL_ROWS = {
    "oldest WAL gone": (START, ""),
    "middle WAL gone": (REBUILD, ""),
    "last WAL gone": (REBUILD, LOSES),
    "middle WAL cut": (REBUILD, ""),
    "middle WAL flipped": (REBUILD, ""),
    "all .snap and oldest WAL gone": (REBUILD, ""),
    "db cut": (REBUILD, ""),
}
"""The expected results for a member with several WAL files.

The newest .snap is in the range of the last file, but etcd also rejects damage in older files.
"""
NEEDS_COMPARISON = {"value flipped"}
"""Damage that can be detected only by comparing members."""


def test_matrix_covers_every_kind_of_damage() -> None:
    assert {*ROWS, *LONG_WAL_ROWS, *NEEDS_COMPARISON, "disk gone"} == {*damage.ALL}


@pytest.mark.parametrize("minor", store.VERSIONS)
@pytest.mark.parametrize("row", ROWS)
def test_verdict_on_one_member(stored, minor: str, row: str, tmp_path: Path) -> None:
    """A damaged single-member cluster gets the expected verdict and an accurate loss bound."""
    _assert_expected(
        offline.run_case(stored(minor, "one"), {"m1": [row]}, Random(store.SEED or 1), tmp_path), minor, *ROWS[row]
    )


@pytest.mark.slow
@pytest.mark.parametrize("minor", store.VERSIONS)
@pytest.mark.parametrize("row", LONG_WAL_ROWS)
def test_verdict_on_several_wal_files(stored, minor: str, row: str, tmp_path: Path) -> None:
    """The member has three WAL files, two of them full."""
    _assert_expected(
        offline.run_case(stored(minor, "long"), {"m1": [row]}, Random(store.SEED or 1), tmp_path),
        minor,
        *LONG_WAL_ROWS[row],
    )


@pytest.mark.parametrize("minor", store.VERSIONS)
@pytest.mark.parametrize(
    "row", [*NEEDS_COMPARISON, "disk gone", *(pytest.param(row, marks=pytest.mark.slow) for row in ROWS)]
)
def test_verdict_on_one_member_of_three(stored, minor: str, row: str, tmp_path: Path) -> None:
    """The two intact members hold every acknowledged write, so the verdict loses none."""
    result = offline.run_case(stored(minor, "three"), {"m2": [row]}, Random(store.SEED or 1), tmp_path)
    assert not result.wrong
    assert result.verdict.kind in (START, REBUILD)
    assert not result.lost
    if row in NEEDS_COMPARISON:
        assert ("data-diverged", "m2") in {(finding.code, finding.subject) for finding in result.verdict.findings}


@pytest.mark.etcd
@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
@pytest.mark.parametrize("row", ROWS)
def test_recovery_of_one_member(
    killed: Callable[[str, str], cases.Killed], version: str, row: str, tmp_path: Path
) -> None:
    _assert_expected(cases.run_case(killed(version, "one"), {"m1": [row]}, Random(1), tmp_path), version, *ROWS[row])


@pytest.mark.etcd
@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_recovery_with_several_wal_files(
    killed: Callable[[str, str], cases.Killed], version: str, tmp_path: Path, subtests: pytest.Subtests
) -> None:
    """The rows are subtests that share one cluster, because such a WAL takes a long time to write."""
    long = killed(version, "long")
    for number, (row, expected) in enumerate(LONG_WAL_ROWS.items()):
        with subtests.test(row):
            (work := tmp_path / str(number)).mkdir()
            _assert_expected(cases.run_case(long, {"m1": [row]}, Random(1), work), version, *expected)
    _assert_snap_lists_members(long.members[0].data_dir)


def _assert_snap_lists_members(data_dir: Path) -> None:
    """Assert that the newest .snap lists the members, which matters if every db is torn and the early WAL is gone."""
    newest = snapfile.read_snaps(str(data_dir / "member/snap"))[0][0]
    assert newest.index >= waldir.segments_of(str(data_dir / "member/wal"))[-1].first_index
    facts = dbfile.read_facts(str(data_dir / "member/snap/db"))
    assert [(member.id, member.name, member.peer_urls) for member in newest.members] == [
        (member.id, member.name, member.peer_urls) for member in facts.members
    ]


def _assert_expected(result: cases.CaseResult, version: str, kind: str, loses: str) -> None:
    assert not result.wrong
    (member,) = result.survey.members
    if kind == START_OR_AHEAD:
        kind = REBUILD if "db-ahead-of-wal" in member.log.refusal_codes else START
    if (
        version == "3.5.1"
        and isinstance(member.db, DbEvidence)
        and member.db.applied_index != member.db.consistent_index
    ):
        kind = REBUILD  # a killed 3.5.0 to 3.5.2 sometimes leaves an index ahead of the data (etcd#13766)
    assert result.verdict.kind == kind, (result.verdict.summary, *result.verdict.proof)
    if not loses:
        assert not result.lost
