"""Check each db against its WAL, its own records and the other members.

bbolt has no page checksums, so a db's index, term, revision and member list can be silently wrong. A db that fails a
check is reported and is not trusted.
"""

import re
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.model import (
    MAX_COMPACTIONS,
    Comparison,
    DbEvidence,
    LogEvidence,
    MemberEvidence,
    MergedWal,
    Unknown,
)
from requorum.survey.evidence.timelines import count_bootstrap_entries, member_restore_revision, wiped_after_restore
from requorum.verdict.cluster.restore_points import describe_later_restore
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.model import Finding

_WIPED = "the member was bootstrapped with no data, but the cluster was restored from a snapshot"


@dataclass(frozen=True, slots=True, kw_only=True)
class DbChecks:
    """The members whose dbs failed a consistency check. Each dict maps a member name to the reason.

    - ``rejected``: the db is not trusted, and is offered for a rebuild only as a last resort.
    - ``unstartable``: the records are usable, but etcd must not be started on the db.
    - ``altered``: the db is unstartable because a record differs from its WAL entry. A replay may spread the error.
    - ``index_in_doubt``: the db counts as altered because a replay from its index may repeat or skip entries.
    - ``redundant``: the db is rejected, but a trusted db has all of its records.
    - ``restored_alone``: the db was restored from a snapshot whose data the other members lack.
    - ``restored_and_joined``: the member was restored separately, and then received entries from the others.
    - ``forced``: the member ran with ``--force-new-cluster``, and its WAL does not show all writes since then.
    - ``served_reapplied``: the db applied entries twice, and a later request may have had a different result on it.
    - ``served_skipped``: the db is an old copy that skips a write, and the member ran on after the copy was made.

    No db is both ``rejected`` and ``unstartable``. Every ``altered`` db is ``unstartable``, and every ``redundant`` or
    ``restored_alone`` db is ``rejected``.
    """

    rejected: dict[str, str]
    unstartable: dict[str, str]
    altered: dict[str, str]
    index_in_doubt: frozenset[str] = frozenset()
    redundant: frozenset[str] = frozenset()
    restored_alone: dict[str, str] = field(default_factory=dict)
    restored_and_joined: tuple[str, ...] = ()
    forced: tuple[str, ...] = ()
    served_reapplied: tuple[str, ...] = ()
    served_skipped: tuple[str, ...] = ()

    @property
    def unbounded(self) -> Doubt | None:
        """The reason why the loss cannot be bounded, or None.

        A member whose db failed a check may have acknowledged writes that the other members lack.
        """
        for name, reason in self.restored_alone.items():
            return Reason("restored-alone", f"{name}: {reason}")
        if self.restored_and_joined:
            # A conditional write may have succeeded on this member only, and every Kubernetes write is conditional.
            return Reason(
                "restored-member-joined",
                f"{join_names(self.restored_and_joined)} used copied or restored data while running in the "
                "cluster, and may have acknowledged writes that the other members lack",
            )
        if self.forced:
            return Reason(
                "forced-member",
                f"{join_names(self.forced)} removed all other members (possibly with `--force-new-cluster`), "
                "and may have acknowledged later writes that the WAL does not show",
            )
        if self.served_skipped:
            return Reason(
                "data-diverged",
                f"{join_names(self.served_skipped)} may have skipped a write after a restart (etcd#13766), and then "
                "acknowledged conditional writes that fail in a replay",
            )
        if self.served_reapplied:
            return Reason(
                "data-diverged",
                f"{join_names(self.served_reapplied)} applied entries twice, and may then have acknowledged "
                "conditional writes that failed on the other members",
            )
        return None

    @property
    def contradicted(self) -> frozenset[str]:
        """The names of the members whose dbs failed a consistency check."""
        return frozenset((*self.rejected, *self.unstartable))

    def findings(self) -> tuple[Finding, ...]:
        """Return a finding for each db that failed a check."""
        return tuple(
            Finding(code="db-contradicted", level="danger", subject=name, text=f"failed a consistency check: {reason}")
            for name, reason in {**self.unstartable, **self.rejected}.items()
        )


