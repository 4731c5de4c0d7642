"""What a db claims, held against what can be checked.

bbolt has no page checksums: index, term, revision, members of a db are claims. Each is held against the log beside it,
against its own records, and against the other members. What contradicts is named, and counts for nothing.
"""

import re
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Sequence
from dataclasses import dataclass, field

from requorum.evidence.model import (
    MOST_COMPACTIONS,
    Comparison,
    DbEvidence,
    LogEvidence,
    MemberEvidence,
    Unknown,
)
from requorum.evidence.timelines import founded, restored_with
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.model import Finding


@dataclass(frozen=True, slots=True, kw_only=True)
class DbChecks:
    """``refuted`` dbs count for nothing, and are a source of last resort at best; ``unfit`` ones hold good records, but must
    not be started: each with the reason. ``altered`` are those of the unfit in which some record is another than was written:
    what is built on them may be wrong in more than that. ``elsewhere`` are those of the refuted whose records are all in the db
    of a member that counts, too: nothing is lost with them. ``alone`` are those that were restored from a snapshot
    which the others do not hold, each with the reason. ``joined`` are those that were restored beside the others, and have taken
    their entries since; ``forced`` those that were made a cluster of their own, and whose logs do not tell what they did then."""

    refuted: dict[str, str]
    unfit: dict[str, str]
    altered: dict[str, str]
    elsewhere: frozenset[str] = frozenset()
    alone: dict[str, str] = field(default_factory=dict)
    joined: tuple[str, ...] = ()
    forced: tuple[str, ...] = ()

    @property
    def apart(self) -> Doubt | None:
        """Which of them may have acknowledged what the others do not hold, and why; None where none has."""
        for name, why in self.alone.items():
            return Reason("restored-alone", f"{name}: {why}")
        if self.joined:
            # A write that is bound to a condition, as each of Kubernetes' is, may have been done there and nowhere else.
            return Reason(
                "restored-member-joined",
                f"{' and '.join(self.joined)} ran with the others on data that was put there, or restored from a snapshot: what "
                f"clients were told there, the others may not hold",
            )
        if self.forced:
            return Reason(
                "forced-member",
                f"{' and '.join(self.forced)} threw all others out (--force-new-cluster?), and the log does not tell what was "
                f"written there since: it may have been acknowledged",
            )
        return None

    @property
    def contradicted(self) -> frozenset[str]:
        """The members of whose dbs something contradicts."""
        return frozenset((*self.refuted, *self.unfit))

    def findings(self) -> tuple[Finding, ...]:
        """What there is to say of them."""
        return tuple(
            Finding(
                code="db-contradicted", level="danger", subject=name, text=f"its db contradicts what is checked: {why}"
            )
            for name, why in {**self.unfit, **self.refuted}.items()
        )


def check(
    members: Sequence[MemberEvidence], compared: Sequence[Comparison] = (), removed: Sequence[str] = ()
) -> DbChecks:
    """Hold the dbs of members that count against their logs, their records and each other. ``removed``: members that are none any
    more, whose dbs are what this history wrote."""
    refuted: dict[str, str] = {}
    unfit: dict[str, str] = {}
    altered: dict[str, str] = {}
    for member in members:
        db = member.readable_db
        if not isinstance(db, DbEvidence):
            continue
        footing = db.alignment if db.alignment else None
        if footing is not None and footing.kind == "refuted":
            refuted[member.name] = f"this log did not make it ({footing.why})"
        elif footing is not None and footing.kind == "altered":
            altered[member.name] = unfit[member.name] = f"the log says that it was altered ({footing.why})"
        elif footing is not None and footing.kind == "moved":
            where = "behind" if db.consistent_index < footing.index else "ahead of"
            unfit[member.name] = (
                f"its index {db.consistent_index} is {where} its data, which goes up to entry {footing.index} ({footing.why})"
            )
        elif footing is not None and footing.kind == "unclear":
            unfit[member.name] = (
                f"its index {db.consistent_index} is not where its data ends: that is at entry {footing.index} or a later one "
                f"that wrote the same ({footing.why})"
            )
        elif not (footing is not None and footing.kind in ("records", "start")):
            why = _beyond_all(member, members)
            if why:
                refuted[member.name] = why
        why = _restored_beside(member, members)
        if why:
            refuted[member.name] = why
        why = _compacted(member, members)
        if why:
            refuted[member.name] = why
        why = _names_others(member, db)
        if why and footing is not None and footing.kind in ("records", "moved", "unclear"):
            unfit.setdefault(member.name, why)
        elif why:
            refuted.setdefault(member.name, f"this log did not make it ({why})")
        why = _term(member) or _storage(db)
        if why:
            unfit.setdefault(member.name, why)
    sound = [
        member for member in members if member.readable_db and member.readable_db.sound and member.name not in refuted
    ]
    for name, why in (*_outvoted(sound), *_compacted_otherwise(sound)):
        unfit.setdefault(name, why)
    return DbChecks(
        refuted=refuted,
        unfit={name: why for name, why in unfit.items() if name not in refuted},
        altered={name: why for name, why in altered.items() if name not in refuted},
        elsewhere=frozenset(
            member.name
            for member in members
            if member.name in refuted
            and member.readable_db
            and _elsewhere(
                member.name,
                member.readable_db,
                compared,
                {*removed, *(other.name for other in members)} - {*refuted, *altered},
            )
        ),
        alone={
            member.name: why
            for member in members
            if member.name in refuted
            and (why := _restored_alone(member, [other for other in members if other.name not in refuted], compared))
        },
        joined=tuple(member.name for member in members if _joined(member, members, refuted.get(member.name, ""))),
        forced=tuple(member.name for member in members if _threw_others_out(member, members)),
    )


