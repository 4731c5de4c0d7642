"""A survey saved on one machine can be evaluated on another."""

import json
from pathlib import Path

import pytest

from .clusters import Cluster
from .process import Requorum


def test_a_saved_survey_gives_the_same_verdict(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    original = requorum("survey", "--verify", one.data, "-o", "json", code=0).out
    saved = tmp_path / "survey.json"
    saved.write_text(original)
    reloaded = requorum("survey", "--from", saved, "-o", "json", code=0).out
    assert json.loads(reloaded) == json.loads(original)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{",
        "[]",
        "1",
        '{"survey": 3}',
        '{"schema": "requorum/Survey/v1"}',
        pytest.param("[" * 5000 + "]" * 5000, id="deep"),
    ],
)
def test_invalid_saved_survey_is_a_usage_error(requorum: Requorum, tmp_path: Path, text: str) -> None:
    saved = tmp_path / "survey.json"
    saved.write_text(text)
    assert ("limit of 100" if len(text) > 100 else "not a") in requorum("survey", "--from", saved, code=2).err.lower()
