"""Surveys, plans and journals that 0.1.0 and 0.2.0 saved without codes (tests/data/saved/README.md)."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.plans import effective_plan, gates
from requorum.plans.choices import Exclusions
from requorum.plans.model import Plan
from requorum.plans.recover import make_plan
from requorum.plans.regressions import find_regressions
from requorum.runs.state import journal
from requorum.runs.verify.prove import Proof
from requorum.survey.evidence import codec
from requorum.survey.evidence.model import Survey, Unknown
from requorum.verdict.decide import decide

SAVED = Path(__file__).parents[1] / "data" / "saved"
each_release = pytest.mark.parametrize("release", ["0.1.0", "0.2.0"])
PLAN_WARNINGS = {"0.1.0": [("member-off", "m3")], "0.2.0": [("member-dropped", "m3"), ("loss-unproven", "")]}


def current_plan(release):
    """Return the plan that this version makes from the survey of the saved plan's disks."""
    survey = surveys.load(SAVED / release / "survey.json")
    return make_plan(survey, decide(survey), run="r1", bin_dir="/opt/etcd", exclusions=Exclusions(powered_off=("m3",)))


def edited_plan(**fields):
    saved = json.loads((SAVED / "0.2.0" / "plan.json").read_text())
    return codec.decode(json.dumps(saved | fields).encode(), Plan)


def no_source_error(survey):
    with pytest.raises(RequorumError) as caught:
        gates.choose_source(survey, decide(survey), "")
    return caught.value.exit_code, caught.value.code


@each_release
def test_a_survey_gets_codes(release):
    survey = surveys.load(SAVED / release / "survey-damaged.json")
    m1, m2, _ = survey.members
    assert m1.log.refusal_codes == ("wal-damaged", "db-ahead-of-wal")
    assert (m2.db.code, m2.tail.code, m2.live.code) == ("invalid", "undetermined", "not-running")


@each_release
def test_comparisons_get_their_kind_and_bound(release):
    compared = surveys.load(SAVED / release / "survey.json").compared
    assert compared
    for comparison in compared:
        assert comparison.kind == ("records" if "records" in comparison.what else "revision")
        assert comparison.up_to == int(comparison.what.split()[-1]) > 0


@each_release
def test_wiped_disks_count_as_read(release):
    survey = surveys.load(SAVED / release / "survey-wiped.json")
    assert [member.db.code for member in survey.members] == ["absent", "empty", "absent"]
    assert no_source_error(survey) == (6, "no-source")


@pytest.mark.parametrize("text", ["something that no release wrote", "/srv/there is no/db is empty: Stale file handle"])
def test_an_unrecognized_unknown_counts_as_not_read(text):
    saved = json.loads((SAVED / "0.2.0" / "survey-wiped.json").read_text())["survey"]
    saved["members"][0]["db"] = {"unknown": text}
    assert no_source_error(codec.decode(json.dumps(saved).encode(), Survey)) == (4, "disks-not-read")


def test_a_saved_code_overrides_the_text():
    def code_of(saved):
        return codec.decode(json.dumps(saved).encode(), Unknown).code

    assert code_of({"unknown": "/d: No such file or directory", "code": "denied"}) == "denied"
    assert code_of({"unknown": "/d: No such file or directory", "code": "of-a-later-version"}) == "unspecified"


@each_release
def test_a_plan_gets_codes_once(release):
    plan = plans.load(SAVED / release / "plan.json")
    assert [reason.key for reason in plan.warning_reasons] == PLAN_WARNINGS[release]
    assert codec.decode(msgspec.json.encode(plan), Plan) == plan


@each_release
def test_approved_warnings_are_not_regressions(release):
    approved, current = plans.load(SAVED / release / "plan.json"), current_plan(release)
    assert set(PLAN_WARNINGS[release]) == {reason.key for reason in current.warning_reasons}
    assert find_regressions(approved, current) == ()


@each_release
def test_new_warning_is_a_regression(release):
    approved, current = plans.load(SAVED / release / "plan.json"), current_plan(release)
    new = Reason(code=current.warning_reasons[0].code, subject="m4", text="new")
    assert find_regressions(approved, add_warnings(current, new)) == ("new",)


def test_new_danger_is_a_regression():
    approved, current = plans.load(SAVED / "0.2.0" / "plan.json"), current_plan("0.2.0")
    (danger,) = current.danger_findings
    assert (danger.code, danger.name) == ("hazardous-setting", "unsafe-no-fsync")
    assert (
        len(find_regressions(approved, replace(current, danger_findings=(danger, replace(danger, subject="m2"))))) == 1
    )


def test_unrecognized_warning_is_kept_but_approves_nothing():
    approved, current = edited_plan(warnings=["m3 is elsewhere"], dangers=["m1: something"]), current_plan("0.2.0")
    assert len(find_regressions(approved, current)) == 2
    assert "m3 is elsewhere" in effective_plan.make_decision(approved, current).warnings


@pytest.mark.parametrize(("release", "of_proof"), [("0.1.0", ["member-not-serving"]), ("0.2.0", [])])
def test_a_journal_gets_codes(release, of_proof, tmp_path, monkeypatch):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path))
    run = plans.load(SAVED / release / "plan.json").run
    shutil.copytree(SAVED / release, tmp_path / "runs" / run)
    loaded = journal.load(run)
    assert loaded.state == journal.FINISHED
    assert [reason.key for reason in loaded.plan.warning_reasons] == PLAN_WARNINGS[release]
    assert find_regressions(loaded.agreed, loaded.plan) == ()
    assert [reason.code for reason in loaded.result("prove", "", Proof).warning_reasons] == of_proof
