"""Decide which WALs can be trusted to prove that no acknowledged write is missing (the quorum proof).

An acknowledged write is in the WALs of a majority of voters, so any majority of complete WALs includes it. This assumes
that each disk kept all fsynced data. A WAL is therefore excluded if it was re-created, belongs to another member or
timeline, or lacks entries that a quorum must have had.

Cluster and member IDs cannot reveal a re-created WAL, because etcd derives the same IDs from the same configuration.
"""

import itertools
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.leftovers import CUT_OFF_LOG
from requorum.survey.evidence.model import MemberEvidence, VoterSet
from requorum.survey.evidence.timelines import known_commit, wiped_after_restore
from requorum.verdict.cluster.db_checks import describe_separate_restore
from requorum.verdict.cluster.identity import Identities, member_id
from requorum.verdict.cluster.restore_points import describe_later_restore
from requorum.verdict.codes import ExcludedCode, Reason
from requorum.verdict.model import Finding

Exclusion = Reason[ExcludedCode]

MAX_TORN_ENTRIES = 4096 // 24
"""The maximum number of entries in one 4 KiB WAL page (etcd's wal/encoder.go, walPageBytes), at 24 bytes each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WalChecks:
    """The WALs that cannot be trusted to show which writes were acknowledged.

    - ``excluded``: why each such WAL is untrusted, by member name.
    - ``suspects``: the members in ``excluded`` whose disks appear to have lost fsynced data.
    """

    excluded: dict[str, Exclusion]
    suspects: tuple[str, ...]
    findings: tuple[Finding, ...]


def majority(count: int) -> int:
    """Return the size of a quorum in a cluster of ``count`` voters."""
    return count // 2 + 1


def read_quorum(count: int) -> int:
    """Return the smallest number of voters, out of ``count``, that overlaps with every majority."""
    return count - majority(count) + 1


def format_needed(count: int) -> str:
    """Return a phrase such as "1 is needed" or "2 are needed"."""
    return f"{count} {'is' if count == 1 else 'are'} needed"


def was_read_to_end(member: MemberEvidence) -> bool:
    """Return whether the member's WAL was read up to the last entry that the member wrote.

    A WAL that ends before its own commit index or the db's applied index is incomplete, even if it looks undamaged.
    So is one that etcd cut off and has not written to since, or whose last file lacks its preallocated space.
    """
    wal = member.known_log
    return wal is not None and wal.end_is_read and max(wal.commit, _db_index(member)) <= wal.end_index


def _db_index(member: MemberEvidence) -> int:
    """Return the lower of the db's consistent index and the index of its last applied entry, or 0 without a db."""
    if member.readable_db is None:
        return 0
    return min(member.readable_db.applied_index, member.readable_db.consistent_index)


def check_wals(
    counted: Sequence[MemberEvidence],
    head: MemberEvidence | None,
    sets: Sequence[VoterSet],
    identities: Identities,
    in_other_cluster: Mapping[int, str],
) -> WalChecks:
    """Find the WALs that cannot be trusted to show which writes were acknowledged.

    The check covers the members on the same timeline as ``head``. ``in_other_cluster`` has the names, keyed by member
    ID, of the members whose disks now contain another cluster's WAL.

    A running member's WAL grows during the survey, so it is not checked for a longer copy, a lost commit or an
    impossible vote.
    """
    findings: list[Finding] = []
    excluded: dict[str, Exclusion] = {}
    recreated: set[str] = set()
    with_wals = [member for member in counted if member.known_log]
    for member in with_wals:
        if exclusion := _check_recreated(member, with_wals) or _check_incarnation(member, with_wals):
            excluded[member.name] = exclusion
            recreated.add(member.name)
            text = f"the WAL cannot be used to prove which writes were acknowledged: {exclusion}"
            findings.append(Finding(code="wal-recreated", level="warning", subject=member.name, text=text))
        elif member.name in identities.extra_copies:  # a copied disk must not make one voter count twice
            text = identities.copies.get(member.name, "another disk has the same member ID and is used instead")
            excluded[member.name] = Reason("copied-disk", text)
            if member.known_config is None:
                recreated.add(member.name)  # without a configuration, either disk could be the original
        elif exclusion := _check_durability(member, with_wals):
            excluded[member.name] = exclusion
            if exclusion.code == "copy-ahead":  # the leftover checks report a longer copy in a leftover directory
                text = f"the WAL is not reliable evidence of which writes were acknowledged: {exclusion}"
                findings.append(Finding(code="disk-rolled-back", level="danger", subject=member.name, text=text))
    suspects, text = _find_suspects(with_wals, excluded, recreated, head, sets, in_other_cluster)
    for name in suspects:
        findings.append(Finding(code="disk-rolled-back", level="danger", subject=name, text=text))
        excluded[name] = Reason(
            "contradicts-quorum",
            "the disk may have been reverted or truncated: its WAL does not fit the commits and elections "
            "that the disks record",
        )
    return WalChecks(excluded=excluded, suspects=suspects, findings=tuple(findings))