def check_dbs(
    members: Sequence[MemberEvidence],
    compared: Sequence[Comparison] = (),
    removed: Sequence[str] = (),
    merged: Sequence[MergedWal] = (),
) -> DbChecks:
    """Check the dbs of ``members`` against their WALs, their own records and each other.

    ``removed`` names the removed members whose dbs were verified against this timeline's WAL.
    """
    # A member that was wiped in a restored cluster would make all the others look separately restored. Its empty db is
    # rejected, and the member is no evidence in any later check.
    wiped = wiped_after_restore(members)
    empty_dbs = {member.name: _WIPED for member in members if member.name in wiped and member.readable_db}
    members = [member for member in members if member.name not in wiped]

    rejected = empty_dbs | _reasons_by_name(members, lambda member: _why_rejected(member, members, merged))
    accepted = [member for member in members if member.name not in rejected]
    index_doubts = _reasons_by_name(members, lambda member: _why_index_in_doubt(member, members, merged))
    altered = _reasons_by_name(accepted, lambda member: _why_altered(member, index_doubts))
    trusted = {*removed, *(member.name for member in members)} - {*rejected, *altered}
    untrusted = [member for member in members if member.name in rejected]
    return DbChecks(
        rejected=rejected,
        unstartable=_find_unstartable(accepted, members, altered),
        altered=altered,
        index_in_doubt=frozenset(index_doubts),
        redundant=frozenset(empty_dbs).union(
            _names(untrusted, lambda member: _is_redundant(member, compared, trusted))
        ),
        restored_alone=_reasons_by_name(untrusted, lambda member: _check_restored_alone(member, accepted, compared)),
        restored_and_joined=_names(members, lambda member: _joined_after_restore(member, members, rejected)),
        forced=_names(members, lambda member: _was_forced(member, members)),
        served_skipped=_names(members, _ran_after_skipping),
        served_reapplied=_names(members, _ran_after_reapplying),
    )


def _reasons_by_name(members: Sequence[MemberEvidence], check: Callable[[MemberEvidence], str]) -> dict[str, str]:
    """Return the message of ``check`` for each member that fails it, in the order of ``members``."""
    return {member.name: reason for member in members if (reason := check(member))}


def _names(members: Sequence[MemberEvidence], matches: Callable[[MemberEvidence], bool]) -> tuple[str, ...]:
    return tuple(member.name for member in members if matches(member))


def _why_rejected(member: MemberEvidence, members: Sequence[MemberEvidence], merged: Sequence[MergedWal]) -> str:
    """Return the first reason not to trust the member's db, or an empty string."""
    db = member.readable_db
    if db is None:
        return ""
    # etcd would raise its revision to a corrupt compact revision.
    if reason := _check_compact_revision(member, db, members):
        return reason
    # A restore on one member, under the old token, gives it the cluster's IDs with different data.
    if reason := _check_separate_restore(member, members):
        return reason
    alignment = db.known_footing
    # The db or the WAL was replaced.
    if alignment and alignment.kind == "refuted":
        return f"replaying the WAL cannot produce this db ({alignment.why})"
    # The record that matches no entry may be right. Taking it for a flipped bit would drop an acknowledged write.
    if alignment and alignment.kind == "altered" and _discarded_writes_alone(member.known_log):
        return f"the db may have applied entries that `--force-new-cluster` then cut from the WAL ({alignment.why})"
    # A corrupt index would make a db without newer data look ahead of every WAL.
    index_unchecked = alignment is None or alignment.kind == "beyond"
    if index_unchecked and (reason := check_index_beyond_wals(member, db, members, merged)):
        return reason
    # The db and the WAL are from two different restores. If the records match the WAL, the db is only unstartable.
    records_match = alignment is not None and alignment.kind in ("records", "moved", "unclear")
    if not records_match and (reason := _check_member_list(member, db)):
        return f"replaying the WAL cannot produce this db ({reason})"
    return ""


def _discarded_writes_alone(wal: LogEvidence | None) -> bool:
    """Return whether a WAL has replaced writes, and its member is the only voter.

    ``--force-new-cluster`` discards the entries after the saved commit index. etcd applies an entry before it saves that.
    """
    return bool(wal and wal.overwritten_writes and wal.voter_sets and wal.voter_sets[-1].voters == (wal.member_id,))


