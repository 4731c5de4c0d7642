"""The order of the recovery sources. :data:`CRITERIA` defines it, and ``relative_criteria.py`` serves six of the criteria.

Two candidates are compared by each criterion in turn, and the first that tells them apart decides. A criterion returns a
sort key, and the LOWER key wins: False before True, and ``-revision`` puts the highest revision first.

The same criteria are applied in two rounds:

1. Each timeline's candidates are ordered on their own (``timeline_case.py``). So are the excluded disks and the salvages.
2. The candidates that the verdict lists are ordered together (``verdict/source_list.py``). The operator sees this order.

Six criteria only look up a *favorite*: a candidate that must be compared with others to see its merit. They have no
effect in the first round. The function of the same name in ``relative_criteria.py`` then picks the favorite, from the results
of that round.

What the criteria read from a candidate:

- ``ranked_loss``: its loss as it was counted. The operator may see "unknown", if a later doubt withdrew the bound. A
  loss is *proven* if no unread disk can add to it, and *exact* if it is not only an upper bound.
- ``last_resort``: it is distrusted, because evidence contradicts it or because nothing confirms its replay.
- ``member``: whose disk it starts from; empty for a backup. ``db_member`` is also empty for a WAL without a db.
- ``end``: its replay, which runs from ``from_index`` to the entry with ``to_term`` and ``to_index``.

Invariants:

- "intact" and "counted-disk" separate the groups, before any criterion that applies to only some of them.
- :func:`order` depends only on the candidates and the :class:`Facts`. An earlier order counts only through the facts:
  the favorites, and ``rival_snapshots`` with ``abandoned``.
- Nothing reorders the sources after the second round, so the cross-check sees them as the operator will.
  ``verdict/decide.py`` may only append alternatives.
- Coming first does not make a source safe. ``verdict/rules.py`` decides whether the operator must be asked.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import Flag, auto

from requorum.verdict.model import BARE_DB, MERGED_LOG, OWN_LOG, SNAPSHOT
from requorum.verdict.recovery.candidates import Candidate


class Group(Flag):
    """Each candidate is in one group, and a criterion applies only to the groups that it names.

    The candidates of the cluster's own disks and backups are all in ONE_TIMELINE, or all in SEVERAL_TIMELINES.
    """

    ONE_TIMELINE = auto()
    SEVERAL_TIMELINES = auto()
    """The operator must choose between timelines or clusters, whose raft indexes cannot be compared."""
    EXCLUDED = auto()
    """From a disk that does not count for the cluster, such as a removed member's. Its loss is unknown."""
    SALVAGED = auto()
    COUNTED = ONE_TIMELINE | SEVERAL_TIMELINES
    INTACT = COUNTED | EXCLUDED
    ALL = INTACT | SALVAGED


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """What the criteria know beyond a single candidate. The defaults stand for an ordinary outage.

    About the cluster:

    - ``several_timelines``: whether candidates of several timelines or clusters are listed together.
    - ``disk_revision``: the revision of the newest state that the disks show.
    - ``wiped``: whether the disks have no writes, and only distrusted backups have any.
    - ``rival_snapshots``: whether the candidate that would otherwise be its timeline's first is one of several snapshots
      that contradict each other.
    - ``abandoned``: the names of those snapshots that a later restore has probably replaced.
    - ``split_off``: the members that were restored on their own, beside a cluster that had the restored revision.
    - ``applied_twice``, ``contradicted``: the members whose db applied entries twice, or failed a consistency check.

    The IDs of the favorites, which only ``relative_criteria.py`` sets. The criterion of the same name prefers them:

    - ``fuller_salvage``: the salvages that are expected to keep more than the first intact candidate.
    - ``before_unused_restore``, ``unconfirmed_replay``, ``later_disk``, ``later_backup``, ``longest_branch``: at most
      one each.
    """

    several_timelines: bool = False
    disk_revision: int = 0
    wiped: bool = False
    rival_snapshots: bool = False
    abandoned: Collection[str] = ()
    split_off: Collection[str] = ()
    applied_twice: Collection[str] = ()
    contradicted: Collection[str] = ()
    fuller_salvage: Collection[str] = ()
    before_unused_restore: str = ""
    unconfirmed_replay: str = ""
    later_disk: str = ""
    later_backup: str = ""
    longest_branch: str = ""


Key = int | str | tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Criterion:
    """One reason to prefer a candidate. ``text`` says what is true of the winner, for ``--explain``."""

    name: str
    text: str
    among: Group
    key: Callable[[Candidate, Facts], Key]


def group_of(candidate: Candidate, facts: Facts) -> Group:
    """Return the group that a candidate is in."""
    if candidate.salvage:
        return Group.SALVAGED
    if candidate.excluded:
        return Group.EXCLUDED
    return Group.SEVERAL_TIMELINES if facts.several_timelines else Group.ONE_TIMELINE