def _threw_others_out(member: MemberEvidence, members: Sequence[MemberEvidence]) -> bool:
    """Whether a db says that members were removed that vote by the others' highest log, and the log beside it does not come so
    far: a db lags behind what was acknowledged."""
    db, log = member.db, member.log
    others = [other.wal for other in members if other is not member and other.wal]
    highest = max((other for other in others if other.voter_sets), key=lambda other: other.last, default=None)
    if highest is None or not isinstance(db, DbEvidence) or not set(highest.voter_sets[-1].voters) & set(db.removed):
        return False
    return not (isinstance(log, LogEvidence) and log.end_is_read and log.last_index >= db.consistent_index)


def _joined(member: MemberEvidence, members: Sequence[MemberEvidence], why: str) -> bool:
    """Whether a disk that was restored beside the others, or whose db is of another life than any log that is left, has taken
    entries since: every member's own comes first, and those are no client's."""
    log, db = member.log, member.db
    if isinstance(log, LogEvidence):
        others = [other.log for other in members if other is not member]
        return bool(restored_beside(log, others)) and log.last_index > (log.restored_at or 0)
    if not isinstance(db, DbEvidence) or not db.sound:
        return False
    refuted = db.alignment is not None and db.alignment.kind == "refuted"
    restored = refuted or bool(_restored_beside(member, members))
    return bool(why) and restored and db.consistent_index > founded(members)


def _restored_alone(member: MemberEvidence, others: Sequence[MemberEvidence], compared: Sequence[Comparison]) -> str:
    """Why the others do not hold what a disk was restored from: they began with nothing, and have not come so far since, or came
    there with other records. Where a backup was restored on one member, and the others were started empty, it is on that one."""
    saved = restored_with(member, founded(others))
    reached = max(map(_at_most, others), default=0)
    empty = all(other.readable_db.revision < 2 for other in others if other.readable_db)
    if reached and empty and member.wal is None and _at_most(member) > 1:
        return f"it comes to revision {_at_most(member)}, its log is gone, and the dbs of the others hold nothing yet"
    if not saved or not reached or not _restored_beside(member, others):
        return ""
    if saved > reached:
        return (
            f"it was restored from a snapshot of revision {saved} or later, and the others, which began with nothing, have come "
            f"to {reached} only: they do not hold what is in it"
        )
    if empty:
        return (
            "it was restored from a snapshot, and the dbs of the others, which began with nothing, hold nothing yet that could "
            "be compared with it"
        )
    names = {other.name for other in others}
    for comparison in compared:
        mine = [stand.value for stand in comparison.stands if stand.member == member.name]
        theirs = {stand.value for stand in comparison.stands if stand.member in names}
        if 1 < comparison.records_up_to <= saved and mine and theirs and mine[0] not in theirs:
            return (
                f"it was restored from a snapshot, and up to revision {comparison.records_up_to} that holds other records than "
                f"the others, which began with nothing"
            )
    return ""


def _at_most(member: MemberEvidence) -> int:
    """The revision that a member's disk comes to at most, as far as it was written; 0 where its db tells none."""
    if member.readable_db is None or not member.readable_db.sound:
        return 0
    return max(member.readable_db.revision, member.replay.revision if member.replay else 0) - member.readable_db.bumped


