"""Each loss rule corrects a candidate's loss as its row in the manual says, and never strengthens a claim."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from requorum.survey.evidence.bases import list_bases
from requorum.verdict.codes import Reason
from requorum.verdict.model import Loss
from requorum.verdict.recovery import candidates, loss_rules
from requorum.verdict.recovery.candidates import FALLBACK_BUMP, to_source
from requorum.verdict.recovery.loss_rules import LossFacts
from tests.helpers.evidence import sound

ROOT = Path(__file__).parents[2]
DOUBT = Reason("snapshot-ahead", "there is other evidence")
UNKNOWN = -1


def candidate(number=1, *, at=90, lost=2, unproven=""):
    """Return the candidate for a db at revision ``at``."""
    (base,) = list_bases([sound(number, at=at)])
    count = Loss(at_most=lost, exact=True, why=(), unproven=unproven)
    return replace(candidates.bare(base, f"m{number}", count, at), entries_after=10)


OWN, UNPROVEN, OUTSIDE = candidate(), candidate(unproven="too few WALs"), frozenset({"m1"})
LOSSY = replace(OWN, base=replace(OWN.base, db=replace(OWN.base.db, lacks_records=True)))
SERVED = LossFacts(revision_ahead=DOUBT, served_revision=95, shortfall=20, lacking=30)
AHEAD = LossFacts(snapshot_ahead=DOUBT, disk_revision=80, top_revision=97, lacking=17, leftover_writes=5)
CASES = [
    ("revision_ahead", OWN, SERVED, 2 + 30),
    ("revision_ahead", OWN, replace(SERVED, outside=OUTSIDE), 2 + 5),
    ("revision_ahead", OWN, replace(SERVED, outside=OUTSIDE, served_revision=90), None),
    ("snapshot_ahead", OWN, AHEAD, 2 + 12),
    ("snapshot_ahead", OWN, replace(AHEAD, outside=OUTSIDE), 2 + 7),
    ("snapshot_ahead", OWN, replace(AHEAD, outside=OUTSIDE, disk_revision=90), 2 + 17),
    ("snapshot_ahead", OWN, replace(AHEAD, outside=OUTSIDE, top_revision=90), None),
    ("snapshot_unconfirmed", OWN, LossFacts(snapshot_unconfirmed=DOUBT, unconfirmed=4), 2 + 4),
    ("ahead_of_repair", OWN, LossFacts(ahead_of_repair=DOUBT, repair_revision=93), 2 + 3),
    ("other_incarnation", UNPROVEN, LossFacts(other_incarnations={"m2": "another term"}), UNKNOWN),
    ("other_incarnation", OWN, LossFacts(other_incarnations={"m2": "another term"}), None),
    ("no_bound", OWN, LossFacts(no_bound=DOUBT), UNKNOWN),
    ("missed_backup", OWN, LossFacts(missed_backup=DOUBT), UNKNOWN),
    ("salvaged_with_losses", LOSSY, LossFacts(), UNKNOWN),
    ("salvaged_with_losses", OWN, LossFacts(), None),
    ("ambiguous", OWN, LossFacts(ambiguous=DOUBT), UNKNOWN),
    ("salvage_ahead", UNPROVEN, LossFacts(salvages=[candidate(2, at=93)]), UNKNOWN),
    ("salvage_ahead", UNPROVEN, LossFacts(salvages=[candidate(2, at=92)]), None),
    ("dropped_by_restore", OWN, LossFacts(disk_revision=92, dropped_revision=97), 2 + 5),
    ("dropped_by_restore", OWN, LossFacts(disk_revision=80, dropped_revision=90), None),
    ("stray_wal", OWN, LossFacts(stray_wal=DOUBT), UNKNOWN),
    ("empty_disks", OWN, LossFacts(wiped=DOUBT), UNKNOWN),
    ("empty_disks", candidate(at=1, lost=0, unproven="too few WALs"), LossFacts(), UNKNOWN),
    ("empty_disks", candidate(at=1, lost=0), LossFacts(), None),
    ("cross_check_disagrees", OWN, LossFacts(disagreement=DOUBT, missed_writes=6), 2 + 6),
    ("cross_check_disagrees", OWN, LossFacts(disagreement=DOUBT), 2),
    ("only_set_aside", OWN, LossFacts(only_set_aside=DOUBT), UNKNOWN),
]
RULES = [
    name
    for name, value in vars(loss_rules).items()
    if "Adjustment" in str(getattr(value, "__annotations__", {}).get("return"))
]


@pytest.mark.parametrize(("rule", "before", "facts", "lost"), CASES)
def test_rule_corrects_the_loss(rule, before, facts, lost):
    """``lost`` is None if the rule does not apply."""
    (after,) = loss_rules.adjust([before], [getattr(loss_rules, rule)], facts)
    source = to_source(after)
    if lost is None:
        assert after == before
    else:
        assert (source.loss.at_most, bool(source.loss.unproven), source.bump) == (lost, True, FALLBACK_BUMP)


def test_no_rule_applies_without_evidence():
    assert loss_rules.adjust([OWN], [getattr(loss_rules, rule) for rule in RULES], LossFacts()) == [OWN]


def test_every_rule_has_a_test_and_a_row_in_the_manual():
    table = (ROOT / "docs/design/loss.md").read_text().partition("## From a count to a source")[2].partition("\n## ")[0]
    assert re.findall(r"(?m)^\| `(\w+)`", table) == RULES == [*dict.fromkeys(case[0] for case in CASES)]


def test_bump_covers_the_entries_and_any_earlier_bump():
    assert to_source(candidate(lost=0)).bump == 0
    assert to_source(OWN).bump == 1_000_000
    assert to_source(replace(OWN, entries_after=5_000_000)).bump == 6_000_000
    assert to_source(replace(OWN, entries_after=None, reached=90 + FALLBACK_BUMP)).bump == 2 * FALLBACK_BUMP


def test_sources_are_constructed_in_one_place():
    builders = [path.name for path in (ROOT / "src").rglob("*.py") if re.search(r"(?<!\w)Source\(", path.read_text())]
    assert builders == ["candidates.py"]
