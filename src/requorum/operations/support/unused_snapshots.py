"""Point out the backups and WALs that the operator named but that a command does not use, with the reason."""

import os
from collections.abc import Sequence
from fnmatch import fnmatchcase

from requorum.base.shell import shellwords
from requorum.hosts.location import Location, parse_location
from requorum.operations.support.inputs import is_backup_name, is_remote
from requorum.plans import gates
from requorum.survey.datafiles.unpacking.names import without_suffix
from requorum.survey.evidence.backup_ids import LATEST, matches
from requorum.survey.evidence.model import Survey, Unknown
from requorum.survey.evidence.stores import id_in
from requorum.verdict import model
from requorum.verdict.model import Source, Verdict


def recommended_source(verdict: Verdict) -> Source | None:
    """Return the source that a recovery would use by default, or None if it would not rebuild the cluster."""
    return verdict.source if verdict.kind == model.REBUILD and not verdict.refusal else None


def notes(named: Sequence[str], survey: Survey, verdict: Verdict, source: Source | None) -> tuple[str, ...]:
    """Return a note for each name in ``named`` that is not a surveyed member, and supplies no part of ``source``."""
    hosts = [*(host.name for host in survey.hosts), *(host.name for host in survey.powered_off)]
    hosts += [snapshot.host for snapshot in survey.snapshots]
    members = [path for member in survey.members if not survey.hosts for path in (member.data_dir, member.wal_dir)]
    used = [(source.host, source.db)] if source and not source.member else []
    used += [(part.host, part.wal_dir) for part in source.slices if part.from_copy] if source else []
    result = []
    for text in dict.fromkeys(named):
        location = _locate(text, survey, hosts)
        is_member = any(_covers(Location("", name), "", path) for name in (text, location.path) for path in members)
        if not is_member and not any(_covers(location, host, path) for host, path in used):
            result.append(f"note: {location} is not used{_advice(location, survey, verdict, source)}")
    return tuple(result)


def _locate(text: str, survey: Survey, hosts: Sequence[str]) -> Location:
    """Return the location that the survey gave to a name. It drops the name of a host that is this machine."""
    if is_backup_name(text):
        wanted = text.rpartition("/")[2]
        stored = sorted(
            (item.path for item in survey.snapshots if item.data_origin == "stored-backup" and not item.found),
            reverse=True,
        )
        matching = (path for path in stored if wanted == LATEST or matches(id_in(path), wanted))
        return Location("", next(matching, text))
    location = parse_location(text, [*filter(None, hosts)])
    return Location("", text.partition(":")[2]) if is_remote(text) and not location.host else location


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
    file = without_suffix(name)  # FILE#2 is an entry of an archive
    return any(text == pattern or fnmatchcase(text, pattern) for text in (name, file))


def _advice(location: Location, survey: Survey, verdict: Verdict, source: Source | None) -> str:
    snapshots = [snapshot for snapshot in survey.snapshots if _covers(location, snapshot.host, snapshot.path)]
    if snapshots and all(snapshot.only_wal for snapshot in snapshots):
        return f", because {_why_wal_is_unused(location, survey, verdict)}"
    if len(snapshots) == 1:
        if isinstance(db := snapshots[0].db, Unknown) and db.code == "absent":
            return ", because no snapshot was found there; check the path"
        foreign = {finding.subject for finding in verdict.findings if finding.code == "snapshot-other-cluster"}
        if snapshots[0].sound_db is None or snapshots[0].path in foreign:
            problem = "from another cluster" if snapshots[0].path in foreign else "damaged or unreadable"
            return f", because it is {problem}; to go back to another snapshot, run `requorum restore FILE`"
    named = (location.path, os.path.abspath(os.path.expanduser(location.path)))
    is_set = any(snapshot.path not in named for snapshot in snapshots)
    target, argument = ("one of its snapshots", "FILE") if is_set else ("it", str(location))
    advice = f", because {_why_passed_over(survey, verdict, source)}"
    advice += f"; to go back to {target} and discard later writes, run `{shellwords.requorum('restore', argument)}`"
    return advice if gates.members_with_leader(survey) else f"{advice}, or choose it with `--source ID`"


def _why_passed_over(survey: Survey, verdict: Verdict, source: Source | None) -> str:
    if source:
        return f"{source.id} {'ranks higher' if source == verdict.source else 'was chosen'}"
    if gates.members_with_leader(survey):
        return "the cluster is serving"
    return "the members can start with their own data" if verdict.start else "no source was chosen"


def _why_wal_is_unused(location: Location, survey: Survey, verdict: Verdict) -> str:
    for source in verdict.sources:
        if any(part.from_copy and _covers(location, part.host, part.wal_dir) for part in source.slices):
            return f"only the source `--source {shellwords.quote(source.id)}` replays this WAL"
    if gates.members_with_leader(survey):
        return "the cluster is serving"
    if not any(_covers(location, copy.host, copy.path) for copy in survey.wal_copies):
        return "no entry of this WAL could be read"
    return "no entry of this WAL is known to continue a usable db any further"
