"""Damage each member of a cluster differently, then recover and audit the cluster with real etcd."""

import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from lab.tools import etcds
from requorum.features.rehearsal import damage
from tests.damage import cases

pytestmark = pytest.mark.etcd

EXAMPLES = 12
"""The number of examples per etcd version, for more than 60 in total."""
SINGLE_DAMAGE = st.sampled_from([*damage.ALL]).map(lambda name: (name,))
WAL_AND_DB_DAMAGE = st.tuples(st.sampled_from([*damage.WAL]), st.sampled_from([*damage.DB]))


@pytest.mark.versions
@pytest.mark.slow
@pytest.mark.parametrize("version", etcds.VERSIONS)
def test_random_damage_on_three_members(killed: Callable[[str, str], cases.Killed], version: str) -> None:
    """No write is lost if a majority of WALs are intact. Otherwise, the loss is within the reported bound."""
    cluster = killed(version, "three")

    @settings(max_examples=EXAMPLES, suppress_health_check=[*HealthCheck])
    @given(
        first=SINGLE_DAMAGE | WAL_AND_DB_DAMAGE,
        second=SINGLE_DAMAGE | WAL_AND_DB_DAMAGE,
        third=SINGLE_DAMAGE | WAL_AND_DB_DAMAGE,
        seed=st.integers(0, 1 << 16),
    )
    def check(first: tuple[str, ...], second: tuple[str, ...], third: tuple[str, ...], seed: int) -> None:
        with tempfile.TemporaryDirectory(prefix="requorum-damage-") as work:
            wanted = {"m1": first, "m2": second, "m3": third}
            try:
                result = cases.run_case(cluster, wanted, Random(seed), Path(work))
            except damage.NotApplicable:
                assume(False)
            assert not result.wrong, (wanted, seed)

    check()


@pytest.mark.slow
def test_majority_identifies_member_with_flipped_value(
    killed: Callable[[str, str], cases.Killed], tmp_path: Path
) -> None:
    result = cases.run_case(killed("", "three"), {"m2": ["value flipped"]}, Random(1), tmp_path)
    assert not result.wrong
    assert any((finding.code, finding.subject) == ("data-diverged", "m2") for finding in result.verdict.findings)


def test_wal_breaks_tie_between_two_dbs(killed: Callable[[str, str], cases.Killed], tmp_path: Path) -> None:
    """The db that matches its own WAL is the correct one."""
    wanted = {"m1": ["disk gone"], "m2": ["value flipped"]}
    result = cases.run_case(killed("", "three"), wanted, Random(1), tmp_path)
    assert not result.wrong
    assert result.verdict.kind == "rebuild"
    assert result.verdict.sources[0].member == "m3"


def test_tie_without_wals_is_undecided(killed: Callable[[str, str], cases.Killed], tmp_path: Path) -> None:
    wanted = {"m1": ["disk gone"], "m2": ["value flipped", "all WAL gone"], "m3": ["all WAL gone"]}
    result = cases.run_case(killed("", "three"), wanted, Random(1), tmp_path)
    assert not result.wrong
    assert result.verdict.kind == "undecided"
    assert result.verdict.tie
    assert result.verdict.differences
