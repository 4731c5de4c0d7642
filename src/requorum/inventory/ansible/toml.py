"""Ansible inventories in TOML. They have the structure of YAML inventories, except that ``children`` is a list."""

import json
import re
import tomllib

from requorum import input_files
from requorum.input_files import MAX_DEPTH, Malformed, OverLimit
from requorum.inventory.ansible import document, yaml
from requorum.inventory.ansible.groups import Groups

_DEEP_KEY = re.compile(rf"""^[ \t\[]*+(?:[\w"' -]++\.){{{MAX_DEPTH}}}""", re.MULTILINE)
"""A pattern for dotted keys with too many parts. tomllib's memory use is quadratic in the number of parts."""


def read(raw: bytes, groups: Groups, notes: list[str]) -> None:
    """Add the hosts and groups of a TOML inventory to ``groups``. Raises Malformed if it is invalid."""
    text = document.decode(raw)
    if _DEEP_KEY.search(text):
        raise OverLimit(input_files.TOO_DEEP)
    try:
        as_json = json.dumps(tomllib.loads(text), default=lambda date: date.isoformat())
    except ValueError as err:
        raise Malformed(f"invalid TOML: {err}") from err
    except RecursionError as err:
        raise OverLimit(input_files.TOO_DEEP) from err
    root = document.parse_json(as_json)
    for name, body in root.items() if isinstance(root, dict) else ():
        if isinstance(body, dict) and "children" in body:
            if not isinstance(body["children"], list) or not all(isinstance(child, str) for child in body["children"]):
                raise Malformed(f"'children' in group {name!r} must be a list of names")
            body["children"] = dict.fromkeys(body["children"])
    yaml.add(document.Document(value=root, lines={}), groups, notes)