def _why_index_in_doubt(member: MemberEvidence, members: Sequence[MemberEvidence], merged: Sequence[MergedWal]) -> str:
    """Return why a replay from the db's consistent index may repeat or skip entries, or an empty string."""
    db = member.readable_db
    if db is None or db.known_footing:
        return ""
    if check_index_beyond_wals(member, db, members, merged):
        return ""  # the db is rejected instead
    return _check_unconfirmed_index(member.known_log, db)


def _why_altered(member: MemberEvidence, index_doubts: Mapping[str, str]) -> str:
    """Return why a replay onto the member's db may produce wrong data, or an empty string."""
    db = member.readable_db
    # etcd does not notice a flipped bit in a key or value.
    if db and db.known_footing and db.known_footing.kind == "altered":
        return f"the db's data does not match the WAL entries ({db.known_footing.why})"
    return index_doubts.get(member.name, "")


def _find_unstartable(
    accepted: Sequence[MemberEvidence], members: Sequence[MemberEvidence], altered: Mapping[str, str]
) -> dict[str, str]:
    """Return the first reason against starting etcd, by name, for each of the ``accepted`` members that has one."""
    unstartable = _reasons_by_name(accepted, lambda member: _why_unstartable(member, members, altered))
    # Metadata has no checksum either, so the sound dbs outvote a corrupt value.
    sound = [member for member in accepted if member.sound_db]
    for name, reason in (*_metadata_outliers(sound), *_compaction_outliers(sound)):
        unstartable.setdefault(name, reason)
    return unstartable


def _why_unstartable(member: MemberEvidence, members: Sequence[MemberEvidence], altered: Mapping[str, str]) -> str:
    """Return the first reason not to start etcd on a db that was not rejected, or an empty string."""
    db = member.readable_db
    if db is None:
        return ""
    if member.name in altered:
        return altered[member.name]
    return (
        _check_index_matches_data(db)  # etcd would skip entries (etcd#13766) or apply them twice
        or _check_member_list(member, db)  # etcd 3.6 would crash at a membership change
        or _check_term(member.known_log, db)  # etcd could stop saving its consistent index
        or _check_storage_version(db)  # etcd 3.6 would refuse to start
        or describe_later_restore(member, members)  # the leader would resend writes that the snapshot already has
    )


def _check_index_matches_data(db: DbEvidence) -> str:
    """Return a message if the db's data does not end at its consistent index, or else an empty string."""
    alignment = db.known_footing
    if alignment is None:
        return ""
    if alignment.kind == "moved":
        direction = "behind" if db.consistent_index < alignment.index else "ahead of"
        return (
            f"the db's consistent index {db.consistent_index} is {direction} its data: the data actually "
            f"ends at entry {alignment.index} ({alignment.why})"
        )
    if alignment.kind == "unclear":
        return (
            f"the db's consistent index {db.consistent_index} does not match its data; the data ends either "
            f"at entry {alignment.index} or at a later entry that wrote the same values ({alignment.why})"
        )
    return ""


def describe_failed_check(member: MemberEvidence, members: Sequence[MemberEvidence]) -> str:
    """Return why the revision in the member's db cannot be trusted, or an empty string if no check failed."""
    db = member.readable_db
    if db is None:
        return ""
    if not db.sound:
        return "the db is damaged"
    if db.known_footing and db.known_footing.kind == "refuted":
        return db.known_footing.why or "replaying the WAL cannot produce the db"
    # Compaction can remove the last records of a db that lags, so the check is decisive only for one that leads.
    leads = all(
        db.revision > other.known_live.revision for other in members if other.known_live and other is not member
    )
    return _check_compact_revision(member, db, members) if leads else ""


def _was_forced(member: MemberEvidence, members: Sequence[MemberEvidence]) -> bool:
    """Return whether the member lacks a complete WAL and appears to have run with ``--force-new-cluster``.

    The evidence is a peer that this member's db lists as removed, but that is still a voter in the most up-to-date WAL
    among the other members. A db is flushed only periodically, so without a complete WAL the member's last acknowledged
    writes are unknown.
    """
    db, wal = member.readable_db, member.known_log
    if db is None:
        return False
    voters = _newest_voters([other for other in members if other is not member])
    if voters is None:
        return _removed_voters_after_repair(wal, db)
    if voters.isdisjoint(db.removed):
        return False
    if sum(peer.id in voters for peer in db.peers) > 1:
        return False  # an ordinary removal, which the other WALs do not reach
    wal_is_complete = wal is not None and wal.end_is_read and wal.last_index >= db.consistent_index
    return not wal_is_complete