def _check_durability(member: MemberEvidence, with_wals: Sequence[MemberEvidence]) -> Exclusion | None:
    """Return evidence that the member's disk may not have kept every entry that it acknowledged, or None."""
    if member.known_config and member.known_config.unsafe_no_fsync:
        return Reason(
            "unsafe-no-fsync",
            "the member runs with `unsafe-no-fsync`, so acknowledged writes may be missing from its disk",
        )
    # A longer copy of the same WAL shows that the disk was reverted.
    if holder := _member_with_longer_copy(member, with_wals):
        return Reason("copy-ahead", f"the disk lost entries ({holder} has a longer copy of this member's WAL)")
    if path := _dir_with_longer_copy(member):
        return Reason("leftover-ahead", f"{path} has a longer copy of this member's WAL than the data dir does")
    return None


def _find_suspects(
    with_wals: Sequence[MemberEvidence],
    excluded: Collection[str],
    recreated: Collection[str],
    head: MemberEvidence | None,
    sets: Sequence[VoterSet],
    in_other_cluster: Mapping[int, str],
) -> tuple[tuple[str, ...], str]:
    """Return the members, other than ``excluded``, whose WALs contradict a commit or an election, and an explanation."""
    if head is None:
        return (), ""
    candidates = [member for member in with_wals if member.name not in excluded]
    committed = max(map(known_commit, with_wals), default=0)
    # A reverted data dir lacks a committed entry like a recreated one, unless a leftover directory still has that entry.
    lacking = set(recreated)
    for member in with_wals:
        if _dir_with_longer_copy(member) and not _dir_with_longer_copy(member, committed):
            lacking.add(member.name)
    suspects, text = _check_lost_commit(candidates, lacking, with_wals, sets, in_other_cluster)
    if suspects:
        return suspects, text
    return _check_elections(candidates, recreated, with_wals, sets, head)


def _check_recreated(member: MemberEvidence, with_wals: Sequence[MemberEvidence]) -> Exclusion | None:
    """Return evidence that the WAL was re-created after its member joined the cluster, or None."""
    wal = member.known_log
    assert wal
    others = [other.known_log for other in with_wals if other is not member and other.known_log]
    if wal.blank and any(not other.blank and other.last_index > wal.last_index for other in others):
        return Reason(
            "re-bootstrapped",
            "the disk may have been wiped and re-bootstrapped: its WAL has only bootstrap entries, but other "
            "members have later entries",
        )
    initial_ids = {peer_id for other in (wal, *others) for peer_id in other.founders}
    if wal.born_term > 1 and member_id(member) in initial_ids:
        return Reason(
            "rejoined",
            "the member was wiped and rejoined under its old ID (it is one of the initial members, but its WAL "
            f"was not created until term {wal.born_term})",
        )
    return None


def _member_with_longer_copy(member: MemberEvidence, with_wals: Sequence[MemberEvidence]) -> str:
    """Return the name of another member that has a longer copy of this member's WAL, or an empty string.

    It does not matter which disk was copied from which, because the longer WAL has the acknowledged writes.
    """
    names = [
        other.name
        for other in with_wals
        if other is not member and 0 != member_id(other) == member_id(member) and _end_index(other) > _end_index(member)
    ]
    return names[0] if names and not is_running(member) else ""


def _dir_with_longer_copy(member: MemberEvidence, min_index: int = 0) -> str:
    """Return the path of a leftover directory with a longer copy of the member's WAL, or an empty string.

    The copy must reach at least entry ``min_index``.
    """
    wal = member.known_log
    assert wal
    if not member.known_around or is_running(member):
        return ""
    for directory in member.known_around.folders:
        same_member = (directory.cluster_id, directory.member_id) == (wal.cluster_id, wal.member_id)
        if same_member and directory.last_index > _end_index(member) and directory.last_index >= min_index:
            return directory.path
    return ""


