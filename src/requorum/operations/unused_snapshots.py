"""Point out the snapshots that the operator named but that a command does not use."""

import os
from collections.abc import Sequence
from fnmatch import fnmatchcase

from requorum import shellwords
from requorum.evidence.model import Survey, Unknown
from requorum.hosts.location import Location, parse_location
from requorum.procedures import gates
from requorum.verdict import model
from requorum.verdict.model import Source, Verdict


def recommended_source(verdict: Verdict) -> Source | None:
    """Return the source that a recovery would use by default, or None if it would not rebuild the cluster."""
    return verdict.source if verdict.kind == model.REBUILD and not verdict.refusal else None


def notes(named: Sequence[str], survey: Survey, verdict: Verdict, source: Source | None) -> tuple[str, ...]:
    """Return a note for each file, directory or pattern in ``named`` that does not supply the base of ``source``."""
    hosts = [*(host.name for host in survey.hosts), *(host.name for host in survey.powered_off)]
    locations = [parse_location(text, hosts) for text in dict.fromkeys(named)]
    return tuple(
        f"note: {location} is not used{_advice(location, survey, verdict)}"
        for location in locations
        if not (source and not source.member and _covers(location, source.host, source.db))
    )


def _covers(location: Location, host: str, path: str) -> bool:
    """Return whether ``location`` names the file at ``path``, or a directory or archive that contains it."""
    named = os.path.abspath(os.path.expanduser(location.path)).rstrip("/").split("/")
    parts = os.path.abspath(path).split("/")
    return location.host == host and _starts_with(parts, named)


def _starts_with(parts: Sequence[str], patterns: Sequence[str]) -> bool:
    if not patterns or not parts:
        return not patterns
    if patterns[0] == "**":
        return any(_starts_with(parts[skip:], patterns[1:]) for skip in range(len(parts)))
    return _matches(parts[0], patterns[0]) and _starts_with(parts[1:], patterns[1:])


def _matches(name: str, pattern: str) -> bool:
    file = name.rpartition("#")[0] or name  # FILE#2 is an entry of an archive
    return any(text == pattern or fnmatchcase(text, pattern) for text in (name, file))


def _advice(location: Location, survey: Survey, verdict: Verdict) -> str:
    snapshots = [snapshot for snapshot in survey.snapshots if _covers(location, snapshot.host, snapshot.path)]
    if len(snapshots) == 1:
        if isinstance(db := snapshots[0].db, Unknown) and db.code == "absent":
            return ", because no snapshot was found there; check the path"
        foreign = {finding.subject for finding in verdict.findings if finding.code == "snapshot-other-cluster"}
        if snapshots[0].sound_db is None or snapshots[0].path in foreign:
            problem = "from another cluster" if snapshots[0].path in foreign else "damaged or unreadable"
            return f", because it is {problem}; to go back to another snapshot, run `requorum restore FILE`"
    is_set = any(snapshot.path != os.path.abspath(os.path.expanduser(location.path)) for snapshot in snapshots)
    target, argument = ("one of its snapshots", "FILE") if is_set else ("it", str(location))
    advice = f"; to go back to {target} and discard later writes, run `{shellwords.requorum('restore', argument)}`"
    return advice if gates.members_with_leader(survey) else f"{advice}, or choose it with `--source ID`"
