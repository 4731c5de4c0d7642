"""Explain why a revision is out of reach, and name the nearest ones that are not."""

from collections.abc import Iterator

from requorum.errors import Refused
from requorum.evidence import revision_bumps
from requorum.evidence.model import DbEvidence, Unknown
from requorum.grammar import join_names
from requorum.history.rewind.finder import Finder
from requorum.shellwords import requorum


def out_of_reach(finder: Finder, location: str = "", snapshot: DbEvidence | None = None) -> Refused:
    """Return the error for a failed search. Pass the snapshot and its location if the operator named one."""
    revision = finder.revision
    below = max((span.last for span in finder.reachable if span.last < revision), default=0)
    above = min((span.first for span in finder.reachable if span.first > revision), default=0)
    nearest = [str(number) for number in (below, above) if number]
    reasons = [*dict.fromkeys([_cause(finder, snapshot), *finder.obstacles])]
    if finder.unproven:
        reasons.append(f"{finder.unproven} has revision {revision}, but is not proven to match the cluster that far")
    if nearest:
        reasons.append(f"the nearest reachable revision{'s are' if below and above else ' is'} {join_names(nearest)}")
    return Refused(
        f"cannot reach revision {revision}: {'; '.join(reasons)}",
        code="revision-out-of-reach",
        changed="nothing was changed",
        hint="; ".join(_hints(finder, location, below or above)),
    )


def _hints(finder: Finder, location: str, nearest: int) -> Iterator[str]:
    def preview(snapshot: str, revision: int) -> str:
        return requorum("restore", *filter(None, [snapshot]), "--at", str(revision), "--dry-run")

    if finder.unproven:
        yield f"to use that db anyway, run `{preview(finder.unproven, finder.revision)}`"
    if nearest:
        yield f"to preview revision {nearest}, run `{preview(location, nearest)}`"
    if not finder.clear:
        yield "run `requorum survey` to compare the members' data"
    if location:
        yield "omit the snapshot to search the members' files and the other backups"
    elif not finder.unproven:
        yield f"to start from another backup, run `requorum restore FILE --at {finder.revision}`"


def _cause(finder: Finder, snapshot: DbEvidence | None) -> str:
    revision = finder.revision
    dbs = [snapshot] if snapshot else [base.db for base in finder.dbs]
    if not dbs and not finder.clear:
        return "it is unclear which data is the cluster's latest"
    if not dbs:
        for member in finder.survey.members:
            if isinstance(member.db, Unknown) and member.db.code != "absent":
                return f"cannot read {member.name}'s db: {member.db.unknown}"
        return "no member has an intact, trusted db"
    compacted = [db.compact_revision for db in dbs if revision < db.compact_revision]
    if not compacted:
        return "it is after the last write that can be restored"
    for member in () if snapshot else finder.survey.members:
        for run in revision_bumps.member_rebuild_records(member):
            if run.bumped_from < revision < run.bumped_to:
                return f"run {run.run} skipped it with a revision bump from {run.bumped_from} to {run.bumped_to}"
    subject = "the snapshot was" if snapshot else "the members' dbs were"
    return f"{subject} compacted at revision {min(compacted)}"