def _check_incarnation(member: MemberEvidence, with_wals: Sequence[MemberEvidence]) -> Exclusion | None:
    """Return a reason to distrust the member's WAL, or None.

    The WAL is distrusted if replaying it cannot produce the member's db, or if the member was restored from a snapshot
    that the others did not start with.
    """
    ignored = {member.name, *wiped_after_restore(with_wals)}
    if reason := describe_separate_restore(member.log, [other.log for other in with_wals if other.name not in ignored]):
        return Reason("restored", reason)
    if reason := describe_later_restore(member, with_wals):
        return Reason("restored", reason)
    alignment = member.sound_db.known_footing if member.sound_db else None
    if alignment and alignment.kind == "refuted":
        return Reason("db-not-from-wal", f"replaying this WAL cannot produce the member's db ({alignment.why})")
    return None


def _check_lost_commit(
    candidates: Sequence[MemberEvidence],
    recreated: Collection[str],
    with_wals: Sequence[MemberEvidence],
    sets: Sequence[VoterSet],
    in_other_cluster: Mapping[int, str],
) -> tuple[tuple[str, ...], str]:
    """Return the names of the ``candidates`` that may have lost a committed entry, and an explanation.

    If fewer than a quorum of voters can still have the entry, some disk has lost it. A truncated WAL looks the same as
    a lagging one, so every candidate whose WAL ends before the entry is suspected. However, if torn writes alone could
    explain the shortfall, only the members with torn writes are suspected.

    Members in ``recreated`` or ``in_other_cluster``, and those with incomplete WALs, add to the shortfall. They are not
    returned, because they are already untrusted.
    """
    committed, source = max(((known_commit(member), member.name) for member in with_wals), default=(0, ""))
    if not sets or not committed:
        return (), ""
    voters = sets[-1].voters
    candidate_names = {member.name for member in candidates}
    lacking = _voters_lacking(committed, voters, with_wals, candidate_names.union(recreated))
    # A manual restore replaced these voters' WALs with those of another cluster.
    restored = {peer_id: name for peer_id, name in in_other_cluster.items() if peer_id in voters}
    lacking_ids = {*map(member_id, lacking), *restored}
    if _has_quorum_without(voters, lacking_ids):
        return (), ""  # ordinary lag

    suspects = [member for member in lacking if member.name in candidate_names and was_read_to_end(member)]
    if not suspects:
        return (), ""
    premise = f"{source} records entry {committed} as committed, so a quorum once had that entry, but"
    # Later damage to a WAL's tail can look like a torn write. If that explains the shortfall, the rest merely lag.
    torn = [member for member in suspects if may_have_reached(member, committed)]
    if _has_quorum_without(voters, lacking_ids - set(map(member_id, torn))):
        names = _sorted_names(torn)
        return names, (
            f"{premise} {_format_wals_end(names)} before that entry; this looks like a torn write, but the "
            "damage may have occurred later and destroyed more entries"
        )
    # A disk was reverted or truncated, and nothing distinguishes it from those that lag.
    names = _sorted_names(suspects)
    already_untrusted = set(_sorted_names(lacking)).difference(names).union(restored.values())
    return names, f"{premise} {_describe_reverted(names, sorted(already_untrusted))}"


def _voters_lacking(
    index: int, voters: Collection[int], with_wals: Sequence[MemberEvidence], names: Collection[str]
) -> list[MemberEvidence]:
    """Return the voters among ``names`` whose WALs end before entry ``index``."""
    lacking: list[MemberEvidence] = []
    for member in with_wals:
        assert member.known_log
        if member.name not in names or member_id(member) not in voters:
            continue
        if is_running(member):
            continue  # the WAL may have grown since it was read
        if not member.known_log.end_is_read and may_have_reached(member, index):
            continue  # the damaged tail may hide the entry
        if _end_index(member) < index:
            lacking.append(member)
    return lacking


def _has_quorum_without(voters: Collection[int], absent: Collection[int]) -> bool:
    """Return whether a majority of ``voters`` remains without ``absent``, which must be a subset of them."""
    return len(voters) - len(absent) >= majority(len(voters))


def _sorted_names(members: Sequence[MemberEvidence]) -> tuple[str, ...]:
    return tuple(sorted(member.name for member in members))


