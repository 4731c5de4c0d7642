"""Remove the names of etcd keys from a run's files, so that the files can be shared."""

import json
import re
from collections.abc import Mapping
from typing import Any

from requorum.plans import leased_keys
from requorum.verdict.explain.salvage import KEY_LIST

_REMOVED = "(key names removed)"
_STRING = re.compile(rb'"(?:[^"\\\n]|\\.)*"')


def remove(contents: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return a run's files, by name, without the key names in its JSON files. Counts and kinds stay."""
    descriptions: set[str] = set()

    def clear_fields(fields: dict[str, Any]) -> dict[str, Any]:
        if fields.keys() >= {"text", "identified", "objects"}:  # LostWrites
            descriptions.add(str(fields["text"]))
            return {**fields, "objects": []}
        if fields.keys() >= {"affected", "keys", "holders"}:  # LeasedKeys
            return {**fields, "keys": [], "holders": []}
        return {**fields, "names": []} if fields.keys() == {"count", "names"} else fields  # KeySample

    def clear_document(raw: bytes) -> bytes:
        try:
            cleared = json.loads(raw.decode(), object_hook=clear_fields)
            return raw if cleared == json.loads(raw) else json.dumps(cleared).encode() + b"\n"
        except (ValueError, RecursionError):
            return b"(%d bytes of damaged JSON removed)\n" % len(raw) if raw.strip() else raw

    def clear_string(match: re.Match[bytes]) -> bytes:
        text = original = json.loads(match[0])
        for description in sorted(filter(None, descriptions), key=len, reverse=True):
            text = text.replace(description, _REMOVED)
        for key_list in (KEY_LIST, leased_keys.KEY_LIST):
            text = key_list.sub(rf"\1{_REMOVED}", text)
        return match[0] if text == original else json.dumps(text).encode()

    cleared_files = {
        name: b"".join(map(clear_document, raw.splitlines(keepends=True) if name.endswith(".jsonl") else [raw]))
        for name, raw in contents.items()
        if name.endswith((".json", ".jsonl"))
    }
    return {**contents, **{name: _STRING.sub(clear_string, raw) for name, raw in cleared_files.items()}}
