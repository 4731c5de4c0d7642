"""Ask the live cluster what a snapshot should contain, and whether its source agrees with the majority.

Two hashes are comparable only if they cover the same revisions: from the same compaction to the same revision.
"""

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason
from requorum.etcd import output
from requorum.features.backups.commands import describe, members
from requorum.features.backups.commands.members import Member, asking
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.system import commands
from requorum.survey.evidence.model import Peer

ROUNDS = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Agreement:
    """The live hash and key count at a snapshot's revision, and the members known to have its source's data.

    The hash or count is None if a compaction came first.
    """

    hash: int | None
    keys: int | None
    agreeing: tuple[str, ...]
    problems: tuple[Reason, ...]


@dataclass(frozen=True, slots=True)
class _Hash:
    """A hash of the revisions from ``compacted`` to ``revision``."""

    value: int
    compacted: int
    revision: int


_LACKS_REVISION = _Hash(-1, -1, -1)


def check(
    source: Member,
    running: Sequence[Member],
    peers: Sequence[Peer],
    revision: int,
    compacted: int,
    *,
    chosen: bool,
    bad_pages: Mapping[Member, str] | None = None,
) -> Agreement:
    """Compare the members at a snapshot's revision. Raises Refused if members differ and the source has no majority.

    ``running`` must have been queried before the source caught up. A source that is ``chosen`` by the operator is
    refused only if a majority differs from it. ``bad_pages`` is the result of :func:`find_bad_pages`, if that has run.
    """
    voters = {voter.id for voter in peers if not voter.learner} | {m.id for m in running if not m.learner}
    others = [member for member in running if member.id != source.id and member.leader and not member.learner]
    # A source that lost its last writes has the right hash for its own revision.
    votes = {member: False for member in others if member.revision > revision}
    if (len(others) + 1) * 2 <= len(voters):
        others += _through_source(source, [p for p in peers if p.id in voters - {member.id for member in running}])
    damaged = find_bad_pages(source, running) if bad_pages is None else bad_pages
    if source in damaged:
        raise Refused(damaged[source], code="member-db-damaged", hint=members.SURVEY_HINT)
    others = [member for member in others if member not in damaged]
    keys = Task(lambda: _count_keys(source, revision), daemon=True)
    own, compared = _compare(source, [member for member in others if member not in votes], revision, compacted)
    votes |= compared
    agreeing = sorted([source.name, *(member.name for member, same in votes.items() if same)])
    differing = sorted(member.name for member, same in votes.items() if not same)
    confirmed = len(agreeing) * 2 > len(voters)
    warnings = [
        Reason(code="member-db-damaged", subject=member.name, text=f"{text}; {members.SURVEY_HINT}")
        for member, text in damaged.items()
    ]
    if differing:
        text = f"{source.name}'s data differs from that of {join_names(differing)}"
        if len(differing) * 2 > len(voters):
            raise Refused(f"{text}, which are a majority", code="member-diverged", hint=members.SURVEY_HINT)
        if not confirmed and not chosen:
            hint = f"{members.SURVEY_HINT}; to back up one member regardless, add `--member NAME`"
            raise Refused(f"{text}, and no majority confirms it", code="member-diverged", hint=hint)
        warnings.append(Reason(code="members-differ", text=f"{text}; {members.SURVEY_HINT}"))
    if not confirmed:
        text = f"only {len(agreeing)} of {len(voters)} voting members could be confirmed to have the backup's data"
        warnings.append(Reason(code="members-not-compared", subject=source.name, text=text))
    value = own.value if own and own.compacted == compacted else None
    return Agreement(hash=value, keys=keys.result(), agreeing=tuple(agreeing), problems=tuple(warnings))


