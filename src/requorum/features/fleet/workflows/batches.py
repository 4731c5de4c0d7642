"""Remember an unfinished fleet command, so that running it again continues it."""

import secrets
import time
from dataclasses import dataclass

import msgspec

from requorum.base.runtime.state import file_key
from requorum.base.serialization import decoding
from requorum.features.fleet.engine import Scope


@dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    """One fleet command. It is ``detached`` if it ended without waiting for its tasks."""

    id: str
    started: float
    detached: bool = False


def new() -> Batch:
    """Return a batch that starts now."""
    return Batch(id=f"{time.strftime('%y%m%d%H%M%S', time.gmtime())}-{secrets.token_hex(3)}", started=time.time())


def unfinished(scope: Scope, command: str, max_age: float) -> Batch | None:
    """Return this command's batch for the same clusters, unless it is damaged or over ``max_age`` seconds old."""
    raw = scope.engine.records.read("batch", _name(scope, command))
    try:
        batch = decoding.from_json(raw or b"", Batch)
    except decoding.ERRORS:
        return None
    return batch if 0 <= time.time() - batch.started <= max_age else None


def save(scope: Scope, command: str, batch: Batch) -> None:
    """Record that a batch is unfinished."""
    scope.engine.records.write("batch", _name(scope, command), msgspec.json.encode(batch))


def finish(scope: Scope, command: str) -> None:
    """Forget a command's batch, so that the next command starts a new one."""
    scope.engine.records.delete("batch", _name(scope, command))


def _name(scope: Scope, command: str) -> str:
    clusters = sorted(ascii((cluster.name, str(cluster.inventory), cluster.select)) for cluster in scope.clusters)
    return f"{command}-{file_key(*clusters)}"
