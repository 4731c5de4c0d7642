"""Tests for the table of known bugs and features by etcd version."""

from dataclasses import replace

import pytest

from requorum.etcd.versions import KNOWN_BUGS, can_bump, fixed_in, minor_bugs, serious_bugs
from requorum.operations.health import check
from requorum.verdict.decide import decide
from tests.helpers.evidence import alive, sound, survey


def known_bugs(version):
    return (*serious_bugs(version), *(description for description, _ in minor_bugs(version)))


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
def test_serious_bugs_and_the_fixed_release_are_listed(version: str, bad: tuple[str, ...], newer: str) -> None:
    bugs = serious_bugs(version)
    assert all(any(phrase in sentence for sentence in bugs) for phrase in bad)
    # the defragmentation bug affects all of these versions
    assert len(bugs) == len(bad) + ("receives a snapshot" not in bad)
    assert fixed_in(version) == newer
    assert serious_bugs(newer) == ()


def test_recent_and_invalid_versions_have_no_serious_bugs() -> None:
    assert serious_bugs("3.5.30") == serious_bugs("3.6.16") == known_bugs("3.7.3") == known_bugs("?") == ()
    assert fixed_in("3.7.3") == ""
    assert all(first[:2] == last[:2] and first <= last for bug in KNOWN_BUGS for first, last in bug.versions)


def test_revision_bump_requires_3_4_27_or_3_5_10() -> None:
    expected = {
        "3.4.26": False,
        "3.4.27": True,
        "3.5.9": False,
        "3.5.10": True,
        "3.6.0": True,
        "3.7.3": True,
        "": False,
    }
    assert {version: can_bump(version) for version in expected} == expected


def test_check_reports_each_affected_version_once() -> None:
    other = replace(sound(2), live=replace(alive(2), version="3.5.5"))
    surveyed = replace(survey(replace(sound(1), live=replace(alive(1), version="3.5.1")), other), etcd_version="3.5.1")
    bugs = [
        finding
        for finding in check.evaluate(surveyed, decide(surveyed), None, "").findings
        if finding.code == "known-etcd-bugs"
    ]
    assert [finding.subject for finding in bugs] == ["cluster", "m2"]
    assert "3.5.35" in bugs[1].text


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
def test_bug_is_not_listed_for_the_release_that_fixes_it(number, affected, fixed):
    assert [number in "".join(known_bugs(version)) for version in (affected, fixed)] == [True, False]


def test_minor_bugs_are_informational_and_name_a_real_release():
    assert [fixed for _, fixed in minor_bugs("3.4.45")] == ["3.5.35", "3.7.0"]
    assert fixed_in("3.4.45") == fixed_in("3.5.35") == ""
    surveyed = replace(survey(sound(1)), etcd_version="3.6.5")
    findings = check.evaluate(surveyed, decide(surveyed), None, "").findings
    assert [finding.level for finding in findings if finding.code == "lesser-etcd-bug"] == ["info"] * 2