def find_bad_pages(source: Member, running: Sequence[Member]) -> dict[Member, str]:
    """Describe each member that :func:`check` would ask for a hash, and that this request would crash."""
    asked = [member for member in running if member is source or (member.leader and not member.learner)]
    pages = parallel_map(lambda member: member.client.find_bad_page(), asked, abandon=True)
    return {member: f"{member.name} {page}" for member, page in zip(asked, pages, strict=True) if page}


def _compare(
    source: Member, others: Sequence[Member], revision: int, compacted: int
) -> tuple[_Hash | None, dict[Member, bool]]:
    """Return the source's hash at ``revision``, and whether each comparable member has the same data.

    After a compaction, the comparison is repeated at the source's latest revision.
    """
    first = Task(lambda: _hash_at(source, revision, compacted), daemon=True)
    hashes, own = _hash_each(others, revision, compacted), first.result()
    votes: dict[Member, bool] = {}
    mismatches: set[tuple[int, int, int]] = set()
    for attempt in range(ROUNDS):
        if attempt:
            describe.catch_up(source)
            if (own := _hash_at(source, 0, -1)) is None:
                continue
            hashes = _hash_each([member for member in hashes if member not in votes], own.revision, own.compacted)
        for member, theirs in hashes.items():
            if own and theirs:
                mismatch = (member.id, own.compacted, theirs.compacted)
                # A compaction that was merely in flight has reached both members by the next round.
                if theirs is _LACKS_REVISION or theirs.compacted == own.compacted or mismatch in mismatches:
                    votes[member] = theirs == own
                elif attempt:
                    mismatches.add(mismatch)
        if all(member in votes for member in hashes):
            break
    return first.result(), votes


def _hash_each(others: Sequence[Member], revision: int, compacted: int) -> dict[Member, _Hash | None]:
    """Return the hash of each member that responds."""
    hashes: dict[Member, _Hash | None] = {}

    def ask(member: Member) -> None:
        with contextlib.suppress(RequorumError):
            reached = describe.catch_up(member)[0] >= revision
            hashes[member] = _hash_at(member, revision, compacted) if reached else _LACKS_REVISION

    parallel_map(ask, others, abandon=True)
    return hashes


def _hash_at(member: Member, revision: int, compacted: int) -> _Hash | None:
    """Return the hash at a revision, or at the latest one for 0. Return None if that revision was compacted.

    At the compact revision itself, etcd refuses or returns a stale hash, unless it is asked for the latest revision.
    """
    asked = revision if revision > compacted else 0
    with asking(member.client, "hash its data"):
        try:
            body = member.client.json(["endpoint", "hashkv", f"--rev={asked}"], _timeout(member))[0]["HashKV"]
        except commands.ProgramError as err:
            if output.COMPACTED in err.detail:
                return None
            raise
        hashed = asked or int(body["header"]["revision"])
        result = _Hash(int(body.get("hash", 0)), max(int(body.get("compact_revision", 0)), 0), hashed)
    return result if revision in (0, hashed) else None


def _count_keys(member: Member, revision: int) -> int | None:
    words = ["get", "", "--from-key", "--keys-only", "--limit=1", "--consistency=s", f"--rev={revision}"]
    with asking(member.client, "count its keys"):
        try:
            return int(member.client.json(words, _timeout(member)).get("count", 0))
        except commands.ProgramError as err:
            if output.COMPACTED in err.detail:
                return None
            raise


def _timeout(member: Member) -> float:
    return 30 + member.size / 2e7


def _through_source(source: Member, peers: Sequence[Peer]) -> list[Member]:
    """Reach members from the source's host. A node that takes backups may be unable to log in to the others."""

    def reach(peer: Peer) -> Member | None:
        for url in peer.client_urls[:3]:
            with contextlib.suppress(RequorumError):
                config = replace(source.client.config, name=peer.name, endpoint=url)
                member = members.query(replace(source.client, config=config))
                if (member.id, member.cluster_id) == (peer.id, source.cluster_id):
                    return member
        return None

    return [member for member in parallel_map(reach, peers, abandon=True) if member]