def _rival_snapshot_key(candidate: Candidate, facts: Facts) -> Key:
    if not facts.rival_snapshots:
        return False, False
    return candidate.last_resort, candidate.base_name in facts.abandoned


def _may_be_of_another_timeline(candidate: Candidate, facts: Facts) -> bool:
    if not candidate.last_resort:
        return False
    # With one timeline, even a distrusted db on a member's disk belongs to it. A distrusted backup may not.
    return facts.several_timelines or not candidate.member


def _revision_key(candidate: Candidate, facts: Facts) -> Key:
    loss = candidate.ranked_loss
    if group_of(candidate, facts) != Group.ONE_TIMELINE or not loss.known:
        return -candidate.kept_revisions
    # A backup that continues past the disks can have the same bound as they do, but it has more writes.
    if candidate.uses_backup and loss.at_most > 0 and candidate.revision > facts.disk_revision:
        return -candidate.revision
    return 0  # otherwise, equal bounds on one timeline say more than revisions, which a restore can raise


_KINDS = (OWN_LOG, MERGED_LOG, BARE_DB, SNAPSHOT)

CRITERIA = (
    # Every db is torn, and the only intact source is last week's backup.
    Criterion(
        "fuller-salvage",
        "it is a salvage that is expected to keep more than any intact source",
        Group.ALL,
        lambda candidate, facts: candidate.id not in facts.fuller_salvage,
    ),
    # Any other salvage only adds risk, because no checksum covers its values.
    Criterion(
        "intact",
        "its db is intact, and the salvage would add nothing",
        Group.ALL,
        lambda candidate, _: candidate.salvage is not None,
    ),
    # Someone restored an old snapshot by hand, and moved the newer data dirs away. No client has written since.
    Criterion(
        "before-unused-restore",
        "it has the writes that a restore by hand dropped, and nothing was written since",
        Group.INTACT,
        lambda candidate, facts: candidate.id != facts.before_unused_restore,
    ),
    # The dbs are gone, and no record proves that the WAL continues the backup. The backup alone drops the WAL's writes.
    Criterion(
        "unconfirmed-replay",
        "its replay adds writes, and no evidence speaks against it",
        Group.INTACT,
        lambda candidate, facts: candidate.id != facts.unconfirmed_replay,
    ),
    # etcd replayed an old WAL onto a restored db. That raised the db's revision without any new write.
    Criterion(
        "applied-once",
        "the other source's db applied some entries twice",
        Group.INTACT,
        lambda candidate, facts: candidate.db_member in facts.applied_twice,
    ),
    # Most members were restored or wiped, so the one disk with the later data is outvoted or excluded.
    Criterion(
        "later-disk",
        "its disk disagrees with the others, but appears to have the latest data",
        Group.INTACT,
        lambda candidate, facts: candidate.id != facts.later_disk,
    ),
    # Any other excluded disk may be a removed member's, a copy, or an accidental cluster of one.
    Criterion(
        "counted-disk",
        "the other source's disk was excluded",
        Group.INTACT,
        lambda candidate, _: candidate.excluded,
    ),
    # One node was restored from a backup. Its own writes can lift its revision above that of the cluster that went on.
    Criterion(
        "unbroken-history",
        "the other source's member was restored from a snapshot on its own",
        Group.SEVERAL_TIMELINES,
        lambda candidate, facts: candidate.member in facts.split_off,
    ),
    # Both sides of a --force-new-cluster took writes. Their losses are bounds, but after a shared history revisions are exact.
    Criterion(
        "longest-branch",
        "it has the most writes since the timelines diverged",
        Group.SEVERAL_TIMELINES,
        lambda candidate, facts: candidate.id != facts.longest_branch,
    ),
    # A backup from before a restore can have the highest revision, although the cluster gave its writes up.
    Criterion(
        "current-snapshot",
        "the snapshots contradict each other, and it is more likely to be current",
        Group.ONE_TIMELINE,
        _rival_snapshot_key,
    ),
    # The cluster came back empty. Its first backup matches an empty db, but a compacted one cannot be compared with it.
    Criterion(
        "later-backup",
        "the disks are empty, and it appears to continue the other backup",
        Group.ONE_TIMELINE,
        lambda candidate, facts: candidate.id != facts.later_backup,
    ),
    # The cluster came back empty. Its disks lose none of their own writes, because they have none.
    Criterion(
        "not-empty",
        "it has writes, and the disks may have been wiped",
        Group.ONE_TIMELINE,
        lambda candidate, facts: facts.wiped and candidate.revision <= 1,
    ),
    # The next three decide an ordinary outage. A higher revision never outweighs them: it may be of another timeline.
    Criterion(
        "known-loss",
        "its loss could be counted",
        Group.COUNTED,
        lambda candidate, _: not candidate.ranked_loss.known,
    ),
    Criterion(
        "smaller-loss",
        "it lacks fewer of the writes that could be counted",
        Group.COUNTED,
        lambda candidate, _: candidate.ranked_loss.at_most,  # the same for every unknown loss
    ),
    Criterion(
        "surer-loss",
        "only its loss is proven or, failing that, only its count is exact",
        Group.COUNTED,
        lambda candidate, _: (not candidate.ranked_loss.proven, not candidate.ranked_loss.known_exactly),
    ),
    # Only a complete salvage that fits the WAL has a counted loss.
    Criterion(
        "lossless-salvage",
        "it is a salvage that lacks no known write",
        Group.SALVAGED,
        lambda candidate, _: candidate.ranked_loss.at_most != 0,
    ),
    # The losses are equal or unknown from here on. A distrusted backup must not win by its revision.
    Criterion(
        "trusted-timeline",
        "the other source may be from another timeline",
        Group.COUNTED,
        _may_be_of_another_timeline,
    ),
    Criterion(
        "not-superseded",
        "the other source appears to predate a restore",
        Group.ONE_TIMELINE | Group.SALVAGED,
        lambda candidate, _: candidate.ranked_loss.unknown_code == "snapshot-superseded",
    ),
    # Where losses cannot be counted, as with no disk left, the revision is the best guide. A salvage's lost revisions
    # are subtracted. Equal counted losses on one timeline usually tie here.
    Criterion("higher-revision", "it keeps more revisions", Group.ALL, _revision_key),
    # A db with a flipped bit has the same revision as a sound copy.
    Criterion(
        "trusted",
        "the other source is distrusted",
        Group.ONE_TIMELINE | Group.SALVAGED,
        lambda candidate, _: candidate.last_resort,
    ),
    # A WAL also has changes to leases and users, which no loss counts. A member's own needs no merge.
    Criterion(
        "kind",
        "a db with its own WAL comes before a merged WAL, a db alone and a snapshot",
        Group.ONE_TIMELINE,
        lambda candidate, _: _KINDS.index(candidate.kind),
    ),
    # A deposed leader's longer WAL was never committed, so the term outranks the index, as in raft. A snapshot may
    # have no place in the WAL, so its revision goes first.
    Criterion(
        "later-end",
        "it ends later in the cluster's history",
        Group.ONE_TIMELINE,
        lambda candidate, _: (
            -candidate.revision if candidate.kind == SNAPSHOT else 0,
            -candidate.end.to_term,
            -candidate.end.to_index,
        ),
    ),
    # A db's consistent index was wrong, so its place in the WAL is inferred from its records.
    Criterion(
        "consistent-db",
        "the other source's db failed a consistency check",
        Group.ONE_TIMELINE,
        lambda candidate, facts: candidate.member in facts.contradicted,
    ),
    # Several backups lead to the same end. The latest leaves the fewest entries to replay.
    Criterion(
        "shorter-replay",
        "it starts from a later snapshot",
        Group.ONE_TIMELINE,
        lambda candidate, _: -candidate.end.from_index if candidate.from_snapshot else 0,
    ),
    # The surveys before and after the fence must agree, in whatever order the hosts are listed.
    Criterion("id", "the two are equally good, and its ID sorts first", Group.ALL, lambda candidate, _: candidate.id),
)
"""The criteria, strongest first."""


