"""Strings survive being written as YAML, whichever version of YAML reads them."""

import random

import pytest
import yaml
from ruamel.yaml import YAML

from requorum.base.serialization import yaml_writer
from requorum.deployments.goyaml import document

PIECES = [
    *"019.:_-+eExXob#&*!|>'\"%@`[]{},?~=<yYnN \t\n\u00e4\u0085\u2028\x1b",
    "no",
    "null",
    "true",
    "inf",
    "2026-01-02",
]
WRITERS = [yaml_writer.config, lambda data: yaml_writer.report(data, allow_unicode=True)]


@pytest.mark.parametrize("write", WRITERS, ids=["config", "report"])
def test_strings_read_back_unchanged(write):
    rng = random.Random(1)
    texts = ["".join(rng.choices(PIECES, k=rng.randint(0, 4))) for _ in range(2000)]
    data = {"values": [*texts, ".5e3", "0X1F", "1_0e3", "1:30", "10.0.0.1", '{\n "a": 1\n}\n']}
    text = write(data)
    assert yaml.safe_load(text) == data
    assert YAML(typ="safe", pure=True).load(text) == data
    assert document.load(text.encode(), "file").root.plain() == data
