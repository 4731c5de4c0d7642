"""Judge verdicts on simulated clusters against the writes that their clients were told had succeeded.

The default seeds are fixed. With ``REQUORUM_SEED=N`` the run starts at seed N and covers 12,000 clusters;
``REQUORUM_LIVES=COUNT`` sets another number. A failure names its seed, and ``REQUORUM_SEED=SEED REQUORUM_LIVES=1`` repeats it.
"""

import functools
import os
from collections import Counter
from dataclasses import replace

import pytest

from requorum.verdict import model
from requorum.verdict.decide import decide
from requorum.verdict.rules import RULES

from .lives.backups import generate_backed_up
from .lives.evidence import survey_of
from .lives.history import generate_cluster
from .lives.judge import false_claims
from .lives.scenarios import generate_scenario

FIXED_SEEDS = range(2000)
RARE_RULE_SEEDS = (2837, 4558)
FIRST = int(os.environ.get("REQUORUM_SEED") or 0)
COUNT = int(os.environ.get("REQUORUM_LIVES") or (12_000 if os.environ.get("REQUORUM_SEED") else len(FIXED_SEEDS)))
SEEDS = range(FIRST, FIRST + COUNT)
SHARES = 8
CROSS_CHECKS = {"start-cross-check-failed", "rebuild-cross-check-failed"}
"""The rules that match only if one of the two loss computations has a bug. Unit tests cover them directly."""
STORE_RULES = {"stored-backup-conflicts"}
"""The simulation has no stores. tests/features/backups covers these rules on real etcd."""
MOUNT_RULES = {"volume-not-mounted"}
"""The simulator has no hosts. tests/verdict/test_mount_findings.py reaches this rule."""
PAGE_RULES = {"db-not-salvaged", "salvage-incomplete", "live-db-damaged"}
"""The simulation has no pages. tests/features/salvage and tests/features/backups cover these rules on real etcd."""


def judge(life, name):
    """Return the code of the deciding rule, and every false claim in the verdict."""
    survey = survey_of(life)
    verdict = decide(survey)
    wrong = [*false_claims(life, survey, verdict), *([verdict.summary] if verdict.rule_code in CROSS_CHECKS else [])]
    return verdict.rule_code, [f"{name} ({', '.join(life.history)}): {claim}" for claim in wrong]


@functools.cache
def judge_seed(seed, generate=generate_scenario):
    try:
        return judge(generate(seed), f"seed {seed}")
    except Exception as err:
        err.add_note(f"seed {seed}")
        raise


@pytest.mark.slow
@pytest.mark.parametrize("share", range(min(SHARES, COUNT)))
def test_no_claim_is_false(share):
    """This covers the start, every source that the operator may choose, and the claims about running members."""
    wrong = [claim for seed in SEEDS[share::SHARES] for claim in judge_seed(seed)[1]]
    assert not wrong, "\n".join([f"REQUORUM_SEED={FIRST}", *wrong[:5]])


@pytest.mark.slow
@pytest.mark.parametrize("share", range(min(SHARES, COUNT)))
def test_backups_are_used_and_no_claim_about_them_is_false(share):
    seeds = SEEDS[: COUNT // 4 + 1][share::SHARES]
    wrong = [claim for seed in seeds for claim in judge_seed(seed, generate_backed_up)[1]]
    assert not wrong, "\n".join([f"REQUORUM_SEED={FIRST}", *wrong[:5]])


@pytest.mark.parametrize("seed", [593, 600, 619, 862, 867, 897, 919, 2574])
def test_regression_seeds_with_backups_have_no_false_claims(seed):
    assert judge_seed(seed, generate_backed_up)[1] == []


def without_replays(survey):
    return replace(survey, merged=())


def with_every_fit_proven(survey):
    return replace(survey, fits=tuple(replace(fit, kind="proven") for fit in survey.fits))


@pytest.mark.parametrize(("falsify", "claim"), [(without_replays, "recoverable"), (with_every_fit_proven, "mixes")])
def test_judge_detects_a_missing_or_wrong_replay(falsify, claim):
    def claims(life):
        survey = survey_of(life)
        return false_claims(life, survey, decide(falsify(survey)))

    assert any(claim in text for seed in FIXED_SEEDS for text in claims(generate_backed_up(seed)))


@pytest.mark.slow
def test_backups_do_not_disturb_a_plain_power_cut():
    """Only a backup with writes that a restore discarded may raise a question."""
    for seed in range(150):
        life = generate_backed_up(seed, plain=True)
        if all(entry.number in life.acknowledged for snapshot in life.snapshots for entry in snapshot.disk.data):
            verdict = decide(survey_of(life))
            assert (verdict.kind, verdict.basis.unproven) == (model.START_AS_IS, ""), f"seed {seed}"


@pytest.mark.slow
def test_every_rule_is_reached_and_the_loss_computations_agree():
    reached = Counter(judge_seed(seed)[0] for seed in (*FIXED_SEEDS, *RARE_RULE_SEEDS))
    reached.update(judge_seed(seed, generate_backed_up)[0] for seed in FIXED_SEEDS[:500])
    assert {
        rule.code for rule in RULES if not reached[rule.code]
    } == CROSS_CHECKS | STORE_RULES | PAGE_RULES | MOUNT_RULES


def test_two_leaders_in_one_term_are_reported_as_diverged():
    """A wiped member voted twice. Only the second loss computation used to count the first leader's write."""
    assert judge(generate_cluster(1294), "seed 1294") == ("timelines-diverge", [])


@pytest.mark.parametrize(
    "seed",
    [
        *(2946, 3330, 6252, 9069, 10940, 26278, 27742, 29245, 36590, 49185, 57642, 59202, 73444, 88264, 93764),
        *(110670, 111641, 116233, 138852, 139250, 140889, 150641),
    ],
)
def test_regression_seeds_have_no_false_claims(seed):
    assert judge_seed(seed)[1] == []


def test_judge_detects_an_understated_loss():
    """The verdict is computed without one of the disks."""
    detected = 0
    for seed in range(200):
        life = generate_cluster(seed)
        survey = survey_of(life)
        for missing in survey.members:
            others = tuple(member for member in survey.members if member is not missing)
            partial = replace(survey, members=others, merged=(), forks=(), compared=(), untied=())
            detected += any(false_claims(life, survey, decide(partial)))
    assert detected > 10


@pytest.mark.parametrize(
    ("rule", "hidden"),
    [
        ("snapshot-ahead-of-live", {"snapshots": (), "seen_revision": 0}),
        ("seen-revision-ahead-of-live", {"seen_revision": 0}),
        ("rebuild", {"snapshots": ()}),
        ("rebuild", {"seen_revision": 0}),
    ],
)
def test_judge_detects_ignored_evidence(rule, hidden):
    def caught(life):
        survey = survey_of(life)
        return any(false_claims(life, survey, decide(replace(survey, **hidden))))

    assert any(caught(generate_scenario(seed)) for seed in FIXED_SEEDS if judge_seed(seed)[0] == rule)


@pytest.mark.slow
def test_plain_power_cut_always_starts_as_is():
    clusters = {seed: life for seed in range(300) if not (life := generate_cluster(seed, plain=True)).learner}
    assert len(clusters) > 100
    for seed, life in clusters.items():
        assert decide(survey_of(life)).kind == model.START_AS_IS, f"seed {seed}"
