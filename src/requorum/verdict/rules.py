"""The rule table that maps facts about a cluster to a verdict.

Exactly one rule matches any combination of facts, so the decision that can lose data can be reviewed in one place.
Each rule has a unique code. Related rules share a letter, which appears in reports and must stay stable.
"""

from dataclasses import dataclass, fields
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
    "different data",
    "two clusters",
]
TimelineState = Literal[
    "one",
    "decided",
    "snapshot",
    "restored alone",
    "lagging diverged",
    "other incarnation",
    "altered db",
    "moved",
    "no db",
    "open",
]
ReadState = Literal["all", "not disks", "not set aside", "not leftovers"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The inputs to the rule table.

    - ``clusters``: "one" if the disks identify a single cluster, or else the reason why they do not.
    - ``alive``: how many members report a leader. "led" means some, but fewer than a quorum.
    - ``conflict``: the evidence that contradicts the running members, or "none".
    - ``data``: "same" if the members that applied the same WAL agree or have a majority, or else "tie".
    - ``histories``: "one" timeline, "decided" if one of several can be chosen, or else why the operator must choose.
    - ``start``: whether the cluster can start as is.
    - ``sources``: whether there is a source to rebuild from.
    - ``audit``: whether the cross-check agrees with the computed loss.
    - ``read``: "all" if every file was read, or else the kind of data that was not.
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
    """One row of the rule table: the facts that it matches, its outcome and its reason.

    Each fact field lists the matching values, separated by ``|``. ``ANY`` matches every value.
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

RULES = (
    Rule(
        letter="A",
        code="clusters-equal",
        outcome=model.UNDECIDED,
        why="the disks belong to several clusters, and none has more disks than the others",
        clusters="equal",
    ),
    Rule(
        letter="A",
        code="minority-cluster-ahead",
        outcome=model.UNDECIDED,
        why="most disks belong to one cluster, but a disk from another cluster with the same members may have "
        "a higher revision",
        clusters="minority ahead",
    ),
    Rule(
        letter="A",
        code="lone-member",
        outcome=model.UNDECIDED,
        why="the only WAL left belongs to a one-member cluster, but more members are expected",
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
        why="a stopped member records a higher index or revision than the live cluster, but the evidence that "
        "it is ahead is inconclusive",
        clusters="one",
        alive=_HAS_LEADER,
        conflict="disk may be ahead",
    ),
    Rule(
        letter="B",
        code="live-cluster-forced",
        outcome=model.UNDECIDED,
        why="the live cluster may have been split off with --force-new-cluster, and may lack writes that the "
        "other members have",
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
        code="live-data-differs",
        outcome=model.UNDECIDED,
        why="members are serving different data, and any repair keeps only one version",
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
        letter="D",
        code="healthy",
        outcome=model.HEALTHY,
        why="every member reports a leader, and no conflicting data was found",
        clusters="one",
        alive="all",
        conflict="none",
    ),
    Rule(
        letter="E",
        code="quorum-running",
        outcome=model.REPLACE_MEMBERS,
        why="the cluster has quorum, and no stopped member is known to be ahead of it; a restore would discard "
        "live data",
        clusters="one",
        alive="quorum",
        conflict="none",
    ),
    Rule(
        letter="F",
        code="leader-without-quorum",
        outcome=model.UNDECIDED,
        why="too few members responded for a quorum, but at least one reports a leader, so the cluster may "
        "still be running",
        clusters="one",
        alive="led",
        conflict="none",
    ),
    Rule(
        letter="G",
        code="data-tie",
        outcome=model.UNDECIDED,
        why="members that applied the same WAL have different data, and no version has a majority",
        clusters="one",
        alive="none",
        data="tie",
    ),
    Rule(
        letter="H",
        code="given-snapshot-unverified",
        outcome=model.UNDECIDED,
        why="a snapshot that you supplied is ahead of the disks, but has a wrong checksum or may be from "
        "another incarnation of the cluster",
        clusters="one",
        alive="none",
        data="same",
        histories="snapshot",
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
        why="a db and the WALs are from different incarnations of the cluster, and each may have writes that "
        "the other lacks",
        clusters="one",
        alive="none",
        data="same",
        histories="other incarnation",
    ),
    Rule(
        letter="H",
        code="altered-db-ahead",
        outcome=model.UNDECIDED,
        why="a db has a key-value record that does not match the WAL, but recovering without that db would "
        "lose newer writes",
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
        letter="I",
        code="start-as-is",
        outcome=model.START_AS_IS,
        why="a majority can start on its existing data and includes the most up-to-date WAL, which is proven "
        "to be complete",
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
    Rule(
        letter="K",
        code="nothing-usable",
        outcome=model.NOTHING,
        why="all disks were read and none is usable",
        clusters="one",
        alive="none",
        data="same",
        histories="one|decided",
        start="cannot",
        sources="none",
        read="all",
    ),
    Rule(
        letter="L",
        code="disks-not-read",
        outcome=model.UNDECIDED,
        why="no usable data was found, but some files could not be read",
        clusters="one",
        alive="none",
        data="same",
        histories="one|decided",
        start="cannot",
        sources="none",
        read="not disks",
    ),
    Rule(
        letter="L",
        code="data-set-aside",
        outcome=model.UNDECIDED,
        why="no usable data was found, but an unfinished run has set data aside",
        clusters="one",
        alive="none",
        data="same",
        histories="one|decided",
        start="cannot",
        sources="none",
        read="not set aside",
    ),
    Rule(
        letter="L",
        code="leftovers-not-read",
        outcome=model.UNDECIDED,
        why="no usable data was found, but files near a data dir could not be read",
        clusters="one",
        alive="none",
        data="same",
        histories="one|decided",
        start="cannot",
        sources="none",
        read="not leftovers",
    ),
    Rule(
        letter="M",
        code="start-cross-check-failed",
        outcome=model.UNDECIDED,
        why="the members could start, but the loss cross-check found entries that they lack",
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
        why="a rebuild is possible, but the cross-check found a larger loss than the main computation",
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
        "equal": "several clusters have the same number of disks",
        "minority ahead": "a disk from another cluster may be ahead",
        "lone member": "only a one-member cluster is left",
        "uncounted": "every disk with data was excluded from the recovery",
    },
    "alive": {
        "none": "no member reports a leader",
        "led": "some members report a leader, but fewer than a quorum",
        "quorum": "a quorum reports a leader",
        "all": "every member reports a leader",
        _HAS_LEADER: "at least one member reports a leader",
    },
    "conflict": {
        "none": "no problem was found with the live cluster's data",
        "other cluster": "another cluster is running",
        "shared disk": "a member is running on another member's disk",
        "disk ahead": "a stopped member is ahead of the live cluster",
        "disk may be ahead": "a stopped member may be ahead of the live cluster",
        "forced": "the live cluster may have been started with --force-new-cluster",
        "snapshot ahead": "a snapshot is ahead of the live cluster",
        "revision ahead": "--seen-revision is higher than the live cluster's revision",
        "db contradicts wal": "a running member's db contradicts its WAL",
        "two clusters": "two clusters are running",
        "different data": "the running members have different data",
    },
    "data": {"same": "all members, or a majority, agree on the data", "tie": "the members' data differs"},
    "histories": {
        "one|decided": "the timeline to recover is unambiguous",
        "snapshot": "a supplied snapshot is ahead of the disks and cannot be verified",
        "restored alone": "only one member was restored from a snapshot",
        "lagging diverged": "a lagging member has diverged",
        "other incarnation": "a db is from another incarnation of the cluster",
        "altered db": "the most up-to-date db has a record that does not match its WAL",
        "moved": "the data was moved out of the data dirs",
        "no db": "the most up-to-date timeline has no db",
        "open": "the WALs have diverged into several timelines",
    },
    "start": {"can": "the cluster can start as is", "cannot": "the cluster cannot start as is"},
    "sources": {"some": "a rebuild source is available", "none": "no rebuild source was found"},
    "audit": {"agrees": "the loss cross-check passed", "disagrees": "the loss cross-check failed"},
    "read": {
        "all": "all files could be read",
        "not disks": "some files could not be read",
        "not set aside": "an unfinished run has set data aside",
        "not leftovers": "files near a data dir could not be read",
    },
}


def describe_facts(code: str) -> list[tuple[str, list[str]]]:
    """Return a (description, letters) pair for each condition of the rule ``code``.

    ``letters`` identifies the other rules in the table that this condition is the first to rule out.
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
    """Return the reason text of the rule ``code``, or an empty string for a verdict that was saved without a code."""
    return _rule_by_code(code).why if code else ""


def _rule_by_code(code: str) -> Rule:
    return next(rule for rule in RULES if rule.code == code)


def rule_for(facts: Facts) -> Rule:
    """Return the only rule that matches ``facts``."""
    (rule,) = (rule for rule in RULES if rule.matches(facts))
    return rule
