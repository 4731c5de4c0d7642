"""Which logs count in the proof, and whether the assumption behind it holds on the disks that were seen.

The proof: an acknowledged write is in the logs of a majority of voters, so in one of any majority of logs that were read to
their end. It assumes that each disk kept what it had fsynced. So a log is no witness that was born after the outage (a disk
that was wiped and booted again has the same ids: they are made from the configuration), that is another member's, that
tells another history, or that contradicts what a majority must have held.
"""

import itertools
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from requorum.evidence.model import (
    LogEvidence,
    MemberEvidence,
    VoterSet,
    WalAlignment,
)
from requorum.evidence.timelines import known_commit
from requorum.verdict.cluster.db_checks import restored_beside
from requorum.verdict.cluster.identity import Identities, member_id
from requorum.verdict.codes import ExcludedCode, Reason
from requorum.verdict.model import Finding

Exclusion = Reason[ExcludedCode]

MOST_TORN = 4096 // 24
"""So many entries fit on one page of a log (etcd, wal/encoder.go: walPageBytes), each of 24 bytes at least."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WalChecks:
    """``excluded`` are members whose logs are no witnesses, with the reason; ``suspects`` those of them that went back in
    time: the assumption of the proof is refuted by them."""

    excluded: dict[str, Exclusion]
    suspects: tuple[str, ...]
    findings: tuple[Finding, ...]


def majority(count: int) -> int:
    """The least number of voters that is more than half."""
    return count // 2 + 1


def enough(count: int) -> int:
    """The least number of voters of whom one surely holds what a majority held."""
    return count - majority(count) + 1


def needed(count: int) -> str:
    """That so many voters are needed."""
    return f"{count} {'is' if count == 1 else 'are'} needed"


def read_to_end(member: MemberEvidence) -> bool:
    """Whether a member's log was read to the end that it had when it last ran. One that ends, however cleanly, before what
    its own commit index or its db knew has lost a tail, or never had it on disk: what else was in that, nobody knows."""
    log = member.log
    if not isinstance(log, LogEvidence) or not log.end_is_read:
        return False
    known = max(log.commit, _index_known(member))
    return known <= max([log.last_index, *(run.last for run in log.unreadable)])


def _index_known(member: MemberEvidence) -> int:
    """The entry up to which a member's db goes. An index that its own records refute is none."""
    if member.readable_db is None:
        return 0
    return min(member.readable_db.applied_index, member.readable_db.consistent_index)


def witnesses(
    counted: Sequence[MemberEvidence],
    head: MemberEvidence | None,
    sets: Sequence[VoterSet],
    who: Identities,
    over: Mapping[int, str],
) -> WalChecks:
    """Sort out the logs that do not count in the proof of the history that ``head`` ends. ``over``: members of it, by their ids,
    whose disks hold another cluster's log now."""
    findings: list[Finding] = []
    excluded: dict[str, Exclusion] = {}
    anew: set[str] = set()
    logs = [member for member in counted if member.wal]
    founders = {number for member in logs if member.wal for number in member.wal.founders}
    for member in logs:
        why = _not_born_then(member, logs, founders) or _of_another_life(member, logs)
        if why:
            anew.add(member.name)
            findings.append(
                Finding(
                    code="wal-recreated", level="warning", subject=member.name, text=f"its log is no witness: {why}"
                )
            )
        elif member.name in who.spare:
            why = Reason("copied-disk", who.copies.get(member.name, "another disk speaks for its member"))
            if member.known_config is None:
                anew.add(member.name)  # nothing tells which of the two is its member's own
        elif member.known_config and getattr(member.known_config, "unsafe_no_fsync", False):
            why = Reason(
                "unsafe-no-fsync", "it runs with unsafe-no-fsync: what it acknowledged need not be on its disk"
            )
        elif further := _copy_further(member, logs):
            why = Reason(
                "copy-ahead", f"{further}'s disk holds more of this member's own log: its own went back in time"
            )
            findings.append(
                Finding(
                    code="disk-rolled-back", level="danger", subject=member.name, text=f"its log is no witness: {why}"
                )
            )
        elif further := _folder_further(member):  # which is a finding of its own
            why = Reason("leftover-ahead", f"{further} holds more of its log than its data dir")
        if why:
            excluded[member.name] = why
    kept = [member for member in logs if member.name not in excluded]
    committed = max(map(known_commit, logs), default=0)
    # A rolled-back data dir lacks a committed entry like a recreated one, unless a leftover directory still has that entry.
    lacking = anew | {one.name for one in logs if _folder_further(one) and not _folder_further(one, committed)}
    suspects, text = _forgotten(kept, lacking, logs, sets, over) if head is not None else ((), "")
    if not suspects and head is not None:
        suspects, text = _without_votes(kept, anew, logs, sets, head)
    findings += [Finding(code="disk-rolled-back", level="danger", subject=name, text=text) for name in suspects]
    for name in suspects:
        excluded[name] = Reason("contradicts-quorum", "it contradicts what a majority must have held")
    return WalChecks(excluded=excluded, suspects=suspects, findings=tuple(findings))


