"""The rule table that maps facts about a cluster to a verdict.

A wrong verdict can lose data, so all the rules are kept in one place for review. Exactly one rule matches any
combination of facts. Each rule has a unique code, and related rules share a letter. The letters appear in reports and
must not change.
"""

from dataclasses import dataclass, fields
from functools import partial
from typing import Literal

from requorum.verdict import model
from requorum.verdict.codes import RuleCode

ANY = ""
Liveness = Literal["none", "led", "quorum", "all"]
Clusters = Literal["one", "equal", "minority ahead", "lone member", "uncounted"]
Conflict = Literal[
    "none",
    "other cluster",
    "shared disk",
    "disk ahead",
    "disk may be ahead",
    "forced",
    "snapshot ahead",
    "revision ahead",
    "db contradicts wal",
    "bad page",
    "different data",
    "two clusters",
    "hazard",
]
TimelineState = Literal[
    "one",
    "decided",
    "snapshot",
    "stored backup",
    "restored alone",
    "lagging diverged",
    "other incarnation",
    "altered db",
    "moved",
    "restored over",
    "snapshots diverge",
    "unconfirmed replay",
    "no db",
    "open",
    "salvage",
]
ReadState = Literal["all", "not disks", "not set aside", "not leftovers", "not salvaged"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The facts about a surveyed cluster that determine its verdict.

    - ``clusters``: "one" if it is clear which cluster to recover, or else the reason why it is unclear.
    - ``alive``: how many members report a leader. "led" means some, but fewer than a quorum.
    - ``conflict``: why the running members' data may be wrong or incomplete, or "none". It is "hazard" if all
      members serve, and the only problem is a danger or an alarm.
    - ``data``: "tie" if members that applied the same WAL have different data and no majority agrees, or else "same".
    - ``histories``: "one" if there is a single timeline, or "decided" if requorum chose one of several. Any other
      value is the reason why the operator must choose.
    - ``start``: whether the cluster can restart on its existing data.
    - ``sources``: whether there is any data to rebuild from.
    - ``audit``: "disagrees" if a second, independent count finds more lost writes than the first, or else "agrees".
    - ``read``: "all" if every file was read, or else the kind of data that was not read.
    """

    clusters: Clusters
    alive: Liveness
    conflict: Conflict
    data: Literal["same", "tie"]
    histories: TimelineState
    start: Literal["can", "cannot"]
    sources: Literal["some", "none"]
    audit: Literal["agrees", "disagrees"]
    read: ReadState


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """One row of the rule table, which maps a set of conditions to a verdict.

    Each condition lists the accepted values of one :class:`Facts` field, separated by ``|``. ``ANY`` accepts every
    value.
    """

    letter: str
    code: RuleCode
    outcome: model.Outcome
    why: str
    clusters: str = ANY
    alive: str = ANY
    conflict: str = ANY
    data: str = ANY
    histories: str = ANY
    start: str = ANY
    sources: str = ANY
    audit: str = ANY
    read: str = ANY

    def matches(self, facts: Facts) -> bool:
        """Return whether this rule matches ``facts``."""
        return all(
            getattr(self, field.name) == ANY or getattr(facts, field.name) in getattr(self, field.name).split("|")
            for field in fields(facts)
        )


_HAS_LEADER = "led|quorum|all"
_no_source_rule = partial(
    Rule, clusters="one", alive="none", data="same", histories="one|decided", start="cannot", sources="none"
)
"""A rule for a dead cluster that can neither start nor be rebuilt."""

RULES = (
    Rule(
        letter="A",
        code="clusters-equal",
        outcome=model.UNDECIDED,
        why="the disks belong to several clusters, and no single cluster has the most disks",
        clusters="equal",
    ),
    Rule(
        letter="A",
        code="minority-cluster-ahead",
        outcome=model.UNDECIDED,
        why="one cluster has the most disks, but a disk from another cluster with the same members may have newer data",
        clusters="minority ahead",
    ),
    Rule(
        letter="A",
        code="lone-member",
        outcome=model.UNDECIDED,
        why="the remaining WAL data belongs to a one-member cluster, but more members are expected",
        clusters="lone member",
    ),
    Rule(
        letter="A",
        code="only-uncounted-disks",
        outcome=model.UNDECIDED,
        why="every disk with usable data was excluded from the recovery",
        clusters="uncounted",
    ),
    Rule(
        letter="B",
        code="other-cluster-running",
        outcome=model.UNDECIDED,
        why="the running members belong to a different cluster than most of the disks",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="other cluster",
    ),
    Rule(
        letter="B",
        code="running-on-shared-disk",
        outcome=model.UNDECIDED,
        why="a member is running on another member's disk",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="shared disk",
    ),
    Rule(
        letter="B",
        code="disk-ahead-of-live",
        outcome=model.UNDECIDED,
        why="a stopped member has committed writes that the live cluster lacks, so replacing that member would "
        "lose them",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="disk ahead",
    ),
    Rule(
        letter="B",
        code="disk-may-be-ahead-of-live",
        outcome=model.UNDECIDED,
        why="a stopped member may have writes that the live cluster lacks, but the evidence is inconclusive",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="disk may be ahead",
    ),
    Rule(
        letter="B",
        code="live-cluster-forced",
        outcome=model.UNDECIDED,
        why="the live cluster may have been started with --force-new-cluster and may lack the other members' writes",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="forced",
    ),
    Rule(
        letter="B",
        code="snapshot-ahead-of-live",
        outcome=model.UNDECIDED,
        why="a snapshot is ahead of the live cluster",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="snapshot ahead",
    ),
    Rule(
        letter="B",
        code="seen-revision-ahead-of-live",
        outcome=model.UNDECIDED,
        why="clients have seen a higher revision than the live cluster has",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="revision ahead",
    ),
    Rule(
        letter="C",
        code="live-db-contradicts-wal",
        outcome=model.UNDECIDED,
        why="a running member's db contradicts its own WAL",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="db contradicts wal",
    ),
    Rule(
        letter="C",
        code="live-db-damaged",
        outcome=model.UNDECIDED,
        why="a running member's db has a bad page, and the member crashes when it reads that page",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="bad page",
    ),
    Rule(
        letter="C",
        code="live-data-differs",
        outcome=model.UNDECIDED,
        why="members are serving different data, and a repair can keep only one version of that data",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="different data",
    ),
    Rule(
        letter="C",
        code="two-clusters-running",
        outcome=model.UNDECIDED,
        why="the members are running as two clusters, and clients may write to either",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="two clusters",
    ),
    Rule(
        letter="C",
        code="live-at-risk",
        outcome=model.UNDECIDED,
        why="every member is serving, but there is a danger or an alarm",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="hazard",
    ),
    Rule(
        letter="D",
        code="healthy",
        outcome=model.HEALTHY,
        why="every member reports a leader, and no conflicting data, danger or alarm was found",
        clusters="one",
        alive="all",
        conflict="none",
    ),
    Rule(
        letter="E",
        code="quorum-running",
        outcome=model.REPLACE_MEMBERS,
        why="a restore would discard live data: the cluster has quorum, and none of the stopped members is "
        "known to have newer data",
        clusters="one",
        alive="quorum",
        conflict="none",
    ),
    Rule(
        letter="F",
        code="leader-without-quorum",
        outcome=model.UNDECIDED,
        why="the cluster may still be running: at least one member reports a leader, but a quorum could "
        "not be confirmed",
        clusters="one",
        alive="led",
        conflict="none",
    ),
    Rule(
        letter="G",
        code="data-tie",
        outcome=model.UNDECIDED,
        why="members that applied the same WAL have different data, and no majority agrees",
        clusters="one",
        alive="none",
        data="tie",
    ),
    Rule(
        letter="H",
        code="given-snapshot-unverified",
        outcome=model.UNDECIDED,
        why="your snapshot has a higher revision than the disks, but it has a bad checksum or may have a "
        "different history",
        clusters="one",
        alive="none",
        data="same",
        histories="snapshot",
    ),
    Rule(
        letter="H",
        code="stored-backup-conflicts",
        outcome=model.UNDECIDED,
        why="a stored backup has writes that the other data lacks, but it cannot be opened or may have a different history",
        clusters="one",
        alive="none",
        data="same",
        histories="stored backup",
    ),
    Rule(
        letter="H",
        code="restored-on-one-member",
        outcome=model.UNDECIDED,
        why="one member was restored from a snapshot whose data the other members lack",
        clusters="one",
        alive="none",
        data="same",
        histories="restored alone",
    ),
    Rule(
        letter="H",
        code="lagging-disk-diverged",
        outcome=model.UNDECIDED,
        why="a member that appears to be lagging has writes that the other members lack",
        clusters="one",
        alive="none",
        data="same",
        histories="lagging diverged",
    ),
    Rule(
        letter="H",
        code="db-other-incarnation",
        outcome=model.UNDECIDED,
        why="a db and the WALs have different histories, and each may have writes that the other lacks",
        clusters="one",
        alive="none",
        data="same",
        histories="other incarnation",
    ),
    Rule(
        letter="H",
        code="altered-db-ahead",
        outcome=model.UNDECIDED,
        why="one db contradicts the WAL, but recovering without that db would lose newer writes",
        clusters="one",
        alive="none",
        data="same",
        histories="altered db",
    ),
    Rule(
        letter="H",
        code="data-moved",
        outcome=model.UNDECIDED,
        why="the data dirs are empty because the data was moved or set aside",
        clusters="one",
        alive="none",
        data="same",
        histories="moved",
    ),
    Rule(
        letter="H",
        code="restore-dropped-writes",
        outcome=model.UNDECIDED,
        why="a manual restore replaced a WAL that has later writes, and the restored members have none of their own",
        clusters="one",
        alive="none",
        data="same",
        histories="restored over",
    ),
    Rule(
        letter="H",
        code="snapshots-diverge",
        outcome=model.UNDECIDED,
        why="the snapshots may be from different timelines, and it is unclear which one the cluster used last",
        clusters="one",
        alive="none",
        data="same",
        histories="snapshots diverge",
    ),
    Rule(
        letter="H",
        code="replay-unconfirmed",
        outcome=model.UNDECIDED,
        why="the WAL may continue a snapshot, but only their IDs, index and term can be compared",
        clusters="one",
        alive="none",
        data="same",
        histories="unconfirmed replay",
    ),
    Rule(
        letter="H",
        code="newest-timeline-has-no-db",
        outcome=model.UNDECIDED,
        why="the most up-to-date timeline has no db to rebuild from, but another timeline has one",
        clusters="one",
        alive="none",
        data="same",
        histories="no db",
    ),
    Rule(
        letter="H",
        code="timelines-diverge",
        outcome=model.UNDECIDED,
        why="the WALs have diverged, and each timeline has writes that the others lack",
        clusters="one",
        alive="none",
        data="same",
        histories="open",
    ),
    Rule(
        letter="H",
        code="salvage-incomplete",
        outcome=model.UNDECIDED,
        why="a damaged db may have writes that no intact source has, but a salvage may not recover everything",
        clusters="one",
        alive="none",
        data="same",
        histories="salvage",
    ),
    Rule(
        letter="I",
        code="start-as-is",
        outcome=model.START_AS_IS,
        why="a quorum of members can restart on their existing data, and one of their WALs is proven to have "
        "every acknowledged write",
        clusters="one",
        alive="none",
        data="same",
        histories="one|decided",
        start="can",
        audit="agrees",
    ),
    Rule(
        letter="J",
        code="rebuild",
        outcome=model.REBUILD,
        why="the cluster cannot start as is, and one recovery source is known to lose the fewest writes",
        clusters="one",
        alive="none",
        data="same",
        histories="one|decided",
        start="cannot",
        sources="some",
        audit="agrees",
    ),
    _no_source_rule(
        letter="K",
        code="nothing-usable",
        outcome=model.NOTHING,
        why="all disks were read and none is usable",
        read="all",
    ),
    _no_source_rule(
        letter="L",
        code="disks-not-read",
        outcome=model.UNDECIDED,
        why="no usable data was found, but some files or backups were not read",
        read="not disks",
    ),
    _no_source_rule(
        letter="L",
        code="data-set-aside",
        outcome=model.UNDECIDED,
        why="no usable data was found, but an unfinished run has set data aside",
        read="not set aside",
    ),
    _no_source_rule(
        letter="L",
        code="leftovers-not-read",
        outcome=model.UNDECIDED,
        why="no usable data was found, but some leftover files could not be read and may contain data",
        read="not leftovers",
    ),
    _no_source_rule(
        letter="L",
        code="db-not-salvaged",
        outcome=model.UNDECIDED,
        why="no intact data was found, but a damaged db has not been salvaged yet",
        read="not salvaged",
    ),
    Rule(
        letter="M",
        code="start-cross-check-failed",
        outcome=model.UNDECIDED,
        why="the members could start, but an independent check found that they are missing writes",
        clusters="one",
        alive="none",
        data="same",
        histories="one|decided",
        start="can",
        audit="disagrees",
    ),
    Rule(
        letter="N",
        code="rebuild-cross-check-failed",
        outcome=model.UNDECIDED,
        why="an independent check found that a rebuild may lose more writes than first calculated",
        clusters="one",
        alive="none",
        data="same",
        histories="one|decided",
        start="cannot",
        sources="some",
        audit="disagrees",
    ),
)

_FACT_DESCRIPTIONS = {
    "clusters": {
        "one": "the disks belong to one cluster",
        "equal": "the disks belong to several clusters, and no single cluster has the most disks",
        "minority ahead": "a disk from another cluster may have the newest data",
        "lone member": "the remaining WAL data belongs to a one-member cluster",
        "uncounted": "every disk with data was excluded from the recovery",
    },
    "alive": {
        "none": "no member reports a leader",
        "led": "some members report a leader, but too few to form a quorum",
        "quorum": "a quorum of members reports having a leader",
        "all": "every member reports a leader",
        _HAS_LEADER: "at least one member reports a leader",
    },
    "conflict": {
        "none": "no problem was found with the live cluster's data",
        "other cluster": "the running members and most disks belong to different clusters",
        "shared disk": "a member is running on another member's disk",
        "disk ahead": "a stopped member is ahead of the live cluster",
        "disk may be ahead": "a stopped member may be ahead of the live cluster",
        "forced": "the live cluster may have been started with --force-new-cluster",
        "snapshot ahead": "a snapshot is ahead of the live cluster",
        "revision ahead": "--seen-revision is higher than the live cluster's revision",
        "db contradicts wal": "a running member's db contradicts its WAL",
        "bad page": "a running member's db has a bad page",
        "two clusters": "the members are running as two separate clusters",
        "hazard": "there is a danger or an alarm",
        "different data": "the running members have different data",
    },
    "data": {
        "same": "all members, or a majority, agree on the data",
        "tie": "the members' data differs, and no majority agrees",
    },
    "histories": {
        "one|decided": "it is clear which timeline to recover",
        "snapshot": "your snapshot has a higher revision than the disks but cannot be verified",
        "stored backup": "a stored backup has writes that the other data lacks",
        "restored alone": "only one member was restored from a snapshot",
        "lagging diverged": "a lagging member has writes that the others lack",
        "other incarnation": "a db and the WALs have different histories",
        "altered db": "a db has newer writes, but it contradicts the WAL",
        "moved": "the data was moved out of the data dirs",
        "restored over": "a manual restore replaced a WAL that has later writes",
        "snapshots diverge": "the snapshots may be from different timelines",
        "unconfirmed replay": "it is unclear whether the WAL continues a snapshot",
        "no db": "the most up-to-date timeline has no db to rebuild from",
        "open": "the WALs have diverged into several timelines",
        "salvage": "a damaged db may have more writes than any intact source",
    },
    "start": {"can": "the cluster can start as is", "cannot": "the cluster cannot start as is"},
    "sources": {"some": "a rebuild source is available", "none": "nothing was found to rebuild from"},
    "audit": {
        "agrees": "an independent check found no additional lost writes",
        "disagrees": "an independent check found more lost writes than were first counted",
    },
    "read": {
        "all": "all files could be read",
        "not disks": "some files could not be read",
        "not set aside": "an unfinished run has set data aside",
        "not leftovers": "leftover files that may contain etcd data could not be read",
        "not salvaged": "a damaged db has not been salvaged yet",
    },
}


def describe_facts(code: str) -> list[tuple[str, list[str]]]:
    """Explain step by step why the rule ``code`` was selected.

    Return one pair for each of the rule's conditions: a description, and the letters of the rules eliminated at that
    step.
    """
    rule, candidates, steps = _rule_by_code(code), list(RULES), []
    for fact, descriptions in _FACT_DESCRIPTIONS.items():
        if value := getattr(rule, fact):
            before = {other.letter for other in candidates}
            candidates = [
                other for other in candidates if {ANY, *value.split("|")} & set(getattr(other, fact).split("|"))
            ]
            steps.append((descriptions[value], sorted(before - {other.letter for other in candidates})))
    return steps


def rule_reason(code: str) -> str:
    """Return the explanation of the rule ``code``, or an empty string if ``code`` is empty, as in older verdicts."""
    return _rule_by_code(code).why if code else ""


def _rule_by_code(code: str) -> Rule:
    return next(rule for rule in RULES if rule.code == code)


def rule_for(facts: Facts) -> Rule:
    """Return the only rule that matches ``facts``."""
    (rule,) = (rule for rule in RULES if rule.matches(facts))
    return rule
