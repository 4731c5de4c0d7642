"""Run kubectl commands that read or patch many objects. Runs on the hosts: Python 3.8, standard library only."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from requorum.base.errors import RequorumError
from requorum.base.shell import shell_scripts
from requorum.hosts.system import commands
from requorum.hosts.timeouts import composite, time_limit


@time_limit(600.0)
@composite
def kubectl_get(argv: Sequence[str], *, fields: Mapping[str, Any], env: Mapping[str, str], seconds: float) -> str:
    """Run kubectl and return only ``fields`` of the JSON that it prints. The API server cannot select fields itself."""
    output = commands.run(argv, seconds=seconds, env=env).out
    try:
        return json.dumps(select(json.loads(output), fields), separators=(",", ":"))
    except (ValueError, RecursionError) as err:
        raise RequorumError(f"kubectl did not print valid JSON: {err}") from err


def select(value: Any, fields: Mapping[str, Any]) -> Any:
    """Return a JSON value with only the keys listed in ``fields``, omitting keys whose value is null.

    ``fields`` maps each key to the fields to keep inside that key's value.
    """
    if isinstance(value, list):
        return [select(item, fields) for item in value]
    if isinstance(value, dict):
        return {key: select(value[key], nested) for key, nested in fields.items() if value.get(key) is not None}
    return value


@time_limit(600.0)
@composite
def kubectl_patch(argv: Sequence[str], *, nodes: Sequence[str], env: Mapping[str, str], seconds: float) -> None:
    """Run ``kubectl patch`` on ``nodes``.

    The nodes are passed on standard input for speed. If they were arguments, kubectl would first fetch each one, at a
    rate limit of five requests per second.
    """
    stubs = "\n".join(json.dumps({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}) for name in nodes)
    script = shell_scripts.load("runs/kubernetes/scripts/run_with_input.sh")
    commands.run(["sh", "-c", script, "sh", stubs, *argv, "--filename=-"], seconds=seconds, env=env)