def _newest_voters(members: Sequence[MemberEvidence]) -> set[int] | None:
    """Return the last voters in the most up-to-date WAL that has a voter set, or None if no WAL has one."""
    wals = [member.known_log for member in members if member.known_log and member.known_log.voter_sets]
    if not wals:
        return None
    head_wal = max(wals, key=lambda wal: wal.last)
    return set(head_wal.voter_sets[-1].voters)


def _removed_voters_after_repair(wal: LogEvidence | None, db: DbEvidence) -> bool:
    """Return whether etcd cut off the WAL, and the db lists one of that WAL's last voters as removed."""
    if wal is None or not wal.cut_by_etcd or not wal.voter_sets:
        return False
    # The db's index counts entries from after etcd's repair, so it is no position in the original WAL.
    return bool(set(wal.voter_sets[-1].voters) & set(db.removed))


def _joined_after_restore(member: MemberEvidence, members: Sequence[MemberEvidence], rejected: Collection[str]) -> bool:
    """Return whether a member received raft entries after it was started on a restored or copied db.

    This applies only if its peers did not have the same db. Bootstrap entries are ignored, because they are not client
    writes.
    """
    wal, db = member.known_log, member.sound_db
    if wal:
        others = [other.log for other in members if other is not member]
        return bool(describe_separate_restore(wal, others)) and wal.last_index > (wal.restored_at or 0)
    if db is None or db.reapplied or member.name not in rejected:
        return False
    refuted = db.known_footing is not None and db.known_footing.kind == "refuted"
    restored = refuted or bool(_check_separate_restore(member, members))
    return restored and db.consistent_index > count_bootstrap_entries(members)


def _check_restored_alone(
    member: MemberEvidence, others: Sequence[MemberEvidence], compared: Sequence[Comparison]
) -> str:
    """Return a message if ``member`` was restored from a snapshot whose data ``others`` lack, or else an empty string.

    This happens when a backup is restored on one member and the others are started with empty data dirs. The others are
    then either below the snapshot's revision, or have reached it with different data.
    """
    snapshot_revision = member_restore_revision(member, count_bootstrap_entries(others))
    reached = max(map(_unbumped_revision, others), default=0)
    others_empty = all(other.readable_db.revision < 2 for other in others if other.readable_db)
    if reached and others_empty and member.known_log is None and _unbumped_revision(member) > 1:
        return (
            f"this member has a db at revision {_unbumped_revision(member)} but no WAL, while the other "
            "members' dbs are still empty"
        )
    if not snapshot_revision or not reached or not _check_separate_restore(member, others):
        return ""
    if snapshot_revision > reached:
        return (
            f"the db was restored from a snapshot at revision {snapshot_revision} or later, but the other "
            f"members started with empty data dirs and have only reached revision {reached}"
        )
    if others_empty:
        return (
            "the db was restored from a snapshot, but the other members started with empty data dirs and still "
            "have no keys in their dbs"
        )
    if revision := _find_differing_revision(member, others, compared, snapshot_revision):
        return (
            "the db was restored from a snapshot, but the other members started with empty data dirs; "
            f"their records up to revision {revision} do not match this db"
        )
    return ""


def _find_differing_revision(
    member: MemberEvidence, others: Sequence[MemberEvidence], compared: Sequence[Comparison], limit: int
) -> int:
    """Return a revision, at most ``limit``, up to which the member's records match none of ``others``, or else 0."""
    names = {other.name for other in others}
    for comparison in compared:
        if not 1 < comparison.records_up_to <= limit:
            continue
        own_values = [result.value for result in comparison.stands if result.member == member.name]
        other_values = {result.value for result in comparison.stands if result.member in names}
        if own_values and other_values and own_values[0] not in other_values:
            return comparison.records_up_to
    return 0


def _unbumped_revision(member: MemberEvidence) -> int:
    """Return the revision after WAL replay, minus any revision bump, or 0 if the db is missing or damaged."""
    db = member.sound_db
    return max(db.revision, member.known_tail.revision if member.known_tail else 0) - db.bumped if db else 0