def _not_born_then(member: MemberEvidence, logs: Sequence[MemberEvidence], founders: set[int]) -> Exclusion | None:
    """Why a log was begun after its member had been a member already; None when nothing shows that."""
    log = member.log
    assert isinstance(log, LogEvidence)
    others = [other.wal for other in logs if other is not member and other.wal]
    if log.blank and any(not other.blank and other.last_index > log.last_index for other in others):
        return Reason(
            "re-bootstrapped",
            "it holds nothing but its bootstrap, while others hold more: a disk that was wiped and booted again?",
        )
    if log.born_term > 1 and member_id(member) in founders:
        return Reason(
            "rejoined",
            f"its member founded the cluster, but this log began in term {log.born_term}: a disk that was emptied, and "
            f"joined again under its old id",
        )
    return None


def _copy_further(member: MemberEvidence, logs: Sequence[MemberEvidence]) -> str:
    """Who else has a copy of a member's disk that goes beyond it; empty for nobody. What the member acknowledged went into the
    further one, whichever of the two is the copy."""
    further = [
        other.name
        for other in logs
        if other is not member and 0 != member_id(other) == member_id(member) and _end(other) > _end(member)
    ]
    return further[0] if further and not runs_now(member) else ""


def _folder_further(member: MemberEvidence, reaching: int = 0) -> str:
    """The same of a folder beside a member's data dir, if its WAL has the entry ``reaching``."""
    log = member.log
    assert isinstance(log, LogEvidence)
    for folder in member.leftovers.folders if member.leftovers and not runs_now(member) else ():
        same = (folder.cluster_id, folder.member_id) == (log.cluster_id, log.member_id)
        if same and folder.last_index > _end(member) and folder.last_index >= reaching:
            return folder.path
    return ""


def _of_another_life(member: MemberEvidence, logs: Sequence[MemberEvidence]) -> Exclusion | None:
    """Why a disk, or its db and its log, cannot be of the others' life: it, or one of the two, was put there."""
    if why := restored_beside(member.log, [other.log for other in logs if other is not member]):
        return Reason("restored", why)
    footing = member.readable_db.footing if member.readable_db and member.readable_db.sound else None
    if isinstance(footing, WalAlignment) and footing.kind == "refuted":
        return Reason("db-not-from-wal", f"the db beside it was not made by it ({footing.why})")
    return None


