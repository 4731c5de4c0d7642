"""The decision as a table: one row for each case, and exactly one row for any combination of facts.

The decision that can lose data is readable here, and nowhere else. A row's code identifies it. Related rows share
a letter, which reports have printed since the first release.
``ANY`` stands for every value of a fact.
"""

from dataclasses import dataclass, fields
from typing import Literal

from requorum.verdict import model
from requorum.verdict.codes import RuleCode

ANY = ""
Alive = Literal["none", "led", "quorum", "all"]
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
Histories = Literal[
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
Read = Literal["all", "not disks", "not set aside", "not leftovers"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """What the decision depends on.

    ``clusters``: the disks are of one cluster, or why it is not known which is meant. ``alive``: how many members answer with a
    leader: none, too few for a quorum (led), a quorum, or all. ``conflict``: what contradicts the running members. ``data``:
    members that applied one log agree or a majority settles it (same), or nobody can tell (tie). ``histories``: there is one
    timeline, one of several can be chosen (decided), or why the operator must choose. ``start``: whether the cluster can start
    on its disks. ``sources``: whether there is anything to rebuild from. ``audit``: whether the second loss computation agrees
    with the first. ``read``: everything was read, or what was not.
    """

    clusters: Clusters
    alive: Alive
    conflict: Conflict
    data: Literal["same", "tie"]
    histories: Histories
    start: Literal["can", "cannot"]
    sources: Literal["some", "none"]
    audit: Literal["agrees", "disagrees"]
    read: Read


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """A row: the facts that it is for (several values of one fact are separated by ``|``), the outcome, and why."""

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

    def fits(self, facts: Facts) -> bool:
        """Whether the row is for these facts."""
        return all(
            getattr(self, field.name) == ANY or getattr(facts, field.name) in getattr(self, field.name).split("|")
            for field in fields(facts)
        )


_LIVES = "led|quorum|all"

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
        why="most disks belong to one cluster, but a disk of another cluster of these members may have a higher "
        "revision",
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
        why="the only disks with usable data do not count as this cluster's",
        clusters="uncounted",
    ),
    Rule(
        letter="B",
        code="other-cluster-running",
        outcome=model.UNDECIDED,
        why="the running members belong to another cluster than most disks",
        clusters="one",
        alive=_LIVES,
        conflict="other cluster",
    ),
    Rule(
        letter="B",
        code="running-on-shared-disk",
        outcome=model.UNDECIDED,
        why="a member runs on another member's disk",
        clusters="one",
        alive=_LIVES,
        conflict="shared disk",
    ),
    Rule(
        letter="B",
        code="disk-ahead-of-live",
        outcome=model.UNDECIDED,
        why="a stopped disk has committed writes that the running cluster lacks: replacing that member would lose them",
        clusters="one",
        alive=_LIVES,
        conflict="disk ahead",
    ),
    Rule(
        letter="B",
        code="disk-may-be-ahead-of-live",
        outcome=model.UNDECIDED,
        why="a stopped disk records a higher index or revision than the running cluster, and nothing confirms or "
        "rules out that it is ahead",
        clusters="one",
        alive=_LIVES,
        conflict="disk may be ahead",
    ),
    Rule(
        letter="B",
        code="live-cluster-forced",
        outcome=model.UNDECIDED,
        why="the running cluster may have been forced out of a larger one, whose other disks may have writes that it "
        "lacks",
        clusters="one",
        alive=_LIVES,
        conflict="forced",
    ),
    Rule(
        letter="B",
        code="snapshot-ahead-of-live",
        outcome=model.UNDECIDED,
        why="a snapshot is ahead of the running cluster",
        clusters="one",
        alive=_LIVES,
        conflict="snapshot ahead",
    ),
    Rule(
        letter="B",
        code="seen-revision-ahead-of-live",
        outcome=model.UNDECIDED,
        why="a revision was served that the running cluster has not reached",
        clusters="one",
        alive=_LIVES,
        conflict="revision ahead",
    ),
    Rule(
        letter="C",
        code="live-db-contradicts-wal",
        outcome=model.UNDECIDED,
        why="a running member's db contradicts its own WAL",
        clusters="one",
        alive=_LIVES,
        conflict="db contradicts wal",
    ),
    Rule(
        letter="C",
        code="live-data-differs",
        outcome=model.UNDECIDED,
        why="members serve with different data: whatever is done next makes one of them right",
        clusters="one",
        alive=_LIVES,
        conflict="different data",
    ),
    Rule(
        letter="C",
        code="two-clusters-running",
        outcome=model.UNDECIDED,
        why="members run as two clusters, and clients may write to either",
        clusters="one",
        alive=_LIVES,
        conflict="two clusters",
    ),
    Rule(
        letter="D",
        code="healthy",
        outcome=model.HEALTHY,
        why="every member answers with a leader, and nothing contradicts them",
        clusters="one",
        alive="all",
        conflict="none",
    ),
    Rule(
        letter="E",
        code="quorum-running",
        outcome=model.REPLACE_MEMBERS,
        why="a quorum serves, and no stopped disk proves more than it has: a restore would throw away what it holds",
        clusters="one",
        alive="quorum",
        conflict="none",
    ),
    Rule(
        letter="F",
        code="leader-without-quorum",
        outcome=model.UNDECIDED,
        why="a member answers with a leader, although too few are seen for a quorum: what lives is never stopped by a"
        " count",
        clusters="one",
        alive="led",
        conflict="none",
    ),
    Rule(
        letter="G",
        code="data-tie",
        outcome=model.UNDECIDED,
        why="members that went through one log hold different data, and none has a majority",
        clusters="one",
        alive="none",
        data="tie",
    ),
    Rule(
        letter="H",
        code="given-snapshot-unverified",
        outcome=model.UNDECIDED,
        why="a snapshot that you gave is ahead of the disks, but has a wrong checksum or may be from another "
        "incarnation of the cluster",
        clusters="one",
        alive="none",
        data="same",
        histories="snapshot",
    ),
    Rule(
        letter="H",
        code="restored-on-one-member",
        outcome=model.UNDECIDED,
        why="one member was restored from a snapshot that the others do not contain",
        clusters="one",
        alive="none",
        data="same",
        histories="restored alone",
    ),
    Rule(
        letter="H",
        code="lagging-disk-diverged",
        outcome=model.UNDECIDED,
        why="a disk that seems to lag has writes that the others lack",
        clusters="one",
        alive="none",
        data="same",
        histories="lagging diverged",
    ),
    Rule(
        letter="H",
        code="db-other-incarnation",
        outcome=model.UNDECIDED,
        why="a db is from another incarnation of the cluster than the WALs, and each may have writes that the other "
        "lacks",
        clusters="one",
        alive="none",
        data="same",
        histories="other incarnation",
    ),
    Rule(
        letter="H",
        code="altered-db-ahead",
        outcome=model.UNDECIDED,
        why="a db with an altered record goes further than everything that can be rebuilt without it",
        clusters="one",
        alive="none",
        data="same",
        histories="altered db",
    ),
    Rule(
        letter="H",
        code="data-moved",
        outcome=model.UNDECIDED,
        why="no data dir has data, because it was moved or set aside",
        clusters="one",
        alive="none",
        data="same",
        histories="moved",
    ),
    Rule(
        letter="H",
        code="newest-timeline-has-no-db",
        outcome=model.UNDECIDED,
        why="the timeline that goes furthest has no db to rebuild from, but another timeline has one",
        clusters="one",
        alive="none",
        data="same",
        histories="no db",
    ),
    Rule(
        letter="H",
        code="timelines-diverge",
        outcome=model.UNDECIDED,
        why="the logs tell several histories under one name, and each holds what the others lack",
        clusters="one",
        alive="none",
        data="same",
        histories="open",
    ),
    Rule(
        letter="I",
        code="start-as-is",
        outcome=model.START_AS_IS,
        why="a majority can start on its own disks, one of them holds the highest log, and it is proven that this is "
        "all",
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
        why="the disks cannot be started as they are, and what loses least is known",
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
        why="everything was read, and nothing of it can be used",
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
        why="nothing that was read can be used, but not everything could be read",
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
        why="nothing that was read can be used, but an unfinished run has set data aside",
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
        why="nothing that was read can be used, but files near a data dir could not be read",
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
        why="the members could start, but the second computation of the loss finds entries that they lack",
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
        why="there is something to rebuild from, but the second computation of its loss finds more than the first",
        clusters="one",
        alive="none",
        data="same",
        histories="one|decided",
        start="cannot",
        sources="some",
        audit="disagrees",
    ),
)