def _is_redundant(member: MemberEvidence, compared: Sequence[Comparison], others: Collection[str]) -> bool:
    """Return whether any member in ``others`` has the same records as the member's db, up to that db's revision."""
    name, db = member.name, member.readable_db
    if db is None:
        return False
    for comparison in compared:
        values = {result.member: result.value for result in comparison.stands}
        if name in values and comparison.records_up_to == db.revision:
            return any(values.get(other) == values[name] for other in others)
    return False


def describe_separate_restore(wal: LogEvidence | Unknown, others: Sequence[LogEvidence | Unknown]) -> str:
    """Return a message if a snapshot restore created this WAL, but another WAL of the cluster begins with an empty
    store.

    Otherwise return an empty string. Comparing IDs or bootstrap entries would not detect this, because a restore that
    reuses the cluster token reproduces them.
    """
    if not isinstance(wal, LogEvidence) or not wal.restored_at:
        return ""
    if any(
        isinstance(other, LogEvidence) and other.restored_at == 0 and other.cluster_id == wal.cluster_id
        for other in others
    ):
        return (
            f"the member was restored from a snapshot at entry {wal.restored_at}, but other members' WALs show "
            "that they started with no data"
        )
    return ""


def _check_separate_restore(member: MemberEvidence, members: Sequence[MemberEvidence]) -> str:
    """Return a message if the member was restored from a snapshot while other members began with empty data dirs."""
    others = [other.known_log for other in members if other is not member and other.known_log]
    reapplied = member.readable_db is not None and member.readable_db.reapplied is not None
    if member.known_log or reapplied or not member_restore_revision(member, count_bootstrap_entries(members)):
        return describe_separate_restore(member.log, others)
    if any(other.restored_at == 0 for other in others):
        return "the member was restored from a snapshot, but other members' WALs show that they started with no data"
    return ""


def check_index_beyond_wals(
    member: MemberEvidence, db: DbEvidence, members: Sequence[MemberEvidence], merged: Sequence[MergedWal] = ()
) -> str:
    """Return a message if the db's consistent index is implausibly high, or else an empty string.

    The index is implausible if both of the following are true:

    - It is past the end of every WAL.
    - Another member's db, with its own or a ``merged`` WAL, reaches the db's revision before the WALs end.
    """
    ends = [max(other.known_log.end_index, other.known_log.commit) for other in members if other.known_log]
    if not ends or db.consistent_index <= max(ends):
        return ""
    revisions = [
        other.readable_db.revision
        for other in members
        if other.readable_db and other is not member and other.readable_db.consistent_index <= max(ends)
    ]
    revisions += [
        other.known_tail.revision
        for other in members
        if other.known_tail and other is not member and other.known_tail.to_index <= max(ends)
    ]
    others = {other.name for other in members} - {member.name}
    revisions += [wal.tail.revision for wal in merged if wal.base in others and not wal.tail.doubts]
    if not revisions or db.revision > max(revisions):
        return ""
    return (
        f"the db's consistent index {db.consistent_index} is past the end of every WAL (highest entry: "
        f"{max(ends)}), but another member reaches at least this db's revision ({db.revision})"
    )


def _check_compact_revision(member: MemberEvidence, db: DbEvidence, members: Sequence[MemberEvidence]) -> str:
    """Return a message if the db's compact revision appears to be corrupt, or else an empty string.

    The value is suspect if it exceeds the last written revision and appears in no WAL or other db. At startup, etcd
    would raise the current revision to that value.
    """
    if db.revision == db.last_revision or (db.last_revision < 2 and db.revision < 2):
        return ""
    if any(other.known_log and db.revision in other.known_log.compactions for other in members):
        return ""
    if any(
        other.readable_db and other is not member and other.readable_db.compact_revision == db.compact_revision
        for other in members
    ):
        return ""
    return (
        f"the db is marked as compacted at revision {db.revision}, but its last record is at revision "
        f"{db.last_revision}"
    )


def _check_member_list(member: MemberEvidence, db: DbEvidence) -> str:
    """Return a message if the member lists of the db and the WAL have no member in common.

    This detects a db and a WAL from two different restores, which is dangerous: etcd 3.6 and later crash if an entry
    changes a member that the db does not list. Comparing indexes would miss it, because every restore writes one entry
    per member.
    """
    if member.known_log is None:
        return ""
    wal_ids = {
        peer_id for voter_set in member.known_log.voter_sets for peer_id in (*voter_set.voters, *voter_set.learners)
    }
    wal_ids |= set(member.known_log.founders)
    db_ids = {peer.id for peer in db.peers}
    return "the db and the WAL list different members" if wal_ids and db_ids and not wal_ids & db_ids else ""


