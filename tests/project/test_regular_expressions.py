"""Regular expressions must match the same text on every supported Python.

Python 3.11.0 to 3.11.4 mishandle a possessive quantifier after a group (CPython issues 100061 and 106052), and Debian
12 ships 3.11.2. A possessive quantifier after a single character or a character class works in those versions.
"""

import ast
import re
from pathlib import Path

import pytest

from requorum.inventory.ansible import patterns, templates
from requorum.inventory.ansible.values import AnsibleHost

SOURCE = Path(__file__).parents[2] / "src"
_POSSESSIVE_GROUP = re.compile(r"\)(?:[*+?]|\{[\d,]+\})\+")
_ESCAPE_OR_CLASS = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]")


def has_possessive_group(pattern):
    return bool(_POSSESSIVE_GROUP.search(_ESCAPE_OR_CLASS.sub("x", pattern)))


def test_faulty_forms_are_recognized():
    assert all(map(has_possessive_group, ["(?:ab)*+", "([ab]|c)++d", "(?:ab)?+", "(?:ab){2,}+"]))
    assert not any(map(has_possessive_group, ["(?:[ab]*+c)*", r"\)*+", "[()*+]"]))


def test_source_has_no_group_with_a_possessive_quantifier():
    found = []
    for path in SOURCE.rglob("*.py"):
        text = path.read_text()
        if _POSSESSIVE_GROUP.search(text):
            constants = [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Constant)]
            found += [f"{path}:{node.lineno}" for node in constants if has_possessive_group(str(node.value))]
    assert found == []


def test_template_is_evaluated():
    host = AnsibleHost(name="node1", groups=(), variables={"ip": "192.0.2.1"})
    assert templates.evaluate("https://{{ ip }}:{{ port | default(2379) }}", host) == "https://192.0.2.1:2379"


def test_port_is_split_from_a_host_range():
    assert patterns.expand("node[1:2]:2222") == (["node1", "node2"], 2222)


@pytest.mark.timeout(120)
@pytest.mark.parametrize(
    ("search", "start", "repeated"),
    [
        (templates._EXPRESSION.search, "{{", "a"),
        (templates._EXPRESSION.search, "", "{{a}"),
        (templates._EXPRESSION.search, "", "{"),
        (patterns._PORT.fullmatch, "", "a"),
        (patterns._PORT.fullmatch, "", "[1:2]"),
        (patterns._PORT.fullmatch, "", "["),
    ],
)
def test_long_text_without_a_match_is_rejected(search, start, repeated):
    """A search in quadratic time would take hours."""
    assert search(start + repeated * 300_000) is None