def _elsewhere(name: str, db: DbEvidence, compared: Sequence[Comparison], others: Collection[str]) -> bool:
    """Whether one of ``others`` had the same records when it was at this db's revision."""
    for comparison in compared:
        values = {stand.member: stand.value for stand in comparison.stands}
        if name in values and comparison.records_up_to == db.revision:
            return any(values.get(other) == values[name] for other in others)
    return False


def restored_beside(log: LogEvidence | Unknown, others: Sequence[LogEvidence | Unknown]) -> str:
    """Why a disk was restored from a snapshot beside others that go on: with the cluster's own token the ids are the same,
    and so are the members' entries, but the others' logs say what the store held behind those: nothing."""
    if not isinstance(log, LogEvidence) or not log.restored_at:
        return ""
    if any(
        isinstance(other, LogEvidence) and other.restored_at == 0 and other.cluster_id == log.cluster_id
        for other in others
    ):
        return (
            f"it was restored from a snapshot at entry {log.restored_at}, where other members' logs begin with nothing"
        )
    return ""


def _restored_beside(member: MemberEvidence, members: Sequence[MemberEvidence]) -> str:
    """The same of a disk, also where only its db is left."""
    others = [other.log for other in members if other is not member]
    if isinstance(member.log, LogEvidence) or not restored_with(member, founded(members)):
        return restored_beside(member.log, others)
    if any(isinstance(other, LogEvidence) and other.restored_at == 0 for other in others):
        return "it was restored from a snapshot, where other members' logs begin with nothing"
    return ""


def _beyond_all(member: MemberEvidence, members: Sequence[MemberEvidence]) -> str:
    """An index that no log reaches, of a db that holds no more than others: nothing corroborates it."""
    assert member.readable_db
    logs = [other.wal for other in members if other.wal]
    ends = [max([log.last_index, log.commit, *(run.last for run in log.unreadable)]) for log in logs]
    if not ends or member.readable_db.consistent_index <= max(ends):
        return ""
    others = [
        other.readable_db.revision
        for other in members
        if other.readable_db and other is not member and other.readable_db.consistent_index <= max(ends)
    ]
    others += [
        other.replay.revision
        for other in members
        if other.replay and other is not member and other.replay.to_index <= max(ends)
    ]
    if not others or member.readable_db.revision > max(others):
        return ""
    return (
        f"its index {member.readable_db.consistent_index} lies beyond every log (they end at {max(ends)}), and its revision "
        f"{member.readable_db.revision} does not"
    )


def _compacted(member: MemberEvidence, members: Sequence[MemberEvidence]) -> str:
    """A compaction that its records do not bear out: etcd would open the store at that revision."""
    assert member.readable_db
    db = member.readable_db
    if db.revision == db.last_revision or (db.last_revision < 2 and db.revision < 2):
        return ""
    if any(other.wal and db.revision in other.wal.compactions for other in members):
        return ""
    if any(
        other.readable_db and other is not member and other.readable_db.compact_revision == db.compact_revision
        for other in members
    ):
        return ""
    return f"it says that it was compacted at revision {db.revision}, and its last record is of revision {db.last_revision}"


def _names_others(member: MemberEvidence, db: DbEvidence) -> str:
    """That none of the members in a db is one of the log beside it. Every restore of three members ends at entry 3, so the index
    does not tell two restores apart; and etcd 3.6 and later die where the log changes a member that the db does not have."""
    if member.wal is None:
        return ""
    known = {number for voter_set in member.wal.voter_sets for number in (*voter_set.voters, *voter_set.learners)}
    known |= set(member.wal.founders)
    named = {peer.id for peer in db.peers}
    return "it names other members than the log" if known and named and not known & named else ""


def _term(member: MemberEvidence) -> str:
    """A term that the log's entry at its index does not have: etcd would not save its index any more."""
    assert member.readable_db
    if not member.readable_db.term or member.wal is None:
        return ""
    index = member.readable_db.consistent_index
    term = next((run.term for run in member.wal.runs if run.first <= index <= run.last), 0)
    if term and term != member.readable_db.term:
        return f"it says that entry {index} is of term {member.readable_db.term}, the log says {term}"
    if not term and member.readable_db.term > member.wal.last_term > 0:
        return f"it is of term {member.readable_db.term}, the log ends in term {member.wal.last_term}"
    return ""


def _storage(db: DbEvidence) -> str:
    """Why a db's storage version cannot be what an etcd wrote; empty where it can. etcd 3.6 and later do not start on another
    major version, or on one that they do not know. It is the cluster's version, or the one before while that is being raised.
    etcd's source: storage/schema/migration.go and monitor.go."""
    if not db.storage_version:
        return ""
    stored, cluster = (
        re.fullmatch(r"3\.(\d{1,3})\.\d{1,3}", version) for version in (db.storage_version, db.cluster_version)
    )
    if stored and (not cluster or 0 <= int(cluster[1]) - int(stored[1]) <= 1):
        return ""
    return f"its storage version {db.storage_version!r} is none that goes with the cluster's, {db.cluster_version or 'unknown'}"