def _check_unconfirmed_index(wal: LogEvidence | None, db: DbEvidence) -> str:
    """Return a message if a replay would start at an index that no record confirms and the WAL contradicts.

    Conditional writes may all have failed, so they can leave an index neither confirmed nor refuted. The db's term or a
    later .snap file then decides.
    """
    index = db.consistent_index
    if wal is None or db.known_footing or not db.sound or db.last_revision < 2:
        return ""
    if index in (wal.restored_at, wal.last_index) or not wal.term_at(index):
        return ""
    reason = _check_term(wal, db)
    if not reason and "snap-ahead-of-db" in wal.refusal_codes:
        reason = "the newest .snap file is ahead of it"
    return f"no record confirms the db's consistent index {index}, and {reason}" if reason else ""


def _check_term(wal: LogEvidence | None, db: DbEvidence) -> str:
    """Return a message if the db's raft term contradicts the WAL, or else an empty string.

    A wrong term can stop etcd from saving the db's consistent index.
    """
    if not db.term or wal is None:
        return ""
    term = wal.term_at(db.consistent_index)
    if term and term != db.term:
        return f"entry {db.consistent_index} has term {db.term} in the db, but term {term} in the WAL"
    if not term and db.term > wal.last_term > 0:
        return f"the db is at term {db.term}, but the WAL ends in term {wal.last_term}"
    return ""


def _check_storage_version(db: DbEvidence) -> str:
    """Return a message if etcd cannot have written the db's storage version.

    The storage version equals the cluster version, or is one minor version lower during an upgrade. etcd 3.6 and later
    refuse to start on an unknown version or another major version. See storage/schema/migration.go and monitor.go in
    etcd.
    """
    if not db.storage_version:
        return ""
    stored, cluster = (
        re.fullmatch(r"3\.(\d{1,3})\.\d{1,3}", version) for version in (db.storage_version, db.cluster_version)
    )
    if stored and (not cluster or 0 <= int(cluster[1]) - int(stored[1]) <= 1):
        return ""
    return (
        f"the db's storage version {db.storage_version!r} is not valid for the cluster version "
        f"({db.cluster_version or 'unknown'})"
    )


def _compaction_outliers(members: Sequence[MemberEvidence]) -> list[tuple[str, str]]:
    """Return (member name, reason) for each db with an implausible compact revision.

    The value is implausible if no other db or WAL has it, two other dbs agree on a different one, and replication lag
    cannot explain the difference. On such a db, etcd would resume compacting at the wrong revision.
    """
    dbs = {member.name: member.readable_db for member in members if member.readable_db}
    wals = [member.known_log for member in members if member.known_log]
    wal_compactions = {revision for wal in wals for revision in wal.compactions}
    votes = Counter(db.compact_revision for db in dbs.values())
    outliers = []
    for name, db in dbs.items():
        if votes[db.compact_revision] > 1 or db.compact_revision in wal_compactions:
            continue
        others = [other for other in dbs.values() if votes[other.compact_revision] > 1]
        if any(_compactions_conflict(db, other, wal_compactions, wals) for other in others):
            revision = others[0].compact_revision
            outliers.append(
                (name, f"the db's compact revision is {db.compact_revision}, but it is {revision} on other members")
            )
    return outliers


def _compactions_conflict(
    db: DbEvidence, other: DbEvidence, wal_compactions: Collection[int], wals: Sequence[LogEvidence]
) -> bool:
    """Return whether two dbs' compact revisions differ in a way that replication lag cannot explain.

    Lag is ruled out in two cases:

    - The newer db has the lower compact revision.
    - A WAL has all entries between the two dbs' indexes, but no entry requests the newer db's compaction.
    """
    first, last = sorted((db.consistent_index, other.consistent_index))
    lower, higher = (db, other) if db.consistent_index <= other.consistent_index else (other, db)
    if lower.compact_revision > higher.compact_revision:
        return True
    covered = any(
        wal.classified_above <= first and wal.last_index >= last and len(wal.compactions) < MAX_COMPACTIONS
        for wal in wals
    )
    return covered and higher.compact_revision not in wal_compactions