_IN_WORDS = {
    "clusters": {
        "one": "the disks are of one cluster",
        "equal": "several clusters have equally many disks",
        "minority ahead": "a disk of another cluster may be ahead",
        "lone member": "only a one-member cluster is left",
        "uncounted": "only disks that do not count have data",
    },
    "alive": {
        "none": "no member answers with a leader",
        "led": "fewer members than a quorum answer with a leader",
        "quorum": "a quorum answers with a leader",
        "all": "every member answers with a leader",
        _LIVES: "a member answers with a leader",
    },
    "conflict": {
        "none": "nothing contradicts what is served",
        "other cluster": "another cluster is running",
        "shared disk": "a member runs on another member's disk",
        "disk ahead": "a stopped disk contradicts what is served",
        "disk may be ahead": "a stopped disk may be ahead of the running cluster",
        "forced": "the running cluster may have been forced",
        "snapshot ahead": "a snapshot is ahead of the running cluster",
        "revision ahead": "a seen revision is ahead of the running cluster",
        "db contradicts wal": "a running member's db contradicts its WAL",
        "two clusters": "two clusters are running",
        "different data": "the members that serve contradict each other",
    },
    "data": {"same": "the members' data agrees, or a majority settles it", "tie": "the members' data differs"},
    "histories": {
        "one|decided": "there is one history to go on with",
        "snapshot": "a given snapshot is ahead and cannot be verified",
        "restored alone": "one member alone was restored",
        "lagging diverged": "a lagging disk has diverged",
        "other incarnation": "a db is from another incarnation",
        "altered db": "an altered db goes furthest",
        "moved": "the data was moved away",
        "no db": "the newest timeline has no db",
        "open": "there are several histories",
    },
    "start": {"can": "the disks can be started as they are", "cannot": "the disks cannot be started as they are"},
    "sources": {"some": "there is something to rebuild from", "none": "nothing was found to rebuild from"},
    "audit": {"agrees": "a second count of the loss agrees", "disagrees": "a second count of the loss disagrees"},
    "read": {
        "all": "everything could be read",
        "not disks": "not everything could be read",
        "not set aside": "an unfinished run has set data aside",
        "not leftovers": "files near a data dir could not be read",
    },
}


def facts_of(code: str) -> list[tuple[str, list[str]]]:
    """Return each fact of the row ``code`` in words, with the letters whose last row that fact rules out."""
    rule, left, way = _row(code), list(RULES), []
    for fact, words in _IN_WORDS.items():
        if value := getattr(rule, fact):
            before = {other.letter for other in left}
            left = [other for other in left if {ANY, *value.split("|")} & set(getattr(other, fact).split("|"))]
            way.append((words[value], sorted(before - {other.letter for other in left})))
    return way


def why_of(code: str) -> str:
    """Return the reason for the row ``code``; empty for a verdict saved without one."""
    return _row(code).why if code else ""


def _row(code: str) -> Rule:
    return next(rule for rule in RULES if rule.code == code)


def rule_for(facts: Facts) -> Rule:
    """The one row for these facts."""
    (rule,) = (rule for rule in RULES if rule.fits(facts))
    return rule