def _describe_reverted(suspects: Sequence[str], already_untrusted: Sequence[str]) -> str:
    if already_untrusted:
        return (
            f"{_format_wals_end(suspects)} earlier; the data on {join_names(already_untrusted)} was re-created, "
            f"truncated or restored; {join_names(suspects)} may have lost entries instead of just lagging "
            "behind, and so cannot prove which writes were acknowledged"
        )
    return (
        f"{_format_wals_end(suspects)} earlier; these disks were reverted to an older state or "
        "truncated, and cannot prove which writes were acknowledged"
    )


def _format_wals_end(names: Sequence[str]) -> str:
    return f"the WAL of {names[0]} ends" if len(names) == 1 else f"the WALs of {join_names(names)} end"


def _check_elections(
    candidates: Sequence[MemberEvidence],
    recreated: Collection[str],
    with_wals: Sequence[MemberEvidence],
    sets: Sequence[VoterSet],
    head: MemberEvidence,
) -> tuple[tuple[str, ...], str]:
    """Check that each leader in the WAL of ``head`` could have been elected with valid votes.

    A vote is invalid if the voter's log ended in a later term than the leader's (Raft paper, section 5.4.1), or if the
    voter's disk was wiped. For the first election that fails the check, return the ``candidates`` that could not have
    cast a valid vote, and an explanation.
    """
    if not sets or head.known_log is None:
        return (), ""
    voters = sets[-1].voters
    for previous, entries in itertools.pairwise(head.known_log.runs):
        if entries.first != previous.last + 1:
            continue
        ineligible = {
            member_id(member): member.name
            for member in with_wals
            if member is not head
            and member_id(member) in voters
            and not is_running(member)
            and (
                _has_term_between(member, previous.term, entries.term)
                or (member.name in recreated and _join_term(member) >= entries.term)
            )
        }
        if _has_quorum_without(voters, ineligible):
            continue
        return tuple(sorted(set(ineligible.values()) & {member.name for member in candidates})), (
            "a disk was wiped or reverted, and writes may have been acknowledged on two timelines: the leader "
            f"of term {entries.term} needed votes from {join_names(sorted(ineligible.values()))}; they could "
            f"not have cast valid votes, because their WALs have a later term than {head.name}'s entry "
            f"{previous.last} or were re-created in term {entries.term} or later"
        )
    return (), ""


def _join_term(member: MemberEvidence) -> int:
    return member.known_log.born_term if member.known_log and member.known_log.born_term > 1 else 0


def _has_term_between(member: MemberEvidence, after: int, before: int) -> bool:
    return member.known_log is not None and any(after < entries.term < before for entries in member.known_log.runs)


def original_of_cut_wal(member: MemberEvidence) -> str:
    """Return the ``.wal.broken`` file that explains why a running member's db is ahead of its WAL, or "".

    etcd takes a hole in its WAL for a torn end, cuts the WAL there, and starts. Its db is then ahead, but not at fault.
    The survey reads the original instead of the WAL only once etcd is stopped.
    """
    db, wal = member.sound_db, member.known_log
    if not (db and wal and member.known_around and is_running(member)) or wal.last_index >= db.consistent_index:
        return ""
    if len(db.peers) > 1 and not (db.known_footing and db.known_footing.kind in ("moved", "unclear", "refuted")):
        return ""  # a follower may apply entries before it has saved them
    return max((file.path for file in member.known_around.files if file.kind == CUT_OFF_LOG), default="")


def is_running(member: MemberEvidence) -> bool:
    """Return whether the member's etcd is running, in which case its WAL may have grown since it was read."""
    return member.known_live is not None or (member.known_process is not None and member.known_process.running)


def may_have_reached(member: MemberEvidence, index: int) -> bool:
    """Return whether the unreadable tail of the member's WAL could extend to entry ``index``.

    etcd writes its WAL in pages, so a tail that looks like a torn write can hold at most one page of entries.
    """
    wal = member.known_log
    if wal is None or wal.end == "clean":
        return False
    max_hidden = MAX_TORN_ENTRIES if wal.end == "torn" else wal.behind
    return max_hidden is None or index - _end_index(member) <= max_hidden


def has_unreadable_after(member: MemberEvidence, index: int) -> bool:
    """Return whether the member's WAL has unreadable entries after ``index``."""
    return member.known_log is not None and any(entries.last > index for entries in member.known_log.unreadable)


def _end_index(member: MemberEvidence) -> int:
    assert member.known_log
    return member.known_log.end_index
