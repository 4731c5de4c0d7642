"""Record requorum's decisions on scripted, simulated and stored clusters, omitting all message text."""

import dataclasses
import itertools
import json
import os
import re

import msgspec

from requorum.base import errors
from requorum.base.errors import RequorumError
from requorum.features.power.plans import shutdown
from requorum.operations.health import check
from requorum.plans import effective_plan, replace
from requorum.plans.choices import NO_EXCLUSIONS, Exclusions
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import Situation
from requorum.plans.recover import make_plan
from requorum.plans.regressions import find_regressions
from requorum.survey.evidence.model import Comparison, LogEvidence, Unknown
from requorum.verdict.decide import decide
from tests.cli import in_process
from tests.helpers import scripts
from tests.helpers.verdict_examples import EXAMPLES
from tests.property.lives.evidence import survey_of
from tests.property.lives.history import generate_cluster

SEEDS = 150
ONE_STOPPED = """
m1 db 90 log 1-100 alive 100@100
m2 db 90 log 1-100 alive 100@100
m3 db 90 log 1-100
=> any verdict
"""
IDENTIFIERS = re.compile(
    r"(\w+_)?codes?|kind|id|rule|role|level|state|name|member|subject|first|unsurveyed|startable|source_on"
)
"""The JSON fields whose strings are compared. Other strings are only checked for being empty."""
VOLATILE = ("clock", "clock_ahead", "free", "free_inodes", "wal_free")


def without_prose(value, field=""):
    """Return a JSON value with each sentence replaced by a boolean that is true if it is not empty."""
    if isinstance(value, dict):
        return {name: without_prose(item, name) for name, item in value.items() if name not in VOLATILE}
    if IDENTIFIERS.fullmatch(field) and not (value and isinstance(value, list | tuple) and isinstance(value[0], dict)):
        return value
    if isinstance(value, list | tuple):
        return bool(value) if all(isinstance(item, str) for item in value) else [without_prose(item) for item in value]
    return bool(value) if isinstance(value, str) else value


def _decided(value):
    return without_prose(msgspec.to_builtins(value))


def _reworded(value):
    """Replace the sentences that the tests' own builders put into a survey."""
    if isinstance(value, Unknown):
        return dataclasses.replace(value, unknown="w" if value.unknown else "")
    if isinstance(value, Comparison):
        return dataclasses.replace(value, what="w")
    if isinstance(value, LogEvidence):
        return dataclasses.replace(value, refusals=("w",) * len(value.refusals))
    if isinstance(value, tuple):
        return tuple(map(_reworded, value))
    if dataclasses.is_dataclass(value):
        fields = {field.name: _reworded(getattr(value, field.name)) for field in dataclasses.fields(value)}
        return dataclasses.replace(value, **fields)
    return value


def _survey_decisions(survey, plans):
    """Return every decision about one survey, and append the plans that it allows to ``plans``."""
    verdict = decide(survey)

    def planned(make, *args, **options):
        try:
            plans.append(make(survey, verdict, *args, run="r1", bin_dir="/opt/etcd", **options))
        except RequorumError as err:
            return {"exit": err.exit_code, "code": err.code}
        return _decided(plans[-1])

    return {
        "verdict": _decided(verdict),
        "plan": planned(make_plan, exclusions=Exclusions(powered_off=verdict.unsurveyed)),
        "plan from the worst source": [
            planned(make_plan, exclusions=Exclusions(powered_off=verdict.unsurveyed), source_id=source.id)
            for source in verdict.sources[-1:]
        ],
        "replacement": [planned(replace.replace_plan, member.name) for member in survey.members[-1:]],
        "check": _decided(check.evaluate(survey, verdict, None, "")),
        "shutdown risks": _decided(tuple(shutdown.find_risks(survey, verdict, NO_EXCLUSIONS))),
        "next action": type(next_step.next_action(Situation(survey=survey, verdict=verdict))).__name__,
    }


def _command_decisions(cluster, *args):
    state = cluster / f"state-{os.getpid()}"
    state.mkdir(exist_ok=True)
    env = {"REQUORUM_STATE_DIR": str(state)}
    code, out, err = in_process.run([*map(str, args), "-o", "json", "--log-json"], env, state)
    assert code != errors.BUG, err
    events = [json.loads(line) for line in err.splitlines() if line.startswith("{")]
    codes = [event["code"] for event in events if event["event"] == "error"]
    return {"exit": code, "errors": codes, "answer": without_prose(json.loads(out or "{}"))}


def all_decisions(clusters, *, reworded):
    """Return the decisions by case, and one sentence as evidence of the wording in use."""
    surveys = {f"script {number}": scripts.parse(text).evidence for number, text in enumerate(EXAMPLES, 1)}
    surveys["one member is stopped"] = scripts.parse(ONE_STOPPED).evidence
    surveys |= {f"seed {seed}": survey_of(generate_cluster(seed)) for seed in range(SEEDS)}
    plans = []
    cases = {
        name: _survey_decisions(_reworded(survey) if reworded else survey, plans) for name, survey in surveys.items()
    }
    for number, (agreed, current) in enumerate(itertools.pairwise(plans)):
        cases[f"plans {number}"] = {
            "weaker": len(find_regressions(agreed, current)),
            "effective warnings": _decided(effective_plan.make_decision(agreed, current).warning_reasons),
        }
    for cluster in clusters:
        inventory = ("-i", cluster / "inventory.yaml")
        commands = [("survey", "--verify"), ("plan",)]
        if cluster.name == "nothing-left":
            commands += [("plan", "--snapshot", cluster / "inventory.yaml"), ("check",)]
        for args in commands:
            cases[f"{cluster.name}: {' '.join(map(str, args[:2]))}"] = _command_decisions(cluster, *args, *inventory)
    return {"sentence": plans[0].summary, "cases": cases}