_Getter = Callable[[DbEvidence], Hashable]
_SHARED_METADATA: tuple[tuple[str, _Getter, bool], ...] = (
    ("cluster version", lambda db: db.cluster_version, False),
    ("authentication setting", lambda db: db.auth_enabled, False),
    (
        "member list",
        # A name can come from the member's own initial-cluster, where etcd keeps a space after a comma.
        lambda db: frozenset((peer.id, peer.name.strip(), peer.peer_urls, peer.learner) for peer in db.peers),
        True,
    ),
    (
        "raft configuration",
        lambda db: (frozenset(db.configuration[0]), frozenset(db.configuration[1])) if db.configuration[0] else None,
        True,
    ),
)
"""The metadata that all dbs of a cluster must agree on when they have applied the same entries.

Each item is (label, getter, whether it concerns membership). A getter returns None if the db lacks the value. For
example, etcd 3.4 stores no raft configuration, and runs alongside 3.5 during an upgrade.
"""


def _metadata_outliers(members: Sequence[MemberEvidence]) -> list[tuple[str, str]]:
    """Return (member name, reason) for each db whose metadata differs from the majority's. Needs at least three dbs."""
    # A db that has applied no entry has no metadata yet. Two such dbs must not outvote the only one with data.
    dbs = {member.name: db for member in members if (db := member.readable_db)}
    dbs = {name: db for name, db in dbs.items() if db.consistent_index or db.revision > 1}
    if len(dbs) < 3 or _metadata_may_have_changed(members):
        return []
    with_extra_members = {member.name for member in members if _lists_extra_members(member, members)}
    outliers = []
    for label, getter, is_membership in _SHARED_METADATA:
        votes = Counter(db_value for db in dbs.values() if (db_value := getter(db)) is not None)
        value, vote_count = votes.most_common(1)[0] if votes else (None, 0)
        if len(votes) > 1 and 2 * vote_count > len(dbs):
            outliers += [
                (name, f"the db's {label} differs from the majority's")
                for name, db in dbs.items()
                if getter(db) not in (value, None) and not (name in with_extra_members and is_membership)
            ]
    return outliers


def _lists_extra_members(member: MemberEvidence, members: Sequence[MemberEvidence]) -> bool:
    """Return whether the db is ahead of every WAL and lists extra members.

    The db's member list must be a strict superset of the list in the most up-to-date WAL. This happens if the entries
    that added the extra members were lost when disks were wiped or reverted.
    """
    wals = [other.known_log for other in members if other.known_log and other.known_log.voter_sets]
    if member.readable_db is None or not wals:
        return False
    head_wal = max(wals, key=lambda wal: wal.last)
    db_ids = {peer.id for peer in member.readable_db.peers}
    wal_ids = {*head_wal.voter_sets[-1].voters, *head_wal.voter_sets[-1].learners}
    return member.readable_db.consistent_index > max(wal.last_index for wal in wals) and db_ids > wal_ids


def _metadata_may_have_changed(members: Sequence[MemberEvidence]) -> bool:
    """Return whether an entry between the dbs' consistent indexes may have changed the members, versions or users."""
    indexes = [member.readable_db.consistent_index for member in members if member.readable_db]
    changes = [index for member in members if member.known_log for index in member.known_log.shared_changes]
    return any(min(indexes) < index <= max(indexes) for index in changes)


def _ran_after_reapplying(member: MemberEvidence) -> bool:
    """Return whether a db applied entries twice, and then a request whose result can depend on the db."""
    db = member.readable_db
    if db is None or db.reapplied is None:
        return False
    return not db.reapplied.only_puts


def _ran_after_skipping(member: MemberEvidence) -> bool:
    """Return whether a db records a write as applied that it lacks, and is older than the member's last run."""
    db, wal = member.sound_db, member.known_log
    if db is None or wal is None or not db.applied_index < db.consistent_index <= wal.last_index:
        return False
    if "snap-ahead-of-db" in wal.refusal_codes:
        return True
    if not member.known_around:
        return False
    return any(
        directory.member_id == wal.member_id and (directory.last_term, directory.last_index) > wal.last
        for directory in member.known_around.folders
    )
