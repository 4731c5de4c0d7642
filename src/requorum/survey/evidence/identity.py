"""Derive a cluster's identity from a db or from the surveyed members."""

from collections.abc import Sequence

from requorum.survey.evidence.cluster_identity import ClusterIdentity, Progress
from requorum.survey.evidence.codes import NO_DATA_CODES
from requorum.survey.evidence.model import DbEvidence, MemberEvidence, Unknown

TEMPORARY_MEMBER_NAME = "requorum-workbench"
"""The name of the only member listed in a snapshot that requorum built. It says nothing about the cluster."""


def of_db(db: DbEvidence) -> ClusterIdentity:
    """Return the identity that a db's member list shows. A db does not store its cluster ID."""
    peers = [peer for peer in db.peers if peer.name != TEMPORARY_MEMBER_NAME]
    return ClusterIdentity(
        member_ids=frozenset(peer.id for peer in peers) - {0},
        peer_urls=frozenset(url for peer in peers for url in peer.peer_urls),
    )


def progress_of(db: DbEvidence) -> Progress:
    """Return a db's counters."""
    return Progress(db.revision, db.consistent_index, db.term)


def of_members(members: Sequence[MemberEvidence], counted: Sequence[MemberEvidence]) -> ClusterIdentity:
    """Return the identity that the configuration of ``members`` and the files of the ``counted`` ones show."""
    wals = [member.known_log for member in counted if member.known_log and member.known_log.cluster_id]
    statuses = [member.known_live for member in counted if member.known_live]
    peers = [peer for member in counted if member.readable_db for peer in member.readable_db.peers]
    peers += [peer for wal in wals for peer in wal.peers]
    member_ids = {peer.id for peer in peers} | {wal.member_id for wal in wals}
    for voter_set in (voter_set for wal in wals for voter_set in wal.voter_sets):
        member_ids |= {*voter_set.voters, *voter_set.learners}
    configured = {url for member in members if member.known_config for url in member.known_config.peer_urls}
    cluster_ids = {wal.cluster_id for wal in wals} | {status.cluster_id for status in statuses}
    return ClusterIdentity(
        cluster_ids=frozenset(cluster_ids - {0}),
        member_ids=frozenset(member_ids - {0}),
        peer_urls=frozenset(configured | {url for peer in peers for url in peer.peer_urls}),
    )


def has_data(members: Sequence[MemberEvidence]) -> bool:
    """Return whether any member has, or may have, a write. New hosts have none, even after a bootstrap."""
    for member in members:
        if member.known_live and member.known_live.revision > 1:
            return True
        if member.known_log and member.known_log.possible_writes:
            return True
        if isinstance(member.db, Unknown):
            if member.data_dir and member.db.code not in NO_DATA_CODES:
                return True
        elif member.db.revision > 1:
            return True
    return False