def _keys(candidate: Candidate, facts: Facts) -> list[tuple[Key, ...]]:
    group = group_of(candidate, facts)
    return [(criterion.key(candidate, facts),) if group in criterion.among else () for criterion in CRITERIA]


def order(candidates: Iterable[Candidate], facts: Facts) -> list[Candidate]:
    """Return the candidates, best first."""
    return sorted(candidates, key=lambda candidate: _keys(candidate, facts))


def best(candidates: Iterable[Candidate], facts: Facts) -> Candidate | None:
    """Return the candidate that would come first, or None if there is none."""
    return min(candidates, key=lambda candidate: _keys(candidate, facts), default=None)


def deciding(ordered: Sequence[Candidate], facts: Facts) -> str:
    """Return the name of the criterion that put the first candidate above the second, or "" if there is no second."""
    if len(ordered) < 2:
        return ""
    rows = zip(CRITERIA, _keys(ordered[0], facts), _keys(ordered[1], facts), strict=True)
    return next((criterion.name for criterion, first, second in rows if first != second), "")


def explain(name: str) -> str:
    """Say why the first source is above the second, given the name of the criterion that decided."""
    reasons = [criterion.text for criterion in CRITERIA if criterion.name == name]
    return ": ".join([f"source 1 is above source 2 by the criterion {name}", *reasons])
