"""Compute the voters at each index by applying a WAL's configuration changes the way etcd does.

raft commits a change without validating it. etcd validates it when applying it, and treats these as no-ops
(``ValidateConfigurationChange`` in api/membership/cluster.go):

- adding a member that already exists or was removed earlier
- using another member's peer URL
- removing or updating an unknown member
- promoting a member that is not a learner

etcd also rejects a learner beyond ``--max-learners`` (default 1), as when two hosts run ``kubeadm join`` at once. The
WAL does not record that setting, so acceptance is inferred from other evidence, such as a later promotion.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from requorum.etcd import messages
from requorum.etcd.messages import ConfChange, ConfState, Entry
from requorum.etcd.mvcc.dbfile import DbFacts, MemberRecord
from requorum.etcd.protowire import WireError
from requorum.etcd.raft.snapfile import SnapFile
from requorum.etcd.wal.waldir import Log
from requorum.survey.evidence.model import Peer, VoterSet


@dataclass
class Configuration:
    """The cluster's membership while configuration changes are being applied.

    - ``urls``: each member's peer URLs, if known.
    - ``doubtful``: learners that etcd may have rejected for exceeding the learner limit.
    - ``confirmed``: ids that are known to have been members at some time.
    - ``never_added``: ids that are known never to have been members.
    """

    voters: set[int] = field(default_factory=set)
    learners: set[int] = field(default_factory=set)
    urls: dict[int, tuple[str, ...]] = field(default_factory=dict)
    names: dict[int, str] = field(default_factory=dict)
    removed: set[int] = field(default_factory=set)
    doubtful: set[int] = field(default_factory=set)
    confirmed: set[int] = field(default_factory=set)
    never_added: set[int] = field(default_factory=set)

    def apply(self, change: ConfChange, *, validate: bool) -> bool:
        """Apply one change, and return whether the voters or learners changed.

        With ``validate``, skip a change that etcd would reject. That check needs the member JSON in the change's
        context.
        """
        context = _parse_context(change)
        if validate and self.rejects(change, context):
            return False
        before = (set(self.voters), set(self.learners))
        member_id = change.node_id
        for rejected in self.url_owners(member_id, context) & self.doubtful:  # a rejected learner retries with a new id
            self.learners.discard(rejected)
            del self.urls[rejected]
        if self.is_extra_learner(change) and self.learners - self.doubtful:
            self.doubtful.add(member_id)
        if change.type in (messages.ADD_NODE, messages.ADD_LEARNER_NODE):
            self.voters.discard(member_id)
            self.learners.discard(member_id)
            (self.voters if change.type == messages.ADD_NODE else self.learners).add(member_id)
        elif change.type == messages.REMOVE_NODE:
            self.voters.discard(member_id)
            self.learners.discard(member_id)
            self.removed.add(member_id)
            self.urls.pop(member_id, None)
        if change.type != messages.REMOVE_NODE and context.get("peerURLs"):
            self.urls[member_id] = tuple(str(url) for url in context["peerURLs"])
        if context.get("name"):
            self.names[member_id] = str(context["name"])
        return before != (self.voters, self.learners)

    def rejects(self, change: ConfChange, context: dict[str, Any]) -> bool:
        """Return whether etcd would reject the configuration change."""
        member_id, members = change.node_id, self.voters | self.learners
        if member_id in self.removed or (member_id in self.never_added and self.is_extra_learner(change)):
            return True
        if change.type in (messages.ADD_NODE, messages.ADD_LEARNER_NODE):
            if context.get("isPromote"):
                return member_id not in self.learners
            return member_id in members or self.url_is_taken(member_id, context)
        if change.type == messages.REMOVE_NODE:
            return member_id not in members
        return change.type == messages.UPDATE_NODE and (
            member_id not in members or self.url_is_taken(member_id, context)
        )

    def is_extra_learner(self, change: ConfChange) -> bool:
        """Return whether the change adds a learner to a cluster that already has one.

        Return False if there is evidence that etcd accepted the new learner.
        """
        return change.type == messages.ADD_LEARNER_NODE and bool(self.learners) and change.node_id not in self.confirmed

    def url_is_taken(self, member_id: int, context: dict[str, Any]) -> bool:
        """Return whether another member definitely uses one of the peer URLs in ``context``."""
        return bool(self.url_owners(member_id, context) - self.doubtful)

    def url_owners(self, member_id: int, context: dict[str, Any]) -> set[int]:
        """Return the ids of the other members that use one of the peer URLs in ``context``."""
        wanted = {str(url) for url in context.get("peerURLs") or ()}
        return {
            other for other in (self.voters | self.learners) - {member_id} if wanted & set(self.urls.get(other, ()))
        }

    def voter_set_at(self, index: int) -> VoterSet:
        """Return the current voters and learners as a voter set that takes effect at ``index``."""
        return VoterSet(index=index, voters=tuple(sorted(self.voters)), learners=tuple(sorted(self.learners)))


def _parse_context(change: ConfChange) -> dict[str, Any]:
    """Return the member JSON in a configuration change, or an empty dict if it is missing or invalid."""
    try:
        context = json.loads(change.context or b"{}")
    except (ValueError, RecursionError):
        return {}
    if not isinstance(context, dict):
        return {}
    urls = context.get("peerURLs")
    return {**context, "peerURLs": urls if isinstance(urls, list) else []}


def voter_sets(
    wal: Log, start: SnapFile | None, facts: DbFacts | None
) -> tuple[tuple[VoterSet, ...], tuple[Peer, ...]]:
    """Return the history of the voter set in a WAL, and the members with their last known peer URLs.

    Each set has the index at which it took effect. Both results are empty if the initial voters are unknown.
    """
    state, index = _starting_configuration(wal, start)
    if not state.voters and wal.runs and wal.runs[0].first > 1:
        # No .snap file or snapshot marker has the configuration, so start from the db's member list.
        if facts is None or not facts.members:
            return (), ()
        index = facts.consistent_index
        state = _configuration_from_db(facts.members)
    for member in (*(start.members if start else ()), *(facts.members if facts else ())):
        state.urls.setdefault(member.id, member.peer_urls)
        state.names.setdefault(member.id, member.name)
    if not state.voters:
        state.urls, state.names = {}, {}  # the WAL starts at entry 1, so it supplies these in order
    sets = [state.voter_set_at(index)] if state.voters else []
    entries = list(_changes(wal, index))
    # A leader proposes a promotion only for a learner that it replicates to.
    state.confirmed = {
        change.node_id for _, changes in entries for change in changes if _parse_context(change).get("isPromote")
    }
    state.confirmed.add(wal.member_id)
    if facts is not None and facts.members:
        state.confirmed |= {*(member.id for member in facts.members), *facts.removed}
        applied = [changes for entry, changes in entries if entry.index <= facts.consistent_index]
        state.never_added = {change.node_id for changes in applied for change in changes} - state.confirmed
    for entry, changes in entries:
        is_v1_change = entry.type == messages.ENTRY_CONF_CHANGE
        changed = False
        for change in changes:
            can_validate = bool(change.context) or change.type == messages.REMOVE_NODE
            changed |= state.apply(change, validate=is_v1_change and can_validate)
        if changed:
            sets.append(state.voter_set_at(entry.index))
    snap_names = {member.id: member.name for member in (start.members if start else ())}
    peers = tuple(
        Peer(
            id=member_id,
            name=state.names.get(member_id) or snap_names.get(member_id, ""),
            peer_urls=urls,
            learner=member_id in state.learners,
        )
        for member_id, urls in state.urls.items()
    )
    return tuple(sets), peers


def _changes(wal: Log, after: int) -> Iterator[tuple[Entry, Sequence[ConfChange]]]:
    """Yield each entry after index ``after`` with its configuration changes, skipping those that cannot be decoded."""
    for entry in wal.conf_changes:
        if entry.index > after:
            with contextlib.suppress(WireError):
                yield entry, messages.decode_conf_change(entry)


def _starting_configuration(wal: Log, start: SnapFile | None) -> tuple[Configuration, int]:
    """Return the configuration at the WAL's starting point, and the index of that point."""
    state: ConfState = ConfState()
    index = 0
    if start is not None:
        state, index = start.conf_state, start.index
    else:
        first = wal.runs[0].first if wal.runs else 0
        for mark in wal.marks:
            if mark.conf_state is not None and mark.index >= index and (mark.index < first or not wal.runs):
                state, index = mark.conf_state, mark.index
    return Configuration(voters=set(state.voters), learners=set(state.learners)), index


def _configuration_from_db(members: tuple[MemberRecord, ...]) -> Configuration:
    return Configuration(
        voters={member.id for member in members if not member.learner},
        learners={member.id for member in members if member.learner},
    )


def initial_members(wal: Log) -> tuple[int, ...]:
    """Return the ids of the initial members, which the WAL's first entries add at bootstrap or restore."""
    member_ids: list[int] = []
    for expected, entry in enumerate(wal.conf_changes, 1):
        if entry.index != expected:
            break
        try:
            member_ids += [
                change.node_id for change in messages.decode_conf_change(entry) if change.type == messages.ADD_NODE
            ]
        except WireError:
            break
    return tuple(member_ids)