def _compacted_otherwise(members: Sequence[MemberEvidence]) -> list[tuple[str, str]]:
    """Dbs that say they were compacted at a revision that no other db and no log names, while two others agree on one, and no
    entry in between can have made the difference. etcd would go on compacting at that revision."""
    dbs = {member.name: member.readable_db for member in members if member.readable_db}
    logs = [member.wal for member in members if member.wal]
    told = {revision for log in logs for revision in log.compactions}
    votes = Counter(db.compact_revision for db in dbs.values())
    out = []
    for name, db in dbs.items():
        if votes[db.compact_revision] > 1 or db.compact_revision in told:
            continue
        others = [other for other in dbs.values() if votes[other.compact_revision] > 1]
        if any(_cannot_be(db, other, told, logs) for other in others):
            revision = others[0].compact_revision
            out.append(
                (name, f"it says that it was compacted at revision {db.compact_revision}, others were at {revision}")
            )
    return out


def _cannot_be(db: DbEvidence, other: DbEvidence, told: Collection[int], logs: Sequence[LogEvidence]) -> bool:
    """Whether no entry between two dbs can have compacted the one and not the other: a store is only compacted further up, and
    where a log tells of all these entries, it tells of their compactions."""
    first, last = sorted((db.consistent_index, other.consistent_index))
    lower, higher = (db, other) if db.consistent_index <= other.consistent_index else (other, db)
    if lower.compact_revision > higher.compact_revision:
        return True
    known = any(
        log.classified_above <= first and log.last_index >= last and len(log.compactions) < MOST_COMPACTIONS
        for log in logs
    )
    return known and higher.compact_revision not in told


_Facts = Callable[[DbEvidence], Hashable]
_SHARED: tuple[tuple[str, _Facts, bool], ...] = (
    ("cluster version", lambda db: db.cluster_version, False),
    ("users and roles", lambda db: db.auth_enabled, False),
    ("members", lambda db: frozenset((peer.id, peer.name, peer.peer_urls, peer.learner) for peer in db.peers), True),
    (
        "configuration",
        lambda db: (frozenset(db.configuration[0]), frozenset(db.configuration[1])) if db.configuration[0] else None,
        True,
    ),
)
"""What the dbs of one cluster have in common, unless an entry that changes it lies between them; None where one does not say:
etcd 3.4 keeps no configuration in its db, and in an upgrade it runs beside 3.5. The flag marks facts about membership."""


def _outvoted(members: Sequence[MemberEvidence]) -> list[tuple[str, str]]:
    """Dbs that say something else of the cluster than a majority of at least three."""
    dbs = {member.name: member.readable_db for member in members if member.readable_db}
    if len(dbs) < 3 or _changed_between(members):
        return []
    apart = {member.name for member in members if _knows_more_members(member, members)}
    out = []
    for what, fact, of_membership in _SHARED:
        votes = Counter(said for db in dbs.values() if (said := fact(db)) is not None)
        value, most = votes.most_common(1)[0] if votes else (None, 0)
        if len(votes) > 1 and 2 * most > len(dbs):
            out += [
                (name, f"its {what} is another than that of most members")
                for name, db in dbs.items()
                if fact(db) not in (value, None) and not (name in apart and of_membership)
            ]
    return out


def _knows_more_members(member: MemberEvidence, members: Sequence[MemberEvidence]) -> bool:
    """Whether a db is ahead of every log, and names all members that they do, and more: that somebody joined is told by entries
    which are gone, with disks that were emptied or went back in time."""
    logs = [other.wal for other in members if other.wal and other.wal.voter_sets]
    if member.readable_db is None or not logs:
        return False
    highest = max(logs, key=lambda log: log.last)
    named = {peer.id for peer in member.readable_db.peers}
    known = {*highest.voter_sets[-1].voters, *highest.voter_sets[-1].learners}
    return member.readable_db.consistent_index > max(log.last_index for log in logs) and named > known


def _changed_between(members: Sequence[MemberEvidence]) -> bool:
    """Whether an entry between the members' indexes may have changed what they have in common."""
    indexes = [member.readable_db.consistent_index for member in members if member.readable_db]
    changes = [index for member in members if member.wal for index in member.wal.shared_changes]
    return any(min(indexes) < index <= max(indexes) for index in changes)