def _forgotten(
    kept: Sequence[MemberEvidence],
    anew: Collection[str],
    logs: Sequence[MemberEvidence],
    sets: Sequence[VoterSet],
    over: Mapping[int, str],
) -> tuple[tuple[str, ...], str]:
    """The ``kept`` members whose logs end before an entry that is known to be committed, and what that means, where too few
    voters are left that may have held it: some of these disks have forgotten it.

    A log that was begun ``anew``, or that ends before its own commit index or db, lacks the entry for sure, and is no witness
    anyhow, and so does the disk of a member that went ``over`` to another cluster; beside it, one that only lags by right cannot
    be told from one that lost its tail. A log that ends in what looks like a torn write may have held the entry: where that is
    explanation enough, only that log is no witness.
    """
    committed, source = max(((known_commit(member), member.name) for member in logs), default=(0, ""))
    if not sets or not committed:
        return (), ""
    voters = sets[-1].voters
    witnessing = {member.name for member in kept}
    short = [
        member
        for member in logs
        if (member.name in witnessing or member.name in anew)
        and member.wal
        and (member.wal.end_is_read or not may_have_reached(member, committed))
        and member_id(member) in voters
        and _end(member) < committed
        and not runs_now(member)
    ]
    ends = {member_id(member) for member in short} | {number for number in over if number in voters}
    if len(voters) - len(ends) >= majority(len(voters)):
        return (), ""
    known = f"{source} knows entry {committed} to be committed, so a majority held it, but"
    speaks = {member.name for member in short if member.name in witnessing and read_to_end(member)}
    torn = [member for member in short if member.name in speaks and may_have_reached(member, committed)]
    if torn and len(voters) - len(ends - {member_id(member) for member in torn}) >= majority(len(voters)):
        names = sorted(member.name for member in torn)
        return tuple(names), (
            f"{known} {_logs_end(names)} before it in what looks like a write that the power cut tore: it may have been "
            f"damaged later, and nobody knows what else was in it"
        )
    named = sorted(speaks)
    if not named:
        return (), ""
    others = sorted(
        {member.name for member in short if member.name not in speaks}
        | {over[number] for number in over if number in voters}
    )
    if others:
        return tuple(named), (
            f"{known} {_logs_end(named)} before it, and so does what is left on {' and '.join(others)}, begun anew, cut short or "
            f"restored: whether {' and '.join(named)} only lagged, or lost a tail as well, cannot be told, so that proves nothing"
        )
    return tuple(named), (
        f"{known} {_logs_end(named)} before it: these disks went back in time (an old image, a lost tail), and prove nothing"
    )


def _logs_end(names: Sequence[str]) -> str:
    return f"the log of {names[0]} ends" if len(names) == 1 else f"the logs of {' and '.join(names)} end"


def _without_votes(
    kept: Sequence[MemberEvidence],
    anew: Collection[str],
    logs: Sequence[MemberEvidence],
    sets: Sequence[VoterSet],
    head: MemberEvidence,
) -> tuple[tuple[str, ...], str]:
    """The members that cannot have voted by right for a leader of the highest log, and what that means, where too few are left
    that can: nobody votes for a log that ends in an earlier term than its own (the Raft paper, 5.4.1), and a disk that was begun
    ``anew`` has no right to vote before it was. Of those, the ``kept`` ones are named: the others are no witnesses anyhow."""
    if not sets or head.wal is None:
        return (), ""
    voters = sets[-1].voters
    for before, run in itertools.pairwise(head.wal.runs):
        if run.first != before.last + 1:
            continue
        against = {
            member_id(member): member.name
            for member in logs
            if member is not head
            and member_id(member) in voters
            and not runs_now(member)
            and (_holds_of(member, before.term, run.term) or (member.name in anew and _born_in(member) >= run.term))
        }
        if len(voters) - len(against) >= majority(len(voters)):
            continue
        return tuple(sorted(set(against.values()) & {member.name for member in kept})), (
            f"the logs of {' and '.join(sorted(against.values()))} hold entries of a later term than {head.name}'s entry "
            f"{before.last}, or were begun later: they cannot have voted by right for its leader of term {run.term}, and without "
            f"them there is no majority. A disk was emptied, or went back in time, and two histories may have been acknowledged"
        )
    return (), ""


def _born_in(member: MemberEvidence) -> int:
    return member.wal.born_term if member.wal and member.wal.born_term > 1 else 0


def _holds_of(member: MemberEvidence, after: int, before: int) -> bool:
    """Whether a log has an entry of a term between two."""
    return member.wal is not None and any(after < run.term < before for run in member.wal.runs)


def runs_now(member: MemberEvidence) -> bool:
    """Whether an etcd runs on a log: it was read at another moment than the others, and has gone on since."""
    return member.status is not None or (member.known_process is not None and member.known_process.running)


def may_have_reached(member: MemberEvidence, index: int) -> bool:
    """Whether what cannot be read at a log's end may hide an entry. Of what looks like a torn write it is one page at most: etcd
    writes its log in pages."""
    log = member.log
    if not isinstance(log, LogEvidence) or log.end == "clean":
        return False
    most = MOST_TORN if log.end == "torn" else log.behind
    return most is None or index - _end(member) <= most


def unreadable_behind(member: MemberEvidence, index: int) -> bool:
    """Whether a log held entries behind one that cannot be read there any more."""
    return member.wal is not None and any(run.last > index for run in member.wal.unreadable)


def _end(member: MemberEvidence) -> int:
    assert member.wal
    return max([member.wal.last_index, *(run.last for run in member.wal.unreadable)])
