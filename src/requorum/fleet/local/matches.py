"""Remember what a fleet's globs have matched, so that a deleted inventory does not leave the fleet unnoticed."""

import os
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from requorum import decoding
from requorum.errors import RequorumError, UsageError
from requorum.fleet.local.records import DirectoryRecords, directory_of
from requorum.fleet.model import Cluster, Fleet


@dataclass(frozen=True, slots=True)
class _Match:
    """``path`` is relative to the fleet file, because each release of it may have a new directory."""

    name: str
    glob: str
    path: bytes
    labels: dict[str, str]


def with_missing(fleet: Fleet) -> Fleet:
    """Record the current matches, and add an unusable cluster for each earlier one that is gone but not retired."""
    if not fleet.globs:
        return fleet
    records, notes = DirectoryRecords(directory_of(fleet)), fleet.notes
    try:
        earlier = decoding.from_json(records.read("matches", "globs") or b"[]", list[_Match])
    except (RequorumError, *decoding.ERRORS) as err:
        earlier, notes = [], (*notes, f"cannot tell whether an inventory was deleted: {err}")
    current = [_match(cluster, fleet) for cluster in fleet.clusters]
    names, paths = {*fleet.retired, *(match.name for match in current)}, {match.path for match in current}
    gone = [
        match for match in earlier if match.glob in fleet.globs and not (match.name in names or match.path in paths)
    ]
    known = [match for match in (*current, *gone) if match.glob]
    try:
        if known != earlier:
            records.write("matches", "globs", msgspec.json.encode(known))
    except RequorumError as err:
        notes = (*notes, f"cannot record which inventories exist: {err.message}")
    return replace(fleet, clusters=(*fleet.clusters, *(_missing(match, fleet) for match in gone)), notes=notes)


def _match(cluster: Cluster, fleet: Fleet) -> _Match:
    path = os.fsencode(os.path.relpath(cluster.inventory, fleet.path.parent))
    return _Match(cluster.name, cluster.glob, path, cluster.labels)


def _missing(match: _Match, fleet: Fleet) -> Cluster:
    path = Path(os.fsdecode(match.path))
    error = UsageError(
        f"the inventory {path} is missing or cannot be listed",
        hint=f"restore it or, if the cluster has left the fleet, add {match.name!r} to `retired` in {fleet.path}",
    )
    return Cluster(name=match.name, inventory=fleet.path.parent / path, labels=match.labels, error=error)
