"""etcd's versions: one table for all that asks."""

from dataclasses import replace

import pytest

from requorum.etcd.versions import KNOWN_BUGS, can_bump, fixed_in, known_bugs, minor_bugs, serious_bugs
from requorum.proof import check
from requorum.verdict.decide import decide

from .evidence import alive, sound, survey


@pytest.mark.parametrize(
    ("version", "bad", "newer"),
    [
        ("3.5.1", ("etcd#13766", "etcd#14370", "etcd#14730", "etcd#17780", "etcd#19563"), "3.5.35"),
        ("3.5.5", ("etcd#14730", "with authentication enabled", "etcd#17780", "etcd#18799", "etcd#19563"), "3.5.35"),
        ("3.4.19", ("etcd#14370", "etcd#17780"), "3.4.38"),
        ("3.4.21", ("with authentication enabled", "etcd#17780"), "3.4.38"),
        ("3.6.4", ("receives a snapshot",), "3.6.15"),
    ],
)
def test_known_faults(version: str, bad: tuple[str, ...], newer: str) -> None:
    """Each by what is wrong with it, and where to go."""
    told = serious_bugs(version)
    assert all(any(what in sentence for sentence in told) for what in bad)
    assert len(told) == len(bad) + ("receives a snapshot" not in bad)  # that one goes far up in every line
    assert fixed_in(version) == newer
    assert serious_bugs(newer) == ()


def test_versions_without_a_known_fault() -> None:
    """The newest ones, and what is no version."""
    assert serious_bugs("3.5.30") == serious_bugs("3.6.16") == known_bugs("3.7.3") == known_bugs("?") == ()
    assert fixed_in("3.7.3") == ""
    assert all(first[:2] == last[:2] and first <= last for fault in KNOWN_BUGS for first, last in fault.versions)


def test_which_can_raise_the_revision() -> None:
    """3.4.27, 3.5.10, and every later minor version."""
    able = {"3.4.26": False, "3.4.27": True, "3.5.9": False, "3.5.10": True, "3.6.0": True, "3.7.3": True, "": False}
    assert {version: can_bump(version) for version in able} == able


def test_a_check_tells_of_each_version_once() -> None:
    """Of the one that all have by the verdict, of a member that has another by its name."""
    other = replace(sound(2), live=replace(alive(2), version="3.5.5"))
    seen = replace(survey(replace(sound(1), live=replace(alive(1), version="3.5.1")), other), etcd_version="3.5.1")
    told = [one for one in check.evaluate(seen, decide(seen), None, "").findings if one.code == "known-etcd-bugs"]
    assert [finding.subject for finding in told] == ["cluster", "m2"]
    assert "3.5.35" in told[1].text


@pytest.mark.parametrize(
    ("number", "affected", "fixed"),
    [
        ("18799", "3.5.16", "3.5.17"),
        ("20797", "3.5.23", "3.5.24"),
        ("22472", "3.5.34", "3.5.35"),
        ("22472", "3.6.14", "3.6.15"),
        ("22472", "3.7.1", "3.7.2"),
        ("21432", "3.6.18", "3.7.0"),
    ],
)
def test_the_release_that_fixes_a_fault(number, affected, fixed):
    assert [number in "".join(known_bugs(version)) for version in (affected, fixed)] == [True, False]


def test_lesser_faults_are_notes_that_name_a_real_release():
    assert [fixed for _, fixed in minor_bugs("3.4.45")] == ["3.5.35", "3.7.0"]
    assert fixed_in("3.4.45") == fixed_in("3.5.35") == ""
    seen = replace(survey(sound(1)), etcd_version="3.6.5")
    findings = check.evaluate(seen, decide(seen), None, "").findings
    assert [finding.level for finding in findings if finding.code == "lesser-etcd-bug"] == ["info"] * 2
